//! End of an adoption: the service goes back to its own unit and its own directory.

use std::path::{Path, PathBuf};

use baton_protocol::fleet::policy::PolicyChange;
use baton_protocol::id::GroupName;

use super::{leave, load, restart_here};
use crate::api::request::GroupRequest;
use crate::caller::{Caller, person};
use crate::config::{GroupConfig, UnitConfig, edit};
use crate::exit::{Exit, Failed, Outcome};
use crate::service::adopted::{OwnFiles, WORKERS_LINK, changes, files};
use crate::service::directory::Directory;
use crate::service::kind::ServiceKind;
use crate::service::systemd::{Systemd, drop_in, unit_file};
use crate::store::{SERVICE_FILE, current_link, release_of_tree};

/// Ends the adoption on this server. With `last`, its service restarts although no other server of the group is left.
pub async fn run(caller: &Caller, group: &GroupName, last: bool, config_file: &Path) -> Outcome {
    let config = load(config_file)?;
    let settings = config.groups.get(group).filter(|it| match ServiceKind::under_systemd(it) {
        ServiceKind::Adopted | ServiceKind::Container => true,
        ServiceKind::Shim | ServiceKind::Process => false,
    });
    let settings @ GroupConfig { unit, .. } = settings.ok_or_else(|| {
        let text =
            format!("{} names no unit for {group}; nothing was changed", config_file.display());
        Failed::refused(text)
    })?;
    if settings.second.is_some() {
        return Err(Failed::refused(format!(
            "{group} has two slots here. When `baton rollout show -g {group}` shows only slot 1 for this server, remove \
             second_port from {}, restart baton, and repeat this command. `baton restart` changes the slot",
            config_file.display()
        )));
    }
    let state = config.run_dir.join(group.as_str());
    let current = current_link(&config.data_dir, group);
    // Before the first deployment, the service runs from its own files.
    if ServiceKind::under_systemd(settings) == ServiceKind::Adopted && current.exists() {
        check_last(caller, group, last).await?;
        if let Some(warning) = changes::describe(
            &config,
            group,
            "The release replaces them, and they are kept beside the directory",
        ) {
            caller.console.print(&format!("warning: {warning}"));
        }
        // Views at a directory that two groups have in common may be those of the other group.
        let is_shared = config
            .groups
            .iter()
            .any(|(name, it)| name != group && it.unit.directory == unit.directory);
        let directory = Directory::new(&unit.directory, &unit.persist);
        let has_views = directory.has_views()
            && (!is_shared || (settings.show_release && directory.is_taken_over()));
        let exit = give_back(caller, group, unit, has_views, &current, &state).await?;
        if exit != Exit::Done {
            return Ok(exit);
        }
    }
    let text = std::fs::read_to_string(config_file).map_err(Failed::error)?;
    let text = edit::without_group(&text, group).map_err(Failed::error)?;
    leave(caller, group, config_file, &text).await?;
    clean_up(settings, &current, &state).await?;
    if last {
        allow_downtime(caller, group, false).await?;
    }
    caller.console.print(&match settings.container {
        None => format!("{} runs without baton, from {}", unit.name, unit.directory.display()),
        Some(_) if current.exists() => {
            format!("the container runs without baton, in {}", unit_file::path(unit).display())
        }
        Some(_) => "the container runs without baton, as before".to_owned(),
    });
    Ok(Exit::Done)
}

/// Checks whether another server of the group is there while this one restarts. baton does not know the servers that were
/// given back.
async fn check_last(caller: &Caller, group: &GroupName, last: bool) -> Result<(), Failed> {
    if last {
        return allow_downtime(caller, group, true).await;
    }
    let status = caller.client.status().await?;
    let known = status.group(group);
    if known.is_some_and(|group| group.counted > 1) {
        return Ok(());
    }
    Err(Failed::refused(format!(
        "this is the last server of {group}, and its service restarts once. If the balancer sends requests to the \
         others, add --last"
    )))
}

async fn allow_downtime(caller: &Caller, group: &GroupName, allow: bool) -> Result<(), Failed> {
    let change = PolicyChange { allow_downtime: Some(allow), ..PolicyChange::default() };
    let request = GroupRequest { change, person: person() };
    caller.client.set_group(&group, &request).await.map(drop)
}

/// Puts the files of the present release into the service's own directory, and restarts the service there.
async fn give_back(
    caller: &Caller,
    group: &GroupName,
    unit: &UnitConfig,
    has_views: bool,
    current: &Path,
    state: &Path,
) -> Outcome {
    let tree = std::fs::read_link(current).map_err(Failed::error)?;
    let release = release_of_tree(&tree);
    let release =
        release.ok_or_else(|| Failed::error(format!("{} is not a release", tree.display())))?;
    let replaced = unused(&unit.directory);
    let failed = |error: std::io::Error| {
        let directory = unit.directory.display();
        Failed::error(format!(
            "{directory}: {error}. No file is lost. To go on: baton unadopt -g {group}"
        ))
    };
    if has_views {
        dissolve_views(unit, current, &replaced).map_err(failed)?;
    }
    files::renew(&unit.directory, current, &unit.persist, &replaced).map_err(failed)?;
    caller
        .console
        .print(&format!("{} has the files of the present release", unit.directory.display()));
    if replaced.exists() {
        caller
            .console
            .print(&format!("the files that were there before are in {}", replaced.display()));
    }
    let own = OwnFiles { release, leaves: true };
    own.store(state).map_err(Failed::error)?;
    let restarted = restart_here(caller, group).await;
    if !matches!(restarted, Ok(Exit::Done)) {
        OwnFiles { leaves: false, ..own }.store(state).map_err(Failed::error)?;
        caller.console.print("baton keeps the service, because the restart has not succeeded");
    }
    restarted
}

/// Replaces the links to the views by the files of the release in `tree`. The files that these replace move to `replaced`.
fn dissolve_views(unit: &UnitConfig, tree: &Path, replaced: &Path) -> std::io::Result<()> {
    // No view has a `baton.toml`, so the one in the directory has never moved.
    let except = [unit.persist.as_slice(), &[SERVICE_FILE.into()]].concat();
    Directory::new(&unit.directory, &unit.persist).dissolve(
        |plain, owner| files::renew_as(plain, tree, &except, replaced, owner).map(drop),
        || files::make_like(replaced, &unit.directory.metadata()?).map(|()| replaced.to_owned()),
    )
}

/// Removes what baton has written for the service.
pub async fn clean_up(settings: &GroupConfig, current: &Path, state: &Path) -> Result<(), Failed> {
    let (unit, mut systemd) = (&settings.unit, Systemd::default());
    if ServiceKind::under_systemd(settings) == ServiceKind::Adopted {
        drop_in::remove_others(current, &[]).map_err(Failed::error)?;
        let mut units = settings.worker_units().chain([unit.clone()]);
        units.try_for_each(|unit| drop_in::put(&unit, None).map(drop)).map_err(Failed::error)?;
        let _ = std::fs::remove_file(current);
        let _ = std::fs::remove_file(format!("{}{WORKERS_LINK}", current.display()));
    } else if !current.exists() {
        // Without its file, the unit that watches the container cannot stop it.
        unit_file::remove(unit).map_err(Failed::error)?;
        systemd.reload().await.map_err(Failed::error)?;
        systemd.stop(&unit.name).await.map_err(Failed::error)?;
    }
    systemd.reload().await.map_err(Failed::error)?;
    OwnFiles::remove(state).map_err(Failed::error)
}

/// Returns a path beside `directory` that does not exist yet.
fn unused(directory: &Path) -> PathBuf {
    let name = |number: u32| PathBuf::from(format!("{}.before-{number}", directory.display()));
    (1..).map(name).find(|path| !path.exists()).unwrap_or_else(|| name(0))
}
