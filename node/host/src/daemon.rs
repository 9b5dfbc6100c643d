//! Daemon on this machine: its systemd unit, if one is installed, and the wait for its admission.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::keys::MeshFile;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::systemctl::{DAEMON_UNIT, systemctl, systemctl_output};
use baton_api::view::Status;
use baton_files::error::StoreError;
use baton_files::paths::{DATA_DIR, SOCKET};

/// Instruction for starting the daemon where no unit is installed.
pub const BY_HAND: &str = "baton daemon, as root, under your init system";

/// Enables and restarts the unit, so that the daemon reads the files that the command has written. Returns whether
/// there is a unit for this data directory.
pub fn restart(caller: &Caller) -> Result<bool, Failed> {
    if !is_installed(caller) {
        return Ok(false);
    }
    systemctl(&["enable", DAEMON_UNIT])
        .and_then(|()| systemctl(&["restart", DAEMON_UNIT]))
        .map_err(|why| {
            Failed::error(format!("the daemon does not start: {why} (journalctl -u baton -n 20)"))
        })?;
    Ok(true)
}

/// Stops the unit, if there is one. The services keep running.
pub fn stop(caller: &Caller) -> Result<(), Failed> {
    if !is_installed(caller) {
        return Ok(());
    }
    systemctl(&["stop", DAEMON_UNIT])
        .map_err(|why| Failed::error(format!("the daemon does not stop: {why}")))
}

/// Starts the unit again after [`stop`], if this server is in a mesh.
pub fn resume(caller: &Caller) -> Result<(), Failed> {
    match MeshFile::mesh_in(&caller.data_dir) {
        Ok(Some(_)) => restart(caller).map(drop),
        _ => Ok(()),
    }
}

/// Explains why a command cannot open the store of the data directory.
pub fn must_be_stopped(error: StoreError) -> Failed {
    match error {
        StoreError::InUse(_) => Failed::refused(
            "the daemon of this server runs: stop it first. Its services keep running",
        ),
        error => Failed::error(error),
    }
}

/// Whether there is a unit for this data directory.
pub fn is_installed(caller: &Caller) -> bool {
    caller.data_dir == Path::new(DATA_DIR) && systemctl(&["cat", DAEMON_UNIT]).is_ok()
}

/// Time after which an address that cannot be reached is reported, enough to dial it several times.
const REACHED_WITHIN: Duration = Duration::from_secs(8);

/// Time limit for the admission, on busy servers and with an election. The daemon keeps trying afterwards.
const ADMITTED_WITHIN: Duration = Duration::from_secs(30);

/// Interval at which the daemon's status is polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Time in which a daemon that was just started answers or ends.
const STARTS_WITHIN: Duration = Duration::from_secs(30);

/// Waits until the daemon of the unit answers. It is no fault if it rests: without a mesh, without systemd, or by a person's choice.
///
/// # Errors
/// It has failed, for this reason.
pub async fn await_start() -> Result<(), String> {
    let (begun, socket) = (Instant::now(), Path::new(DATA_DIR).join(SOCKET));
    while begun.elapsed() < STARTS_WITHIN {
        let state = systemctl_output(&["show", "--property=SubState", "--value", DAEMON_UNIT]);
        match state.as_deref().map(str::trim) {
            Err(_) | Ok("dead" | "") => return Ok(()),
            Ok("failed" | "auto-restart") => break,
            _ if UnixStream::connect(&socket).is_ok() => return Ok(()),
            _ => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
    // Only the daemon's own lines, and not those of systemd about it.
    let mut journal = Command::new("journalctl");
    let said = journal
        .args(["--output=cat", "--lines=1", &format!("_SYSTEMD_UNIT={DAEMON_UNIT}")])
        .output();
    let said = said.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).unwrap_or_default();
    Err(format!(
        "{}\nFor more: journalctl -u baton -n 20",
        said.trim().trim_start_matches("baton: ")
    ))
}

/// Waits until the daemon is a member, and returns its name in the mesh.
pub async fn admitted(caller: &Caller) -> Result<String, Failed> {
    let begun = Instant::now();
    loop {
        let status = caller.client.status().await;
        if let Ok(Status { node: Some(name), .. }) = status {
            return Ok(name);
        }
        let refused = status.as_ref().is_ok_and(|it| it.refused.is_some());
        let is_on_its_way =
            status.as_ref().is_ok_and(|it| it.connected > 1 || it.unreachable.is_empty());
        let limit = if is_on_its_way { ADMITTED_WITHIN } else { REACHED_WITHIN };
        if refused || begun.elapsed() >= limit {
            return Err(match status {
                Ok(status) => Failed::error(format!(
                    "{}\nThe daemon goes on trying: baton status",
                    status.why_no_member()
                )),
                Err(_) => Failed::error("the daemon does not answer: journalctl -u baton -n 20"),
            });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
