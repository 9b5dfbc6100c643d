//! Runs `systemctl`, and quotes arguments for systemd unit files.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use baton_files::paths::{DATA_DIR, SOCKET_NAME};

/// Quotes one argument of a command in a unit file (systemd.service(5), "Command lines").
pub fn quote_argument(argument: &str) -> String {
    let mut quoted = String::from("\"");
    for character in argument.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '%' => quoted.push_str("%%"),
            character if character.is_ascii_control() => {
                quoted.push_str(&format!("\\x{:02x}", u32::from(character)))
            }
            character => quoted.push(character),
        }
    }
    quoted + "\""
}

/// The unit that baton's package installs.
pub const DAEMON_UNIT: &str = "baton.service";

/// Returns whether [`DAEMON_UNIT`] is active and `socket` is the default socket, on which its
/// daemon listens.
pub fn runs_daemon_for(socket: &Path) -> bool {
    socket == Path::new(DATA_DIR).join(SOCKET_NAME)
        && systemctl(&["is-active", DAEMON_UNIT]).is_ok()
}

/// Runs `systemctl`. On failure, the error holds its standard error.
pub fn systemctl(arguments: &[&str]) -> Result<(), String> {
    systemctl_output(arguments).map(drop)
}

/// Whether an installed unit would not start at the next boot. Provisioning and the check for drift
/// both ask this.
pub fn is_disabled(unit: &str) -> bool {
    // The usual link saves a process in each self-check.
    let link = format!("/etc/systemd/system/multi-user.target.wants/{unit}.service");
    let ask_systemd =
        || Command::new("systemctl").args(["is-enabled", "--", unit]).stdin(Stdio::null()).output();
    !Path::new(&link).is_symlink()
        && ask_systemd().is_ok_and(|it| it.stdout.trim_ascii() == b"disabled")
}

/// Like [`systemctl`], but returns the standard output.
pub fn systemctl_output(arguments: &[&str]) -> Result<String, String> {
    // Ctrl-C reaches the terminal's whole process group. It would fail this step although systemd
    // carries it out, and although the caller has caught the signal in order to finish its work.
    let output =
        Command::new("systemctl").args(arguments).stdin(Stdio::null()).process_group(0).output();
    match output {
        Ok(output) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("systemctl: {error}")),
    }
}

/// Escapes an argument for `systemd-run`. systemd expands variables in arguments, and reads `$$` as
/// `$`.
pub fn escape_dollars(argument: &str) -> String {
    argument.replace('$', "$$")
}
