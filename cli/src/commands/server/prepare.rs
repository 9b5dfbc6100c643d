//! `baton server prepare`: the preparation for a group, on the server itself.

use baton_api::exit::{Exit, Failed, Outcome};
use baton_node::preparation::Request;
use baton_protocol::fleet::settings::definition::GroupKind;
use baton_protocol::id::GroupName;
use serde_json::json;

use crate::context::Shared;
use crate::output::done;
use crate::preparation::{self, Server};
use crate::settings::view_of;
use crate::ssh::mesh::Mesh;

/// Prepare this server for a group of containers, a static site or PHP.
///
/// `baton group create` and `baton server add` do the same over ssh. This command is for Ansible and cloud-init, and needs no mesh if it
/// has --kind and --port. It shows its changes, and never replaces a file of yours.
///
/// Example:  baton server prepare -g web --kind php --port 8000 --yes
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Group that this server is to run.
    #[arg(short, long)]
    group: GroupName,
    /// Kind of the group [default: the one that the mesh has].
    #[arg(long, ignore_case = true, value_parser = preparation::kinds())]
    kind: Option<GroupKind>,
    /// Port at which nginx serves a site [default: the one that the mesh has].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Make the changes without asking.
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(shared: &Shared, Arguments { group, kind, port, yes }: Arguments) -> Outcome {
    if !rustix::process::geteuid().is_root() {
        return Err(Failed::refused("this changes the server, and needs root: run it with sudo"));
    }
    let known = match kind {
        Some(kind) if port.is_some() || !kind.is_site() => Default::default(),
        _ => view_of(shared, &group).await?.settings,
    };
    let kind = kind.or(known.kind).ok_or_else(|| {
        Failed::refused(format!(
            "{group} has no kind, and a plain process needs no preparation. Otherwise add --kind"
        ))
    })?;
    let request = Request {
        group: group.clone(),
        port: port.or(known.port),
        kind: Some(kind),
        like: None,
        only_builds: false,
    };
    let here = Server {
        name: "this server".to_owned(),
        access: Mesh::Here(shared.clone()),
        reloads: true,
    };
    let changed = preparation::prepare(shared, vec![here], |_| request.clone(), yes).await?;
    done(
        shared.output,
        json!({"group": group, "changed": changed}),
        &format!("this server can run {group}"),
    );
    Ok(Exit::Done)
}
