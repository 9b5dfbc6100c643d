//! `baton server add`: admits new machines to the mesh, provisions the servers, and adds them to a
//! group.

use std::path::PathBuf;

use baton_api::context::user_name;
use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::AdminRequest;
use baton_api::requirements::RequirementsRequest;
use baton_api::shell::suggest;
use baton_base::id::{GroupName, NodeName};
use baton_provision::provisioning::{GroupBlueprint, GroupRole};
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::value::WAIT_TIMEOUT;
use crate::provision::servers::{self, ProvisionOptions, ProvisionTarget};
use crate::provision::settings::{await_joined, await_serving, find_group, warn_of_effects};
use crate::provision::setup::SetupOptions;
use crate::provision::snippets::GroupSnippets;
use crate::ssh::{parse_destination, without_user};
use crate::terminal::output::{eprint_line, print_done};

/// Add servers to a group, and wait until they serve.
///
/// A machine that is not in the mesh yet gets baton over ssh. If the group has a --kind, a --directory or --behind, or with --like, the command first shows what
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
    #[arg(required = true, value_name = "HOST", value_delimiter = ',', value_parser = parse_destination)]
    hosts: Vec<String>,
    #[command(flatten)]
    group: GroupOption,
    /// Server of the group from which to copy an adopted service: its units, users, directories, files of variables and lines of node.toml.
    #[arg(long, value_name = "SERVER", value_parser = parse_destination, conflicts_with = "prepared")]
    like: Option<String>,
    #[command(flatten)]
    consent: ProvisionOptions,
    /// Send users to the servers even if a page fails there, or if something is missing: your own
    /// lines for nginx and PHP, or the files or the adopted setup of the group's other servers.
    #[arg(long)]
    as_is: bool,
    /// Say that each server of the group is meant to have its own files in the paths of --persist.
    #[arg(long)]
    separate_files: bool,
    /// File to install there instead of this binary: a .deb, an .rpm, a .tar.gz, or a directory with them. Of several, each server gets
    /// the one for its system and CPU.
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
}

pub async fn run(
    globals: &GlobalOptions,
    Arguments { hosts, group, like, consent, as_is, separate_files, package }: Arguments,
) -> CommandResult {
    let client = globals.client();
    let (status, nodes) = tokio::try_join!(client.status(), client.nodes())?;
    let group = &group.select(&status.groups)?;
    let view = find_group(status.groups.clone(), group)?;
    let settings = view.settings.clone();
    let model = match like {
        Some(server) => Some(servers::fetch_model(globals, group, &server).await?),
        None => None,
    };
    let port = model.as_ref().and_then(|it| it.port).filter(|_| settings.port.is_none());
    if !settings.defined && port.is_none() {
        return Err(CommandError::refused(format!(
            "only the node.toml of each server describes {group}, so a new one would not know how to run it. To copy that from a server, \
             add --like SERVER. Or define it first: {}",
            suggest(Fix::create_group(group).option("--port", "PORT"))
        )));
    }
    let serves_already = |host: &String| {
        let name = without_user(host);
        settings.servers.contains(name) && !view.held.contains_key(name)
    };
    if !separate_files && !hosts.iter().all(serves_already) {
        warn_of_local_data(globals, group, !as_is).await?;
    }
    let (member_hosts, new_hosts): (Vec<_>, Vec<_>) =
        hosts.into_iter().partition(|host| nodes.iter().any(|it| it.name == *host));
    let mut servers = member_hosts
        .iter()
        .map(|it| it.parse())
        .collect::<Result<Vec<NodeName>, _>>()
        .map_err(CommandError::refused)?;
    let (role, mut confirmation) =
        (GroupRole { serves: true, ..GroupRole::default() }, consent.given.confirmation(None));
    let mut blueprint =
        GroupBlueprint { settings: settings.clone(), template: model, ..GroupBlueprint::default() };
    blueprint.settings.port = settings.port.or(port);
    if consent.should_provision() {
        let group_snippets = GroupSnippets { globals, status: &status, group };
        blueprint.snippets =
            group_snippets.for_new_servers(&blueprint.snippet_targets(role), &confirmation).await?;
    }
    let request = blueprint.request(group, role);
    let needs_provisioning = consent.should_provision() && request.needs_provisioning();
    let mut targets = if needs_provisioning {
        servers::connect_members(globals, group, &servers).await?
    } else {
        Vec::new()
    };
    if let Some(first_new_host) = new_hosts.first().cloned() {
        let setup = SetupOptions::connect_and_check(globals, new_hosts, package).await?;
        if needs_provisioning {
            let members = targets.iter().map(|server| (server.clone(), request.clone())).collect();
            confirmation
                .confirm_in_advance(members, (&setup, std::slice::from_ref(&request)), None)
                .await?;
        }
        let gives_key = crate::provision::deployers::confirm_new_key(
            globals,
            &first_new_host,
            None,
            consent.given.yes,
        )
        .await;
        let mut new_targets = Vec::new();
        for (name, access) in setup.add(globals).await? {
            let is_in_group = settings.servers.contains(name.as_str());
            new_targets.push(ProvisionTarget {
                name: name.to_string(),
                access,
                needs_reload: is_in_group,
            });
            servers.push(name);
        }
        crate::provision::deployers::grant_key_or_hint(globals, &new_targets, gives_key).await?;
        targets.extend(new_targets);
    }
    let members =
        targets.iter().filter(|target| target.needs_reload && blueprint.template.is_some());
    let members = Vec::from_iter(members.filter_map(|target| target.name.parse().ok()));
    let is_provisioned = needs_provisioning
        && servers::provision(globals, targets, |_| request.clone(), confirmation).await?;
    // Servers of the group that `--like` has changed, and whose service must restart.
    let changed: Vec<NodeName> = if is_provisioned { members } else { Vec::new() };
    let alike = async { if as_is { Ok(()) } else { check_alike(globals, group, &servers).await } };
    let (alike, fit) = tokio::join!(alike, check_requirements(globals, group, &servers));
    alike.and(fit)?;
    // A server that has never served restarts by itself.
    for server in changed.iter().filter(|server| !view.obstacles.contains_key(server.as_str())) {
        restart(globals, group, server).await?;
    }
    baton_provision::document::edit(&client, group, |document| {
        document.servers.extend(servers.iter().cloned());
        document.port = port.or(document.port);
        document.separate_files |= separate_files;
    })
    .await?;
    await_joined(globals, group, &servers).await?;
    for server in servers.iter().filter(|_| as_is) {
        client.waive_parity(group, server, &AdminRequest { person: user_name() }).await?;
    }
    if settings.behind.is_some() {
        crate::provision::balancers::finish_setup(globals, group, &[]).await?;
    }
    let message = await_serving(globals, group, &servers).await;
    warn_of_effects(globals, group).await;
    let changed =
        !changed.is_empty() || servers.iter().any(|it| !settings.servers.contains(it.as_str()));
    print_done(
        globals.output,
        json!({"group": group, "servers": servers, "changed": changed}),
        &message?,
    );
    Ok(Exit::Done)
}

/// Refuses servers that lack what an adopted service has on the group's other servers.
async fn check_alike(
    globals: &GlobalOptions,
    group: &GroupName,
    servers: &[NodeName],
) -> Result<(), CommandError> {
    let client = globals.client();
    // The addition itself reports any obstacle.
    let Ok(DocumentView { mut document, generation, .. }) = client.document(group).await else {
        return Ok(());
    };
    document.servers.extend(servers.iter().cloned());
    let preview =
        client.replace_document(group, &DocumentRequest::preview(document, generation)).await;
    let refusal = preview.ok().and_then(|preview| preview.unlike_refusal(group));
    refusal.map_or(Ok(()), |refusal| Err(CommandError::refused(refusal)))
}

async fn restart(
    globals: &GlobalOptions,
    group: &GroupName,
    server: &NodeName,
) -> Result<(), CommandError> {
    let context = globals.client_context();
    globals.print_progress(|| format!("{server} restarts with what it has got"));
    let rollout = baton_deploy::restart(&context, group, Some(server.clone())).await?.rollout;
    match baton_deploy::wait::wait_silently(&context, group, rollout, WAIT_TIMEOUT).await? {
        Exit::Done => Ok(()),
        exit => {
            let message =
                format!("{server} has not restarted: {}", suggest(Fix::show_rollout(group)));
            Err(CommandError { message, exit })
        }
    }
}

/// Warns that a new server will not have the files that are stored on the group's only server.
async fn warn_of_local_data(
    globals: &GlobalOptions,
    group: &GroupName,
    withholds_traffic: bool,
) -> Result<(), CommandError> {
    let effects = globals.client().effects(group).await?;
    if effects.local_data.is_empty() {
        return Ok(());
    }
    let consequence = match withholds_traffic {
        true => "A new server gets no users until it shares that storage",
        false => "Users will miss these files on a new server, unless it shares that storage",
    };
    eprint_line(&format!(
        "warning: the only server of {group} has files in {}, and baton copies them to no other server. {consequence}. If each \
         server is meant to have its own files, add --separate-files",
        effects.local_data.join(", ")
    ));
    Ok(())
}

/// Rejects servers that do not meet the requirements of the group's release, before they count as
/// its members.
async fn check_requirements(
    globals: &GlobalOptions,
    group: &GroupName,
    servers: &[NodeName],
) -> Result<(), CommandError> {
    let request = RequirementsRequest { servers: servers.to_vec(), demands: None };
    let unmet_requirements = globals.client().needs(&group, &request).await?;
    unmet_requirements
        .doubts
        .iter()
        .for_each(|warning| globals.client_context().console.warn(&format!("warning: {warning}")));
    unmet_requirements.rejection_message().map_or(Ok(()), |reason| {
        Err(CommandError::refused(format!(
            "{reason}\nNo server was added to {group}. Then repeat this command"
        )))
    })
}
