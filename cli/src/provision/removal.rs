//! Last step on a server whose group is removed, or that has lost a role in it: what baton has made there goes.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::view::MeshStatus;
use baton_base::id::GroupName;
use baton_files::paths::DATA_DIR;
use baton_provision::provisioning::undo::{GroupLeftovers, RemainingRoles, undo};

use crate::laptop::relay;
use crate::options::shared::Shared;
use crate::provision::lines::is_silent;
use crate::provision::preparation::{self, RELOAD_PAUSE};
use crate::provision::settings::LOOK_EVERY;
use crate::ssh::mesh::Step;
use crate::terminal::output::{Format, printable, tell_line};

/// Time for the daemon to learn of the removal, and to start again without the group.
const KNOWN_WITHIN: Duration = Duration::from_secs(20);

/// Undoes the preparation of this server for each role that is not `wanted`, once its own daemon knows that the mesh no longer has that.
pub async fn undo_here(
    shared: &Shared,
    group: &GroupName,
    wanted: RemainingRoles,
) -> Result<GroupLeftovers, CommandError> {
    if !is_system_node(shared) {
        return Err(CommandError::refused(format!(
            "only root undoes a preparation, and only for the node in {DATA_DIR}"
        )));
    }
    let (began, mut stays) = (Instant::now(), None);
    while shared.data_dir.join("mesh").exists() {
        match roles_here(shared, group).await {
            Ok(roles) => {
                stays = roles.map(|roles| RemainingRoles {
                    service: roles.service || wanted.service,
                    frontend: roles.frontend || wanted.frontend,
                    builds: roles.builds || wanted.builds,
                });
                break;
            }
            Err(failed) if began.elapsed() > KNOWN_WITHIN => return Err(failed),
            Err(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
    if stays.is_some_and(|stays| stays.service && stays.frontend) {
        return Err(CommandError::refused(format!(
            "the mesh has {group}. Remove it first: baton group remove {group}"
        )));
    }
    tokio::task::block_in_place(|| undo(group, stays)).map_err(CommandError::error)
}

/// Returns the roles that the mesh has for this server; `None` if the group is gone.
pub async fn roles_here(
    shared: &Shared,
    group: &GroupName,
) -> Result<Option<RemainingRoles>, CommandError> {
    let (status, nodes) = (shared.client().status().await?, shared.client().nodes().await?);
    let is_settled = |own: &&String| {
        status.leader.is_some()
            && status.uncleared.get(group.as_str()).is_none_or(|left| !left.contains(*own))
    };
    let own = status.node.as_ref().filter(is_settled);
    let own = own.ok_or_else(|| {
        CommandError::refused(format!(
            "the service of {group} is not known to have stopped here: baton status"
        ))
    })?;
    let is_member = nodes
        .iter()
        .any(|node| node.name == *own && node.groups.iter().any(|name| name == group.as_str()));
    Ok(status.group(group).map(|view| {
        let (settings, service) =
            (&view.settings, is_member || view.settings.servers.contains(own));
        RemainingRoles {
            service,
            frontend: settings.balancers.contains(own) || (service && settings.behind.is_some()),
            builds: settings.builder.as_ref() == Some(own),
        }
    }))
}

/// Whether this server has a balancer for a group that does not name it, so that an undo would take it away.
pub fn balances_unnamed(status: &MeshStatus, group: &GroupName) -> bool {
    status.group(group).zip(status.node.as_ref()).is_some_and(|(view, own)| {
        view.watchers.contains(own)
            && !view.settings.balancers.contains(own)
            && view.settings.behind.is_none()
    })
}

/// Whether this command has the node that owns the files of the system. One with another data directory has prepared nothing.
pub fn is_system_node(shared: &Shared) -> bool {
    shared.data_dir == Path::new(DATA_DIR) && rustix::process::geteuid().is_root()
}

/// Undoes the preparation of one server after the other, and names the command for each one where that fails.
pub async fn undo_on(
    shared: &Shared,
    status: &MeshStatus,
    group: &GroupName,
    servers: &BTreeSet<String>,
) {
    let mut has_reloaded = false;
    for server in servers {
        if has_reloaded && status.groups.iter().any(|other| other.name != group.as_str()) {
            tokio::time::sleep(RELOAD_PAUSE).await;
        }
        let undone = async {
            if is_silent(status, server) {
                return Err(CommandError::error(format!("{server} is silent")));
            }
            preparation::enter(shared, server)
                .await?
                .take::<GroupLeftovers>(Step::Undo(group.clone()))
                .await
        };
        let undone = undone.await;
        has_reloaded = undone.as_ref().is_ok_and(|kept| kept.has_reloaded);
        match undone {
            Ok(kept) if shared.output == Format::Text => {
                shared.tell(|| printable(&in_words(server, &kept)).into_owned())
            }
            Ok(kept) => tell_line(&printable(&in_words(server, &kept))),
            Err(failed) => {
                let fix = Fix::undo_preparation(group).on(server).hint("to finish");
                tell_line(&printable(&format!(
                    "warning: {server} may still have files of {group}: {}\n{}",
                    failed.message,
                    fix.to_text(relay::reader())
                )));
            }
        }
    }
}

/// Lists what stays.
pub fn in_words(server: &str, kept: &GroupLeftovers) -> String {
    let lists = [("data", &kept.data), ("your own", &kept.own), ("packages", &kept.packages)];
    let lines = Vec::from_iter(
        lists
            .iter()
            .filter(|(_, all)| !all.is_empty())
            .map(|(what, all)| format!("\n  {what}: {}", all.join(", "))),
    );
    if lines.is_empty() && kept.has_role {
        return format!("{server} keeps only what its remaining role needs");
    }
    format!(
        "{server} keeps{}",
        if lines.is_empty() { " nothing of the group".to_owned() } else { lines.concat() }
    )
}
