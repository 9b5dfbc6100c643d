//! Undoes provisioning: removes what baton created on a server, after the group is removed or the
//! server has lost a role in it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::sync::Mutex;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::MeshStatus;
use baton_api::wait::observe_until;
use baton_base::id::GroupName;
use baton_files::paths::DATA_DIR;
use baton_provision::provisioning::undo::{GroupLeftovers, RemainingRoles, undo};

use crate::options::global::GlobalOptions;
use crate::provision::reloads;
use crate::provision::root;
use crate::provision::servers::{self, ProvisionTarget};
use crate::provision::snippets::is_unreachable;
use crate::terminal::output::{OutputFormat, eprint_line, printable};

/// How long the daemon may take to learn of the removal and restart without the group.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Undoes the provisioning of this server. A role stays if it is in `roles_to_keep`, or if the
/// local daemon reports that the mesh still assigns it.
pub async fn undo_local(
    globals: &GlobalOptions,
    group: &GroupName,
    roles_to_keep: RemainingRoles,
) -> Result<GroupLeftovers, CommandError> {
    if !is_system_node(globals) {
        return Err(CommandError::refused(format!(
            "only root can delete what baton has set up, and only for the daemon in {DATA_DIR}"
        )));
    }
    let roles = match globals.data_dir.join("mesh").exists() {
        true => {
            observe_until(REMOVAL_TIMEOUT, || local_roles(globals, group), Result::is_ok).await?
        }
        false => None,
    };
    let remaining_roles = roles.map(|roles| RemainingRoles {
        service: roles.service || roles_to_keep.service,
        frontend: roles.frontend || roles_to_keep.frontend,
        builds: roles.builds || roles_to_keep.builds,
    });
    if remaining_roles.is_some_and(|remaining| remaining.service && remaining.frontend) {
        return Err(CommandError::refused(format!(
            "the mesh has {group}. Remove it first: {}",
            suggest(Fix::remove_group(group))
        )));
    }
    tokio::task::block_in_place(|| undo(group, remaining_roles)).map_err(CommandError::error)
}

/// Returns the roles that the mesh assigns to this server in `group`; `None` if the group is gone.
pub async fn local_roles(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<Option<RemainingRoles>, CommandError> {
    let (status, nodes) = (globals.client().status().await?, globals.client().nodes().await?);
    let has_no_pending_stop = |local_name: &&String| {
        status.leader.is_some()
            && status
                .uncleared
                .get(group.as_str())
                .is_none_or(|still_stopping| !still_stopping.contains(*local_name))
    };
    let local_name = status.node.as_ref().filter(has_no_pending_stop);
    let local_name = local_name.ok_or_else(|| {
        CommandError::refused(format!(
            "the service of {group} is not known to have stopped here: {}",
            suggest(Fix::status())
        ))
    })?;
    let is_member = nodes.iter().any(|node| {
        node.name == *local_name && node.groups.iter().any(|name| name == group.as_str())
    });
    Ok(status.group(group).map(|view| {
        let (settings, service) =
            (&view.settings, is_member || view.settings.servers.contains(local_name));
        RemainingRoles {
            service,
            frontend: settings.balancers.contains(local_name)
                || (service && settings.behind.is_some()),
            builds: settings.builder.as_ref() == Some(local_name),
        }
    }))
}

/// Returns whether this server balances a group that does not list it as a balancer. An undo would
/// remove that balancer.
pub fn is_unlisted_balancer(status: &MeshStatus, group: &GroupName) -> bool {
    status.group(group).zip(status.node.as_ref()).is_some_and(|(view, local_name)| {
        view.watchers.contains(local_name)
            && !view.settings.balancers.contains(local_name)
            && view.settings.behind.is_none()
    })
}

/// Returns whether this command runs as root for the node in the default data directory. Only that
/// node provisions the system.
pub fn is_system_node(globals: &GlobalOptions) -> bool {
    globals.server.is_some()
        || (globals.data_dir == Path::new(DATA_DIR) && rustix::process::geteuid().is_root())
}

/// Undoes the provisioning of these servers, one at a time. Where that fails, prints the command
/// that finishes it.
pub async fn undo_on_servers(
    globals: &GlobalOptions,
    status: &MeshStatus,
    group: &GroupName,
    servers: &BTreeSet<String>,
) {
    let warn = |server: &str, failed: &CommandError| {
        let fix = Fix::undo_preparation(group).on(server).hint("to finish");
        eprint_line(&printable(&format!(
            "warning: {server} may still have files of {group}: {}\n{}",
            failed.message,
            fix.to_text(baton_api::shell::context())
        )));
    };
    let mut targets = Vec::new();
    for name in servers {
        let access = match is_unreachable(status, name) {
            true => Err(CommandError::error(format!("{name} is silent"))),
            false => servers::connect(globals, name).await,
        };
        match access {
            Ok(access) => {
                targets.push(ProvisionTarget { name: name.clone(), access, needs_reload: true })
            }
            Err(failed) => warn(name, &failed),
        }
    }
    let tried = Mutex::new(BTreeSet::new());
    let undo = async |ProvisionTarget { name, access, .. }| {
        tried.lock().await.insert(name.clone());
        let leftovers = root::undo(&access, group.clone()).await;
        match leftovers.map(|it| printable(&describe_kept(&name, &it)).into_owned()) {
            Ok(kept) if globals.output == OutputFormat::Text => globals.print_progress(|| kept),
            Ok(kept) => eprint_line(&kept),
            Err(failed) => warn(&name, &failed),
        }
        Ok(())
    };
    if let Err(failed) = reloads::in_turn(group, &targets, undo).await {
        let tried = tried.into_inner();
        let untried = targets.iter().filter(|target| !tried.contains(&target.name));
        untried.for_each(|target| warn(&target.name, &failed));
    }
}

/// Describes what remains on a server.
pub fn describe_kept(server: &str, leftovers: &GroupLeftovers) -> String {
    let lists = [
        ("data", &leftovers.data),
        ("your own", &leftovers.admin_files),
        ("packages", &leftovers.packages),
    ];
    let lines = Vec::from_iter(
        lists
            .iter()
            .filter(|(_, items)| !items.is_empty())
            .map(|(label, items)| format!("\n  {label}: {}", items.join(", "))),
    );
    if lines.is_empty() && leftovers.has_role {
        return format!("{server} keeps only what its remaining role needs");
    }
    format!(
        "{server} keeps{}",
        if lines.is_empty() { " nothing of the group".to_owned() } else { lines.concat() }
    )
}
