//! Commands for systemd, and words in the files of its units.

use std::path::Path;
use std::process::{Command, Stdio};

use baton_files::paths::{DATA_DIR, SOCKET_NAME};

/// Returns a text as one word of a command in a unit file (systemd.service(5), "Command lines").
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

/// Whether the unit runs a daemon that is meant to answer on `socket`.
pub fn runs_daemon_for(socket: &Path) -> bool {
    socket == Path::new(DATA_DIR).join(SOCKET_NAME)
        && systemctl(&["is-active", DAEMON_UNIT]).is_ok()
}

/// Runs `systemctl`, and returns its error.
pub fn systemctl(arguments: &[&str]) -> Result<(), String> {
    systemctl_output(arguments).map(drop)
}

/// Runs `systemctl`, and returns what it prints, or its error.
pub fn systemctl_output(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output();
    match output {
        Ok(output) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("systemctl: {error}")),
    }
}

/// Returns a word of a command for `systemd-run`. systemd replaces variables in it, and `$$` by `$`.
pub fn escape_dollars(argument: &str) -> String {
    argument.replace('$', "$$")
}
