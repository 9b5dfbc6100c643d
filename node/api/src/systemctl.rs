//! Commands for systemd, and words in the files of its units.

use std::path::Path;
use std::process::{Command, Stdio};

use baton_files::paths::{DATA_DIR, SOCKET};

/// Returns a text as one word of a command in a unit file (systemd.service(5), "Command lines").
pub fn quoted(word: &str) -> String {
    let mut quoted = String::from("\"");
    for sign in word.chars() {
        match sign {
            '"' | '\\' => quoted.extend(['\\', sign]),
            '%' => quoted.push_str("%%"),
            sign if sign.is_ascii_control() => {
                quoted.push_str(&format!("\\x{:02x}", u32::from(sign)))
            }
            sign => quoted.push(sign),
        }
    }
    quoted + "\""
}

/// The unit that baton's package installs.
pub const DAEMON_UNIT: &str = "baton.service";

/// Whether the unit runs a daemon that is meant to answer on `socket`.
pub fn runs_daemon_for(socket: &Path) -> bool {
    socket == Path::new(DATA_DIR).join(SOCKET) && systemctl(&["is-active", DAEMON_UNIT]).is_ok()
}

/// Runs `systemctl`, and returns its error.
pub fn systemctl(arguments: &[&str]) -> Result<(), String> {
    systemctl_output(arguments).map(drop)
}

/// Runs `systemctl`, and returns what it prints, or its error.
pub fn systemctl_output(arguments: &[&str]) -> Result<String, String> {
    let ended = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output();
    match ended {
        Ok(ended) if ended.status.success() => {
            Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
        }
        Ok(ended) => Err(String::from_utf8_lossy(&ended.stderr).trim().to_owned()),
        Err(error) => Err(format!("systemctl: {error}")),
    }
}

/// Returns a word of a command for `systemd-run`. systemd replaces variables in it, and `$$` by `$`.
pub fn escaped(word: &str) -> String {
    word.replace('$', "$$")
}
