//! `baton upgrade --here`: upgrades the local server under a permit (the mesh's permission to take
//! it out of service).
//!
//! The old package is kept, and is installed again if the new daemon does not come up.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{MaintenanceState, MeshStatus};
use baton_api::wait::{Unmet, require, wait_until};
use baton_base::id::MaintenanceId;
use baton_files::access;
use baton_operations::workflow::upgrade::{
    InstalledBinary, PermitSource, UpgradeObservation, UpgradePermit, UpgradeStep,
};
use baton_rollout::maintenance::state::WorkState;
use tempfile::NamedTempFile;

use crate::maintenance::permit::{await_permit, finish, report_with_retry, take_permit};
use crate::maintenance::{MaintenanceWork, group_relying_on};
use crate::options::global::GlobalOptions;
use crate::package::{self, INSTALLED_PATH, Package, PackageManager, ServerPlatform};
use crate::ssh::{Input, run_local, shell_quote};
use crate::terminal::output::eprint_line;
use crate::terminal::signals::Signals;

/// Returns the path of a backup of baton in the data directory. `name` is `replaced` during an
/// upgrade, and `previous` once the new version works.
///
/// Without dpkg, the backup is the binary: rpm cannot rebuild an installed package, but the binary
/// can install itself.
fn backup_path(globals: &GlobalOptions, platform: &ServerPlatform, name: &str) -> PathBuf {
    let suffix = if platform.manager == PackageManager::Dpkg { ".deb" } else { "-baton" };
    globals.data_dir.join(format!("{name}{suffix}"))
}

const PERMIT_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// How long a daemon may take to start and reach the leader, including an election.
const DAEMON_START_TIMEOUT: Duration = Duration::from_secs(45);

/// Installs the package, unless its binary is installed already. Resumes an interrupted upgrade.
pub(super) async fn run(
    globals: &GlobalOptions,
    platform: &ServerPlatform,
    package: &Package,
) -> CommandResult {
    let version = &package.version;
    let _lock = lock_upgrade(globals)?;
    let mut signals = Signals::catch()?;
    let status = globals.client().status().await?;
    let server = status
        .node
        .ok_or_else(|| CommandError::refused("this server is in no mesh, and needs no permit: install the new baton like the first one"))?;
    let [replaced_backup, previous_backup] =
        ["replaced", "previous"].map(|name| backup_path(globals, platform, name));
    let earlier = status.maintenance.iter().find(|it| it.node == server && it.is_upgrade());
    let observation = UpgradeObservation {
        permit: earlier.map(|maintenance| match maintenance.state {
            MaintenanceState::Waiting | MaintenanceState::Draining => UpgradePermit::Requested,
            MaintenanceState::Out => UpgradePermit::Granted,
            MaintenanceState::Failed | MaintenanceState::Returning => UpgradePermit::Spent,
        }),
        has_backup: replaced_backup.exists(),
        is_only_server: group_relying_on(&globals.client(), &server).await?.is_some(),
    };
    if observation.was_interrupted() && platform.manager == PackageManager::Dpkg {
        // After a power cut, apt refuses to work until dpkg has run.
        run_local("dpkg --configure baton", Input::Empty)?;
    }
    let comparison = is_installed(globals, package);
    let step = observation.next_step(match comparison {
        Ok(true) => InstalledBinary::Same,
        Ok(false) => InstalledBinary::Different,
        Err(_) => InstalledBinary::Unknown,
    });
    let mut permit_id = earlier.map(|maintenance| maintenance.id);
    let install_result = match step {
        UpgradeStep::Refuse => return comparison.map(|_| Exit::Refused),
        UpgradeStep::Skip => {
            if observation.has_backup {
                rotate_backup(globals, &server, (&replaced_backup, &previous_backup))?;
            }
            eprint_line(&format!("{server} has this binary already, and is skipped"));
            return Ok(Exit::Done);
        }
        UpgradeStep::Finish => Ok(()),
        UpgradeStep::Reinstall => install(globals, package).await,
        UpgradeStep::Install(source) => {
            // Finish the backup before anything changes. It replaces the backup of an earlier
            // attempt only once the permit is granted.
            let new_backup = copy_installed(&globals.data_dir, platform)?;
            match (source, permit_id) {
                (PermitSource::EarlierRequest, Some(id)) => {
                    let consequence = "nothing was installed";
                    await_permit(globals, &mut signals, (&server, id), consequence, PERMIT_TIMEOUT)
                        .await?;
                }
                (PermitSource::Unneeded, _) => {
                    check_safe_without_permit(&globals.client().status().await?)?
                }
                _ => {
                    let work = MaintenanceWork::Upgrade(version.to_owned());
                    let permit = take_permit(globals, &mut signals, &server, work, PERMIT_TIMEOUT);
                    permit_id = Some(permit.await?);
                }
            }
            // Close the file, because a binary that is open for writing cannot be executed.
            let persist_result =
                new_backup.persist(&replaced_backup).map(drop).map_err(|it| it.error);
            match persist_result.and_then(|()| File::open(&globals.data_dir)?.sync_all()) {
                Ok(()) => install(globals, package).await,
                Err(error) => Err(error.to_string()),
            }
        }
    };
    if let Err(reason) = install_result {
        return roll_back(globals, (&server, permit_id), &replaced_backup, &reason).await;
    }
    if let Some(permit_id) = permit_id {
        _ = finish(globals, &mut signals, permit_id, &server).await?;
    }
    let kept_package = if rotate_backup(globals, &server, (&replaced_backup, &previous_backup))? {
        "the old"
    } else {
        "this"
    };
    eprint_line(&format!(
        "{server} runs baton {version}, and keeps {kept_package} package as {}",
        previous_backup.display()
    ));
    // The baton that has started this command may be too old to print the level.
    let level = globals.client().status().await?.level;
    level.and_then(|level| level.describe_next_raise()).inspect(|outlook| eprint_line(outlook));
    Ok(Exit::Done)
}

/// Checks what a permit would guarantee: all servers are reachable, and no rollout or maintenance
/// is under way.
fn check_safe_without_permit(status: &MeshStatus) -> Result<(), CommandError> {
    let group_in_rollout =
        status.groups.iter().find(|group| group.rollout.is_some_and(|state| !state.is_finished()));
    let (message, exit) = match (group_in_rollout, status.maintenance.first()) {
        (Some(group), _) => (format!("{} has a rollout", group.name), Exit::Conflict),
        (_, Some(work)) => (format!("{} is in maintenance", work.node), Exit::Conflict),
        _ if status.silent.as_ref().is_none_or(|silent| !silent.is_empty()) => {
            ("not all servers answer".to_owned(), Exit::Paused)
        }
        _ => return Ok(()),
    };
    Err(CommandError {
        message: format!("nothing was installed, because {message}: {}", suggest(Fix::status())),
        exit,
    })
}

/// Takes the upgrade lock, and waits if another upgrade holds it. Without the lock, a running
/// upgrade would look interrupted, and the package would be installed twice.
fn lock_upgrade(globals: &GlobalOptions) -> Result<File, CommandError> {
    let path = globals.data_dir.join("upgrade.lock");
    let file_error = |error| CommandError::error(format!("{}: {error}", path.display()));
    let lock = access::FileAccess::Private.create_file(&path).map_err(file_error)?;
    if lock.try_lock().is_err() {
        eprint_line("waits for an upgrade that is under way on this server");
        lock.lock().map_err(file_error)?;
    }
    Ok(lock)
}

/// Renames the backup `replaced_backup` to `previous_backup`, and returns whether it did. After a
/// downgrade, `previous_backup` is left unchanged: otherwise repeating the command would reinstall
/// the version that the admin has just left.
fn rotate_backup(
    globals: &GlobalOptions,
    server: &str,
    (replaced_backup, previous_backup): (&Path, &Path),
) -> Result<bool, CommandError> {
    let is_downgrade = Package::read(previous_backup)
        .is_ok_and(|package| is_installed(globals, &package).unwrap_or(false));
    let rotate_result = if is_downgrade {
        std::fs::remove_file(replaced_backup)
    } else {
        std::fs::rename(replaced_backup, previous_backup)
    };
    rotate_result
        .and_then(|()| File::open(&globals.data_dir)?.sync_all())
        .map(|()| !is_downgrade)
        .map_err(|error| {
            CommandError::error(format!(
                "{server} is upgraded, but {}: {error}",
                replaced_backup.display()
            ))
        })
}

/// Compares the binaries too, because two builds may have the same version.
fn is_installed(globals: &GlobalOptions, package: &Package) -> Result<bool, CommandError> {
    let platform = ServerPlatform::detect_local()?;
    if platform.installed_version.is_none() {
        return Err(CommandError::refused(
            "baton was copied to this server, and not installed: run the new binary's `baton install`, or replace the binary by hand \
             and restart the daemon",
        ));
    }
    // Not every system has cmp.
    let compare_command =
        format!(r#"[ "$(sha256sum <"$program")" = "$(sha256sum <{INSTALLED_PATH})" ]"#);
    let script = package
        .kind
        .unpack_script(&shell_quote(&globals.data_dir.to_string_lossy()), &compare_command);
    Ok(package.is_installed_on(&platform)
        && run_local(&script, Input::File(package.open()?))?.succeeded)
}

/// Writes the installed baton to a new file in `directory`.
fn copy_installed(
    directory: &Path,
    platform: &ServerPlatform,
) -> Result<NamedTempFile, CommandError> {
    let copy_result = access::temporary_file(directory, ".baton-").and_then(|file| {
        match platform.manager {
            PackageManager::Dpkg => package::repack(file.path()).map_err(std::io::Error::other)?,
            PackageManager::Rpm | PackageManager::None => _ = std::fs::copy(INSTALLED_PATH, &file)?,
        }
        file.as_file().sync_all().map(|()| file)
    });
    copy_result.map_err(|error| {
        CommandError::error(format!(
            "cannot keep the old package in {}: {error}",
            directory.display()
        ))
    })
}

/// Installs a package, which restarts the daemon, and waits until the new daemon has reported to
/// the leader.
async fn install(globals: &GlobalOptions, package: &Package) -> Result<(), String> {
    let input = Input::File(package.open().map_err(|failed| failed.message)?);
    // Use a new session, so that neither Ctrl-C nor a lost ssh connection interrupts the package
    // manager.
    let script =
        format!("exec setsid --wait sh -c {}", shell_quote(&package.kind.install_script()));
    let output = crate::ssh::progress::run_local(&script, input);
    package::check_installed(&output.map_err(|failed| failed.message)?)?;
    let check = || async {
        match tokio::time::timeout(DAEMON_START_TIMEOUT, globals.client().status()).await {
            Ok(Ok(status)) => {
                require(is_seen_by_leader(&status), || "its daemon does not reach the leader")
            }
            Ok(Err(_)) | Err(_) => Err(Unmet::NotYet("its daemon does not answer")),
        }
    };
    wait_until(DAEMON_START_TIMEOUT, check)
        .await
        .map_err(|reason| format!("{reason} (journalctl -u baton)"))
}

/// Returns whether a leader has responded and has a report from this node.
fn is_seen_by_leader(status: &MeshStatus) -> bool {
    let is_unreachable =
        status.silent.iter().flatten().any(|name| Some(name) == status.node.as_ref());
    // `there_twice` is set only in a status that a leader has answered.
    status.there_twice.is_some() && !is_unreachable
}

/// Installs the old package again, and ends the maintenance.
async fn roll_back(
    globals: &GlobalOptions,
    (server, permit_id): (&str, Option<MaintenanceId>),
    replaced_backup: &Path,
    reason: &str,
) -> CommandResult {
    eprint_line(&format!("the upgrade of {server} has failed: {reason}"));
    let install_result = match Package::read(replaced_backup) {
        _ if !replaced_backup.exists() => Ok(()),
        // The old package may still be installed, for example if another package manager held the
        // lock.
        Ok(package) if is_installed(globals, &package).unwrap_or(false) => Ok(()),
        Ok(package) => install(globals, &package).await,
        Err(failed) => Err(failed.message),
    };
    if let Err(rollback_error) = install_result {
        let return_hint = permit_id
            .map(|_| {
                format!(". When the daemon runs again: {}", suggest(Fix::return_server(server)))
            })
            .unwrap_or_default();
        let message = format!(
            "the old package fails, too: {rollback_error}\nThe services keep running. The old package is {}{return_hint}",
            replaced_backup.display()
        );
        return Err(CommandError { message, exit: Exit::RollbackIncomplete });
    }
    let _ = std::fs::remove_file(replaced_backup);
    if let Some(id) = permit_id {
        report_with_retry(globals, id, WorkState::Returned, server).await?;
    }
    Err(CommandError { message: format!("{server} runs the old version"), exit: Exit::RolledBack })
}
