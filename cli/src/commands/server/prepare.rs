//! `baton server prepare`: the preparation for a group, on the server itself.

use baton_api::exit::{Exit, Failed, Outcome};
use baton_balancer::domains::Grant;
use baton_protocol::fleet::settings::definition::GroupKind;
use baton_protocol::id::GroupName;
use baton_provision::preparation::Request;
use baton_provision::preparation::behind::Outer;
use baton_provision::preparation::front::Front;
use serde_json::json;

use crate::options::behind::BehindOptions;
use crate::options::domain::{DomainOptions, Merge};
use crate::options::shared::Shared;
use crate::provision::preparation::{self, Server};
use crate::provision::settings::view_of;
use crate::ssh::mesh::Mesh;
use crate::terminal::output::done;

/// Prepare this server for a group of containers, a static site or PHP, for an outer balancer, or as the balancer for its domains.
///
/// `baton group create` and `baton server add` do the same over ssh. This command is for Ansible and cloud-init, and needs no mesh if it
/// has --kind and --port, --behind or --domain. It shows its changes, and never replaces a file of yours.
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
    #[command(flatten)]
    site: DomainOptions,
    #[command(flatten)]
    outer: BehindOptions,
    /// Make the changes without asking.
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(
    shared: &Shared,
    Arguments { group, kind, port, site, outer, yes }: Arguments,
) -> Outcome {
    if !rustix::process::geteuid().is_root() {
        return Err(Failed::refused("this changes the server, and needs root: run it with sudo"));
    }
    let known = match kind {
        Some(kind) if port.is_some() || !kind.is_site() => Default::default(),
        None if site.are_given() || outer.are_given() => Default::default(),
        _ => view_of(shared, &group).await?.settings,
    };
    let (granted, behind) = Grant::load(&group)
        .map_err(Failed::error)?
        .map(|it| (it.domains, it.behind))
        .unwrap_or_default();
    let outer = match outer.are_given() {
        true if site.are_given() => {
            return Err(Failed::refused("a server has either --domain or --behind for a group"));
        }
        true => Some(outer.applied_to(behind.as_ref())?),
        false => known.behind.clone().map(Some),
    };
    let certificate = site.bundle()?;
    let front = site.applied_to(&granted, Merge::Replace)?.map(|domains| Front {
        domains,
        certificate,
        groups: None,
    });
    let request = Request {
        port: port.or(known.port),
        kind: kind.or(known.kind),
        front,
        outer: outer.map(|behind| Outer { behind, groups: None }),
        ..Request::of(&group)
    };
    if request.kind.is_none() && request.front.is_none() && request.outer.is_none() {
        return Err(Failed::refused(format!(
            "{group} has no kind, and a plain process needs no preparation. Otherwise add --kind"
        )));
    }
    let here = Server {
        name: "this server".to_owned(),
        access: Mesh::Here(shared.clone()),
        reloads: true,
    };
    let changed = preparation::prepare(shared, vec![here], |_| request.clone(), yes).await?;
    done(
        shared.output,
        json!({"group": group, "changed": changed}),
        &format!(
            "this server can {} {group}",
            if request.kind.is_some() || request.outer.is_some() {
                "run"
            } else {
                "be a balancer of"
            }
        ),
    );
    Ok(Exit::Done)
}
