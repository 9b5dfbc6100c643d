//! `baton group remove`: removes a group, and waits until its servers have stopped the service.

use std::collections::BTreeSet;
use std::time::Duration;

use baton_api::client::ApiClient;
use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::request::AdminRequest;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::laptop::relay::{self, RelayedCommand};
use crate::options::global::GlobalOptions;
use crate::provision::removal::{is_system_node, undo_on_servers};
use crate::provision::settings::fetch_group;
use crate::provision::snippets::local_setups;
use crate::ssh::steps::MeshHandle;
use crate::terminal::output::{confirm_explicitly, print_done};

/// How long to wait for the servers to stop the service. By default, a service has 10 s to exit,
/// and so has each of its workers.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Remove a group, and stop its service on all its servers at once.
///
/// baton logs in to the servers, and deletes what it has made for the group: units, sites, certificates, releases, images and caches. It keeps
/// and lists data, packages, and files that you have changed.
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
    if relay::is_relayed() || (globals.laptop.is_none() && !is_system_node(globals)) {
        return remove_from_mesh(globals, arguments).await;
    }
    let (mesh, group) = (MeshHandle::connect(globals)?, arguments.group.clone());
    let status = mesh.status().await?;
    let mut setups = local_setups(&mesh, &status).await;
    setups.retain(|_, setup| {
        setup.removed_groups.contains(&group) || setup.follows.contains_key(&group)
    });
    let members = mesh
        .nodes()
        .await?
        .into_iter()
        .filter(|node| node.groups.iter().any(|name| name == group.as_str()));
    let mut servers = setups.into_keys().chain(members.map(|node| node.name)).collect_set();
    if let Some(view) = status.group(&group) {
        servers.extend(
            view.settings
                .balancers
                .iter()
                .chain(&view.settings.builder)
                .chain(&view.watchers)
                .cloned(),
        );
    }
    let is_gone = status.group(&group).is_none() && !status.uncleared.contains_key(group.as_str());
    let exit = match &mesh {
        _ if is_gone && !servers.is_empty() => {
            print_done(
                globals.output,
                json!({"group": group, "servers": [], "not_stopped": []}),
                &format!("{group} was removed earlier"),
            );
            Exit::Done
        }
        MeshHandle::Ssh(server) => RelayedCommand::from_command_line()?.run(server).await?,
        MeshHandle::Local(_) => remove_from_mesh(globals, arguments).await?,
    };
    if exit == Exit::Done {
        undo_on_servers(globals, &status, &group, &servers).await;
    }
    Ok(exit)
}

async fn remove_from_mesh(
    globals: &GlobalOptions,
    Arguments { group, yes }: Arguments,
) -> CommandResult {
    let client = globals.client();
    let is_member = |groups: &[String]| groups.iter().any(|it| it == group.as_str());
    let nodes = client.nodes().await?.into_iter().filter(|it| is_member(&it.groups));
    let servers: Vec<_> = nodes.map(|it| it.name).collect();
    let effect = format!("this stops the service of {group} on {}", servers.join(", "));
    if !servers.is_empty() && !yes && !confirm_explicitly(&format!("{effect}. Go on?")) {
        return Err(CommandError::refused(format!(
            "{effect}. To do so: baton group remove {group} --yes"
        )));
    }
    let settings = fetch_group(globals, &group).await.map(|it| it.settings).unwrap_or_default();
    let has_table = |name: &&String| settings.kind.is_some() || !settings.servers.contains(*name);
    let configured = Vec::from_iter(servers.iter().filter(has_table).map(String::as_str));
    let status = client.status().await?;
    let is_under_way =
        status.group(&group).is_none() && status.uncleared.contains_key(group.as_str());
    if !is_under_way {
        client.remove_group(&group, &AdminRequest { person: user_name() }).await?;
    }
    let running = await_stopped(&client, &group).await?;
    let mut message = format!("{group} is removed");
    if !running.is_empty() {
        let running = Vec::from_iter(running.iter().map(String::as_str)).join(", ");
        message += &format!(
            ". Its service has not stopped yet on {running}, and will as soon as it can: baton status"
        );
    }
    if !configured.is_empty() && !is_system_node(globals) {
        message += &format!(
            "\nnext, on {}: delete [groups.{group}] from /etc/baton/node.toml, then: systemctl reload baton",
            configured.join(", ")
        );
    }
    print_done(
        globals.output,
        json!({"group": group, "servers": servers, "not_stopped": running}),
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
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        let mut status = match client.status().await {
            Ok(status) => status,
            Err(failed) if Instant::now() >= deadline => return Err(failed),
            // The local daemon restarts when one of its groups is removed from the mesh.
            Err(_) => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        let running = status.uncleared.remove(group.as_str()).unwrap_or_default();
        let unreachable = status.silent.unwrap_or_default();
        if running.iter().all(|server| unreachable.contains(server)) || Instant::now() >= deadline {
            return Ok(running);
        }
        sleep(POLL_INTERVAL).await;
    }
}
