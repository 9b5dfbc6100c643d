//! Controls the local daemon through its systemd unit, if one is installed, and waits for the
//! daemon to start or to be admitted to the mesh.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::keys::MeshFile;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::systemctl::{DAEMON_UNIT, systemctl, systemctl_output};
use baton_api::view::MeshStatus;
use baton_api::wait::{Unmet, observe_until, require, wait_until};
use baton_files::error::StoreError;
use baton_files::paths::{DATA_DIR, SOCKET_NAME};

/// Instruction for starting the daemon where no unit is installed.
pub const MANUAL_START_HINT: &str = "baton daemon, as root, under your init system";

/// Enables and restarts the unit, so that the daemon reads the files that the command has written.
/// Returns whether there is a unit for this data directory.
pub fn restart(context: &ClientContext) -> Result<bool, CommandError> {
    if !is_installed(context) {
        return Ok(false);
    }
    systemctl(&["enable", DAEMON_UNIT])
        .and_then(|()| systemctl(&["restart", DAEMON_UNIT]))
        .map_err(|reason| {
            CommandError::error(format!(
                "the daemon does not start: {reason} (journalctl -u baton -n 20)"
            ))
        })?;
    Ok(true)
}

/// Stops the unit, if there is one. The services keep running.
pub fn stop(context: &ClientContext) -> Result<(), CommandError> {
    if !is_installed(context) {
        return Ok(());
    }
    systemctl(&["stop", DAEMON_UNIT])
        .map_err(|reason| CommandError::error(format!("the daemon does not stop: {reason}")))
}

/// Starts the unit again after [`stop`], if this server is in a mesh.
pub fn resume(context: &ClientContext) -> Result<(), CommandError> {
    match MeshFile::read_mesh_id(&context.data_dir) {
        Ok(Some(_)) => restart(context).map(drop),
        _ => Ok(()),
    }
}

/// Explains why a command cannot open the store of the data directory.
pub fn explain_store_error(error: StoreError) -> CommandError {
    match error {
        StoreError::InUse(_) => CommandError::refused(
            "the daemon of this server runs: stop it first. Its services keep running",
        ),
        error => CommandError::error(error),
    }
}

/// Whether there is a unit for this data directory.
pub fn is_installed(context: &ClientContext) -> bool {
    context.data_dir == Path::new(DATA_DIR) && systemctl(&["cat", DAEMON_UNIT]).is_ok()
}

/// Time after which an unreachable address is reported. It allows for several connection attempts.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(8);

/// Long enough for busy servers and an election. The daemon keeps trying afterwards.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for a newly started daemon to either respond or exit.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until the unit's daemon responds. A daemon that is not running is not an error: there may
/// be no mesh or no systemd, or an admin may have stopped it.
///
/// # Errors
/// The daemon failed to start. The error holds its last log line.
pub async fn await_start() -> Result<(), String> {
    let socket = Path::new(DATA_DIR).join(SOCKET_NAME);
    let check = || async {
        let state = systemctl_output(&["show", "--property=SubState", "--value", DAEMON_UNIT]);
        match state.as_deref().map(str::trim) {
            Err(_) | Ok("dead" | "") => Ok(()),
            Ok("failed" | "auto-restart") => Err(Unmet::Failed(())),
            _ => require(UnixStream::connect(&socket).is_ok(), || ()),
        }
    };
    if wait_until(START_TIMEOUT, check).await.is_ok() {
        return Ok(());
    }
    // Only the daemon's own lines, and not those of systemd about it.
    let mut journal = Command::new("journalctl");
    let last_line = journal
        .args(["--output=cat", "--lines=1", &format!("_SYSTEMD_UNIT={DAEMON_UNIT}")])
        .output();
    let last_line = last_line
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    Err(format!(
        "{}\nFor more: journalctl -u baton -n 20",
        last_line.trim().trim_start_matches("baton: ")
    ))
}

/// Waits until the daemon is a member, and returns its name in the mesh.
pub async fn await_admission(context: &ClientContext) -> Result<String, CommandError> {
    let started = Instant::now();
    let is_final = |status: &Result<MeshStatus, CommandError>| match status {
        Ok(status) if status.node.is_some() || status.refused.is_some() => true,
        Ok(status) if status.connected > 1 || status.unreachable.is_empty() => false,
        _ => started.elapsed() >= UNREACHABLE_TIMEOUT,
    };
    match observe_until(ADMISSION_TIMEOUT, || context.client.status(), is_final).await {
        Ok(MeshStatus { node: Some(name), .. }) => Ok(name),
        Ok(status) => Err(CommandError::error(format!(
            "{}\nThe daemon goes on trying: {}",
            status.describe_pending_join(),
            suggest(Fix::status())
        ))),
        Err(_) => Err(CommandError::error("the daemon does not answer: journalctl -u baton -n 20")),
    }
}
