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

use crate::laptop::relay::{self, Relay};
use crate::options::shared::Shared;
use crate::provision::lines::local_setups;
use crate::provision::removal::{is_system_node, undo_on};
use crate::provision::settings::view_of;
use crate::ssh::mesh::Mesh;
use crate::terminal::output::{done, is_affirmed};

/// Time for which the command waits for the servers. A service has 10 s to end by default, and each of its workers too.
const STOPPED_WITHIN: Duration = Duration::from_secs(60);

/// Pause between two looks at the servers.
const LOOK_EVERY: Duration = Duration::from_millis(250);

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

/// Removes a group from the mesh, and then from its servers.
pub async fn run(shared: &Shared, arguments: Arguments) -> CommandResult {
    if relay::is_relayed() || (shared.laptop.is_none() && !is_system_node(shared)) {
        return remove(shared, arguments).await;
    }
    let (mesh, group) = (Mesh::of(shared)?, arguments.group.clone());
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
            done(
                shared.output,
                json!({"group": group, "servers": [], "not_stopped": []}),
                &format!("{group} was removed earlier"),
            );
            Exit::Done
        }
        Mesh::There(server) => Relay::typed()?.run(server).await?,
        Mesh::Here(_) => remove(shared, arguments).await?,
    };
    if exit == Exit::Done {
        undo_on(shared, &status, &group, &servers).await;
    }
    Ok(exit)
}

async fn remove(shared: &Shared, Arguments { group, yes }: Arguments) -> CommandResult {
    let client = shared.client();
    let is_member = |groups: &[String]| groups.iter().any(|it| it == group.as_str());
    let nodes = client.nodes().await?.into_iter().filter(|it| is_member(&it.groups));
    let servers: Vec<_> = nodes.map(|it| it.name).collect();
    let effect = format!("this stops the service of {group} on {}", servers.join(", "));
    if !servers.is_empty() && !yes && !is_affirmed(&format!("{effect}. Go on?")) {
        return Err(CommandError::refused(format!(
            "{effect}. To do so: baton group remove {group} --yes"
        )));
    }
    let settings = view_of(shared, &group).await.map(|it| it.settings).unwrap_or_default();
    let has_table = |name: &&String| settings.kind.is_some() || !settings.servers.contains(*name);
    let configured = Vec::from_iter(servers.iter().filter(has_table).map(String::as_str));
    let status = client.status().await?;
    let is_under_way =
        status.group(&group).is_none() && status.uncleared.contains_key(group.as_str());
    if !is_under_way {
        client.remove_group(&group, &AdminRequest { person: user_name() }).await?;
    }
    let left = wait_for_servers(&client, &group).await?;
    let mut words = format!("{group} is removed");
    if !left.is_empty() {
        let left = Vec::from_iter(left.iter().map(String::as_str)).join(", ");
        words += &format!(
            ". Its service has not stopped yet on {left}, and will as soon as it can: baton status"
        );
    }
    if !configured.is_empty() && !is_system_node(shared) {
        words += &format!(
            "\nnext, on {}: delete [groups.{group}] from /etc/baton/node.toml, then: systemctl reload baton",
            configured.join(", ")
        );
    }
    done(shared.output, json!({"group": group, "servers": servers, "not_stopped": left}), &words);
    Ok(Exit::Done)
}

/// Waits for the servers that answer, and returns those that have not stopped the service.
pub async fn wait_for_servers(
    client: &ApiClient,
    group: &GroupName,
) -> Result<BTreeSet<String>, CommandError> {
    let until = Instant::now() + STOPPED_WITHIN;
    loop {
        let mut status = match client.status().await {
            Ok(status) => status,
            Err(failed) if Instant::now() >= until => return Err(failed),
            // The daemon here starts again without a group that the mesh had defined.
            Err(_) => {
                sleep(LOOK_EVERY).await;
                continue;
            }
        };
        let left = status.uncleared.remove(group.as_str()).unwrap_or_default();
        let silent = status.silent.unwrap_or_default();
        if left.iter().all(|server| silent.contains(server)) || Instant::now() >= until {
            return Ok(left);
        }
        sleep(LOOK_EVERY).await;
    }
}
