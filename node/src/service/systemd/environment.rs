//! Lines of a unit file that give the server's settings and secrets to a service.
//!
//! systemd reads the values itself before each start, so that services start without baton, and so that no value stands
//! in a unit file.

use std::path::{Path, PathBuf};

use crate::config::{Environment, UnitConfig};
use crate::host::systemctl::quoted;

/// Directory for the output of the commands that print settings. It is in memory, and only root can open it.
pub(crate) const PRINTED: &str = "/run/baton-env";

/// Script that writes the output of the command in its arguments to the file `$0`. It runs as root, so the variables of the
/// release must not reach the command.
const SCRIPT: &str = "umask 077; /bin/mkdir -p \"${0%/*}\" && /usr/bin/env -i HOME=/root \
    PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \"$@\" >\"$0\"";

/// End of that script. It keeps the output for the last two starts, because the daemon must hide these values in the last lines
/// of a process that has ended, and systemd may have started the next one by then.
const KEEP: &str =
    " || exit; /bin/mv -f \"$0.last\" \"$0.earlier\" 2>/dev/null; exec /bin/cp \"$0\" \"$0.last\"";

/// Beginning of the names of the units that run a person's command. No report quotes them.
pub const RUN_PREFIX: &str = "baton-run-";

/// Returns the lines for the section `[Service]` of a unit file.
pub(super) fn lines(unit: &UnitConfig) -> String {
    let Environment { file, command, credentials } = &unit.environment;
    let mut text = String::new();
    if let Some(file) = file {
        text.push_str(&format!("EnvironmentFile={}\n", file.display()));
    }
    if !command.is_empty() {
        text.push_str(&format!("{}EnvironmentFile=-{}\n", printing(unit), printed(unit).display()));
    }
    for (name, path) in credentials {
        text.push_str(&format!("LoadCredential={name}:{}\n", path.display()));
    }
    text
}

/// Returns the lines that run the command which prints settings, if there is one.
pub(super) fn printing(unit: &UnitConfig) -> String {
    let (command, printed) = (&unit.environment.command, printed(unit).display().to_string());
    if command.is_empty() {
        return String::new();
    }
    let script = [SCRIPT, if unit.name.starts_with(RUN_PREFIX) { "" } else { KEEP }].concat();
    let words = ["-c", &script, &printed].into_iter().chain(command.iter().map(String::as_str));
    let words: Vec<_> = words.map(quoted).collect();
    // `+` runs as root and `:` leaves `$` to the shell. Commands that reload or stop the service need the file, too.
    format!("ExecStartPre=+:/bin/sh {}\nExecStopPost=+-/bin/rm -f {printed}\n", words.join(" "))
}

/// Returns the line that deletes what a command has printed as soon as the unit has started. For units whose only process
/// has read the file by then.
pub fn deletion(unit: &UnitConfig) -> String {
    match unit.environment.command.is_empty() {
        true => String::new(),
        false => format!("ExecStartPost=+-/bin/rm -f {0} {0}.last\n", printed(unit).display()),
    }
}

/// Whether a file holds what a command has printed for the present start of a service.
pub fn is_printed(path: &Path) -> bool {
    path.starts_with(PRINTED)
}

/// Deletes the output that was kept for a unit, once no report can quote that unit any more.
pub fn forget(unit: &str) {
    for ending in ["env.last", "env.earlier"] {
        // Most units have no such file.
        let _ = std::fs::remove_file(file_of(unit).with_extension(ending));
    }
}

pub(super) fn printed(unit: &UnitConfig) -> PathBuf {
    file_of(&unit.name)
}

fn file_of(unit: &str) -> PathBuf {
    Path::new(PRINTED).join(unit.replace(".service", ".env"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_runs_before_each_start_and_its_words_stay_whole() {
        let mut unit = UnitConfig::adopted("shop.service", "/srv/shop", &[]).unwrap();
        assert_eq!(lines(&unit), "");
        unit.environment = Environment {
            file: Some("/etc/shop.env".into()),
            command: vec!["vault".to_owned(), "50% \"a\" $b".to_owned()],
            credentials: [("tls.key".to_owned(), "/etc/tls.key".into())].into(),
        };
        let lines = lines(&unit);
        let command = r#""/run/baton-env/shop.env" "vault" "50%% \"a\" $b""#;
        assert!(lines.contains(command), "{lines}");
        assert!(lines.starts_with("EnvironmentFile=/etc/shop.env\n"), "{lines}");
        assert!(lines.ends_with("\nLoadCredential=tls.key:/etc/tls.key\n"), "{lines}");
    }
}
