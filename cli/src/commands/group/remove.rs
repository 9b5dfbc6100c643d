//! `baton group remove`: removes a group from the mesh, waits until its servers have stopped the
//! service, and deletes what baton has set up for it on them.

use std::collections::BTreeSet;
use std::time::Duration;

use baton_api::client::ApiClient;
use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::AdminRequest;
use baton_api::shell::suggest;
use baton_api::wait::observe_until;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::level::Level;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::provision::removal::{is_system_node, undo_on_servers};
use crate::provision::settings::fetch_group;
use crate::provision::snippets::server_setups;
use crate::terminal::output::{confirm_explicitly, print_done};

/// How long to wait for the servers to stop the service. By default, a service has 10 s to exit,
/// and so has each of its workers.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Remove a group, and stop its service on all its servers at once.
///
/// baton logs in to the servers, and deletes what it has made for the group: units, sites, certificates, releases, images and caches. It keeps
/// and lists data, packages, and files that you have changed. In a new group of the same name, `baton env undo` restores the variables.
///
/// Example:  baton group remove staging
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Group to remove.
    group: GroupName,
    /// Do not ask, although the group has servers.
    #[arg(long, short)]
    yes: bool,
}

/// Removes the group from the mesh, and then undoes its provisioning on the servers.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    // Only the node that is installed on the system has anything to undo.
    if !is_system_node(globals) {
        return remove_from_mesh(globals, arguments).await;
    }
    let group = arguments.group.clone();
    let status = globals.client().status().await?;
    // Collect the servers to clean up: those with leftovers of the group or a follower that deploys
    // to it, its members, its balancers and its builder.
    let mut setups_with_group = server_setups(globals, &status).await;
    setups_with_group.retain(|_, setup| {
        setup.removed_groups.contains(&group) || setup.follows.contains_key(&group)
    });
    let members = globals
        .client()
        .nodes()
        .await?
        .into_iter()
        .filter(|node| node.groups.iter().any(|name| name == group.as_str()));
    let mut servers_to_clean =
        setups_with_group.into_keys().chain(members.map(|node| node.name)).collect_set();
    if let Some(group_view) = status.group(&group) {
        servers_to_clean.extend(
            group_view
                .settings
                .balancers
                .iter()
                .chain(&group_view.settings.builder)
                .chain(&group_view.watchers)
                .cloned(),
        );
    }
    let is_already_removed =
        status.group(&group).is_none() && !status.uncleared.contains_key(group.as_str());
    // If an earlier command has removed the group, only the cleanup remains.
    let exit = if is_already_removed && !servers_to_clean.is_empty() {
        print_done(
            globals.output,
            json!({"group": group, "servers": [], "not_stopped": []}),
            &format!("{group} was removed earlier"),
        );
        Exit::Done
    } else {
        remove_from_mesh(globals, arguments).await?
    };
    if exit == Exit::Done {
        undo_on_servers(globals, &status, &group, &servers_to_clean).await;
    }
    Ok(exit)
}

/// Asks for confirmation, removes the group from the mesh, and waits for its service to stop.
async fn remove_from_mesh(
    globals: &GlobalOptions,
    Arguments { group, yes }: Arguments,
) -> CommandResult {
    let client = globals.client();
    let is_member = |groups: &[String]| groups.iter().any(|it| it == group.as_str());
    let nodes = client.nodes().await?.into_iter().filter(|it| is_member(&it.groups));
    let servers: Vec<_> = nodes.map(|it| it.name).collect();
    let settings = fetch_group(globals, &group).await.map(|it| it.settings).unwrap_or_default();
    let effect = match &settings.directory {
        Some(directory) => format!("deletes the release of {group} from {directory}"),
        None => format!("stops the service of {group}"),
    };
    let status = client.status().await?;
    let has_variables = client.variables(&group).await.is_ok_and(|list| !list.is_empty());
    let keeps_variables = status.level.as_ref().is_some_and(|level| level.mesh >= Level::EIGHTH.0);
    let effects = [
        (!servers.is_empty()).then(|| format!("{effect} on {}", servers.join(", "))),
        (has_variables && !keeps_variables).then(|| format!("deletes the variables of {group}")),
    ];
    let effects = Vec::from_iter(effects.into_iter().flatten());
    let warning = format!("this {}", effects.join(", and "));
    if !effects.is_empty() && !yes && !confirm_explicitly(&format!("{warning}. Go on?")) {
        return Err(CommandError::refused(format!(
            "{warning}. To do so: {}",
            suggest(Fix::remove_group(&group).flag("--yes"))
        )));
    }
    // A server has `[groups.NAME]` in its `node.toml` if it was provisioned for the group's kind,
    // or if the group's settings do not list it.
    let has_node_toml_section = |name: &&String| {
        settings.kind.is_some() || settings.directory.is_some() || !settings.servers.contains(*name)
    };
    let servers_with_section =
        Vec::from_iter(servers.iter().filter(has_node_toml_section).map(String::as_str));
    let is_removal_under_way =
        status.group(&group).is_none() && status.uncleared.contains_key(group.as_str());
    if !is_removal_under_way {
        client.remove_group(&group, &AdminRequest { person: user_name() }).await?;
    }
    let still_running = await_stopped(&client, &group).await?;
    let mut message = format!("{group} is removed");
    if !still_running.is_empty() {
        let server_names = Vec::from_iter(still_running.iter().map(String::as_str)).join(", ");
        message += &format!(
            ". Its service has not stopped yet on {server_names}, and will as soon as it can: {}",
            suggest(Fix::status())
        );
    }
    if has_variables && keeps_variables {
        message += &format!(
            "\nIts variables stay in the mesh, encrypted. To restore them in a new group of this name: {}",
            suggest(Fix::undo_settings(&group))
        );
    }
    if !servers_with_section.is_empty() && !is_system_node(globals) {
        message += &format!(
            "\nnext, on {}: delete [groups.{group}] from /etc/baton/node.toml, then: systemctl reload baton",
            servers_with_section.join(", ")
        );
    }
    print_done(
        globals.output,
        json!({"group": group, "servers": servers, "not_stopped": still_running}),
        &message,
    );
    Ok(Exit::Done)
}

/// Waits until all reachable servers have stopped the service. Returns the servers that have not
/// stopped it.
pub async fn await_stopped(
    client: &ApiClient,
    group: &GroupName,
) -> Result<BTreeSet<String>, CommandError> {
    let observe = || async {
        let mut status = client.status().await?;
        let still_running = status.uncleared.remove(group.as_str()).unwrap_or_default();
        let unreachable_servers = status.silent.unwrap_or_default();
        Ok((still_running.iter().all(|server| unreachable_servers.contains(server)), still_running))
    };
    // An error is not final: the local daemon restarts when one of its groups is removed.
    let result = observe_until(STOP_TIMEOUT, observe, |it| matches!(it, Ok((true, _)))).await;
    result.map(|(_, still_running)| still_running)
}
