//! `baton server add`: lets machines into the mesh as far as they are not in it, prepares them, and puts them into a group.

use std::path::PathBuf;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::request::AdminRequest;
use baton_api::requirements::RequirementsRequest;
use baton_api::settings::{DefinitionRequest, SettingsEffects};
use baton_base::id::{GroupName, NodeName};
use baton_base::level::Level;
use baton_provision::provisioning::{GroupBlueprint, GroupRole};
use serde_json::json;

use crate::laptop::relay::{self, Relay};
use crate::options::group::GroupOption;
use crate::options::shared::Shared;
use crate::provision::lines::LineSource;
use crate::provision::preparation::{self, Consent, Server};
use crate::provision::settings::{await_joined, await_serving, view_among, warn_of_effects};
use crate::ssh::mesh::{Mesh, Step};
use crate::ssh::setup::Servers;
use crate::ssh::{destination, without_user};
use crate::terminal::output::{done, tell_line};

/// Add servers to a group, and wait until they serve.
///
/// A machine that is not in the mesh yet gets baton over ssh. If the group has a --kind or --behind, or with --like, the command first shows what
/// it will change on the servers, and asks once. Each server gets the group's release and its secrets, and enters its balancer.
///
/// Examples:
///
///   baton server add dev@web3 dev@web4 -g web
///
///   baton server add dev@web3 dev@web4 -g web --like web2
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Server of the mesh, or HOST or USER@HOST of a new one.
    #[arg(required = true, value_name = "HOST", value_delimiter = ',', value_parser = destination)]
    hosts: Vec<String>,
    #[command(flatten)]
    group: GroupOption,
    /// Server of the group from which to copy an adopted service: its units, users, directories, files of variables and lines of node.toml.
    #[arg(long, value_name = "SERVER", value_parser = destination, conflicts_with = "prepared")]
    like: Option<String>,
    #[command(flatten)]
    consent: Consent,
    /// Give the servers users although they lack the group's own lines, or the files of its other servers.
    #[arg(long)]
    as_is: bool,
    /// Say that each server of the group is meant to have its own files in the paths of --persist.
    #[arg(long)]
    separate_files: bool,
    /// File to install there instead of this binary: a .deb, an .rpm, a .tar.gz, or a directory with them. Of several, each server gets
    /// the one for its system and CPU.
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
    /// Port with which a laptop defines a group that only its servers describe.
    #[arg(long, hide = true)]
    model_port: Option<u16>,
}

pub async fn run(
    shared: &Shared,
    Arguments { hosts, group, like, consent, as_is, separate_files, package, model_port }: Arguments,
) -> CommandResult {
    let mesh = Mesh::of(shared)?;
    let status = mesh.status().await?;
    let group = &group.among(&status.groups)?;
    let view = view_among(status.groups.clone(), group)?;
    let settings = view.settings.clone();
    let like = match like {
        Some(server) => Some(preparation::model(shared, group, &server).await?),
        None => None,
    };
    let port =
        like.as_ref().and_then(|it| it.port).or(model_port).filter(|_| settings.port.is_none());
    if !settings.defined && port.is_none() {
        return Err(CommandError::refused(format!(
            "only the node.toml of each server describes {group}, so a new one would not know how to run it. To copy that from a server, \
             add --like SERVER. Or define it first: baton group create {group} --port PORT"
        )));
    }
    let nodes = mesh.nodes().await?;
    let serves_already = |host: &String| {
        let name = without_user(host);
        settings.servers.contains(name) && !view.held.contains_key(name)
    };
    // A laptop has given the warning before it passed the command on.
    if !separate_files && !relay::is_relayed() && !hosts.iter().all(serves_already) {
        let holds_back =
            !as_is && status.level.as_ref().is_some_and(|level| level.mesh >= Level::SEVENTH.0);
        warn_of_local_data(&mesh, group, holds_back).await;
    }
    let (members, new): (Vec<_>, Vec<_>) =
        hosts.into_iter().partition(|host| nodes.iter().any(|it| it.name == *host));
    let mut servers = members
        .iter()
        .map(|it| it.parse())
        .collect::<Result<Vec<NodeName>, _>>()
        .map_err(CommandError::refused)?;
    let (role, mut agreement) =
        (GroupRole { serves: true, ..GroupRole::default() }, consent.given.agreement(None));
    let mut blueprint =
        GroupBlueprint { settings: settings.clone(), like, ..GroupBlueprint::default() };
    blueprint.settings.port = settings.port.or(port);
    if consent.prepares() {
        let source = LineSource { shared, mesh: &mesh, status: &status, group };
        blueprint.snippets =
            source.for_newcomers(&blueprint.snippet_targets(role), &agreement).await?;
    }
    let request = blueprint.request(group, role);
    let prepares = consent.prepares() && request.needs_provisioning();
    let mut entered = if prepares {
        preparation::members(shared, &mesh, group, &servers).await?
    } else {
        Vec::new()
    };
    if let Some(first) = new.first().cloned() {
        let new = Servers::newcomers(shared, &mesh, new, package).await?;
        if prepares {
            let members = entered.iter().map(|server| (server.clone(), request.clone())).collect();
            agreement.ask_first(members, (&new, std::slice::from_ref(&request)), None).await?;
        }
        let gives_key =
            crate::provision::deployers::ask(shared, &mesh, &first, None, consent.given.yes).await;
        let mut joined = Vec::new();
        for (name, access) in new.add(shared, &mesh).await? {
            let reloads = settings.servers.contains(name.as_str());
            joined.push(Server { name: name.to_string(), access, reloads });
            servers.push(name);
        }
        crate::provision::deployers::offer(shared, &mesh, &joined, gives_key).await?;
        entered.extend(joined);
    }
    if prepares {
        preparation::prepare(shared, entered, |_| request.clone(), agreement).await?;
    }
    if let Mesh::There(server) = &mesh {
        let names = Vec::from_iter(servers.iter().map(NodeName::as_str)).join(",");
        let words = ["server", "add", &names, "-g", group.as_str(), shared.output.option()]
            .map(str::to_owned);
        let switches = [as_is.then_some("--as-is"), separate_files.then_some("--separate-files")];
        let words = words.into_iter().chain(switches.into_iter().flatten().map(str::to_owned));
        return Relay::new(words.chain(port.map(|it| format!("--model-port={it}"))))
            .run(server)
            .await;
    }
    check_needs(shared, group, &servers).await?;
    let request = DefinitionRequest {
        servers: servers.clone(),
        port,
        separate_files: separate_files.then_some(true),
        person: user_name(),
        ..Default::default()
    };
    shared.client().define_group(&group, &request).await?;
    await_joined(shared, group, &servers).await?;
    for server in servers.iter().filter(|_| as_is) {
        shared.client().waive_parity(group, server, &AdminRequest { person: user_name() }).await?;
    }
    if settings.behind.is_some() {
        crate::provision::balancers::finish(shared, group, &[]).await?;
    }
    let words = await_serving(shared, group, &servers).await;
    warn_of_effects(shared, group).await;
    let changed = servers.iter().any(|it| !settings.servers.contains(it.as_str()));
    done(shared.output, json!({"group": group, "servers": servers, "changed": changed}), &words?);
    Ok(Exit::Done)
}

/// Says that a further server would not have the files of the group's only one.
async fn warn_of_local_data(mesh: &Mesh, group: &GroupName, holds_back: bool) {
    // An older daemon has no answer. The end of the command then warns of the separate files.
    let effects =
        mesh.take::<SettingsEffects>(Step::Effects(group.clone())).await.unwrap_or_default();
    if effects.local_data.is_empty() {
        return;
    }
    let consequence = match holds_back {
        true => "A new server gets no users until it shares that storage",
        false => "Users will miss these files on a new server, unless it shares that storage",
    };
    tell_line(&format!(
        "warning: the only server of {group} has files in {}, and baton copies them to no other server. {consequence}. If each \
         server is meant to have its own files, add --separate-files",
        effects.local_data.join(", ")
    ));
}

/// Refuses servers that lack what the group's release needs, before they count for the group.
async fn check_needs(
    shared: &Shared,
    group: &GroupName,
    servers: &[NodeName],
) -> Result<(), CommandError> {
    let request = RequirementsRequest { servers: servers.to_vec(), demands: None };
    let lacking = shared.client().needs(&group, &request).await?;
    lacking.doubts.iter().for_each(|it| shared.context().console.warn(&format!("warning: {it}")));
    lacking.rejection_message().map_or(Ok(()), |why| {
        Err(CommandError::refused(format!(
            "{why}\nNo server was added to {group}. Then repeat this command"
        )))
    })
}
