//! Controls the daemon's systemd unit, if one is installed.

use std::path::Path;
use std::process::{Command, Stdio};

use baton_node::keys::MeshFile;
use baton_node::store::StoreError;

use crate::context::{DATA_DIR, SOCKET, Shared};
use crate::exit::Failed;

/// The unit that baton's package installs.
const UNIT: &str = "baton.service";

/// Instruction for starting the daemon where no unit is installed.
pub const BY_HAND: &str = "baton node, as root, under your init system";

/// Enables and restarts the unit, so that the daemon reads the files that the command has written. Returns whether
/// there is a unit for this data directory.
pub fn restart(shared: &Shared) -> Result<bool, Failed> {
    if !is_installed(shared) {
        return Ok(false);
    }
    systemctl(&["enable", UNIT]).and_then(|()| systemctl(&["restart", UNIT])).map_err(|why| {
        Failed::error(format!("the daemon does not start: {why} (journalctl -u baton -n 20)"))
    })?;
    Ok(true)
}

/// Stops the unit, if there is one. The services keep running.
pub fn stop(shared: &Shared) -> Result<(), Failed> {
    if !is_installed(shared) {
        return Ok(());
    }
    systemctl(&["stop", UNIT])
        .map_err(|why| Failed::error(format!("the daemon does not stop: {why}")))
}

/// Starts the unit again after [`stop`], if this server is in a mesh.
pub fn resume(shared: &Shared) -> Result<(), Failed> {
    match MeshFile::mesh_in(&shared.data_dir) {
        Ok(Some(_)) => restart(shared).map(drop),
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
pub fn is_installed(shared: &Shared) -> bool {
    shared.data_dir == Path::new(DATA_DIR) && systemctl(&["cat", UNIT]).is_ok()
}

/// Whether the unit runs a daemon that is meant to answer on `socket`.
pub fn is_running_for(socket: &Path) -> bool {
    socket == Path::new(DATA_DIR).join(SOCKET) && systemctl(&["is-active", UNIT]).is_ok()
}

/// Runs `systemctl`, and returns its error.
pub fn systemctl(arguments: &[&str]) -> Result<(), String> {
    let ended = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output();
    match ended {
        Ok(ended) if ended.status.success() => Ok(()),
        Ok(ended) => Err(String::from_utf8_lossy(&ended.stderr).trim().to_owned()),
        Err(error) => Err(format!("systemctl: {error}")),
    }
}
