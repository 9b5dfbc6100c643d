//! Controls the daemon's systemd unit, if one is installed.

use std::path::Path;
use std::process::{Command, Stdio};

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
