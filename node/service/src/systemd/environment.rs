//! Lines of a unit file that give the server's settings and secrets to a service.
//!
//! systemd reads the values itself before each start, so that services start without baton, and so that no value stands
//! in a unit file. It drops a line with `export`, so `sed` first copies such a file into memory without that word.

use std::path::{Path, PathBuf};

use super::plain_copy;
use crate::variables::{SED_FOR_ENGINES, SED_FOR_SYSTEMD};
use baton_api::systemctl::quoted;
use baton_host::config::{Environment, UnitConfig};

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

/// Script that writes the output of `sed` with its arguments to the file `$0`. After a failure, no earlier output is left.
const MEND: &str = "umask 077; /bin/mkdir -p \"${0%/*}\" && /bin/sed \"$@\" >\"$0.new\" && exec /bin/mv -f \"$0.new\" \"$0\"; \
    /bin/rm -f \"$0\" \"$0.new\"; exit 1";

/// Endings of these copies of `env_file`, and of the output of `env_command`.
pub(crate) const FILE_COPY: &str = "file.plain";
pub(crate) const OUTPUT_COPY: &str = "env.plain";

/// Fate of lines that begin with `export` or a byte order mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exports {
    /// systemd gets the files as they are.
    Dropped,
    /// A program of root removes these prefixes.
    Read,
}

impl Exports {
    /// Returns what the text of a unit file does.
    pub(crate) fn in_unit(text: &str) -> Self {
        if [FILE_COPY, OUTPUT_COPY].iter().any(|it| text.contains(it)) {
            Self::Read
        } else {
            Self::Dropped
        }
    }
}

/// Returns the lines for the section `[Service]` of a unit file.
pub(crate) fn lines(unit: &UnitConfig, exports: Exports) -> String {
    let Environment { of_group, file, command, credentials } = &unit.environment;
    let mut text =
        of_group.iter().map(|it| format!("EnvironmentFile={}\n", it.display())).collect::<String>();
    if let Some(file) = file {
        let copied =
            plain_copy::lines(file, unit.is_adopted()).filter(|_| exports == Exports::Read);
        text += &copied.unwrap_or_else(|| format!("EnvironmentFile={}\n", file.display()));
    }
    if !command.is_empty() {
        text += &printing(unit);
        text += &match exports {
            Exports::Read => {
                let copy = copy(unit, OUTPUT_COPY);
                format!(
                    "{}EnvironmentFile=-{}\n",
                    mending(&printed(unit), &copy, SED_FOR_SYSTEMD),
                    copy.display()
                )
            }
            Exports::Dropped => format!("EnvironmentFile=-{}\n", printed(unit).display()),
        };
    }
    for (name, path) in credentials {
        text.push_str(&format!("LoadCredential={name}:{}\n", path.display()));
    }
    text
}

/// Returns the lines that write the files for a container engine, and these files.
pub(super) fn for_engine(unit: &UnitConfig) -> (String, Vec<PathBuf>) {
    let Environment { file, command, .. } = &unit.environment;
    let sources =
        [(file.clone(), FILE_COPY), ((!command.is_empty()).then(|| printed(unit)), OUTPUT_COPY)];
    let (mut lines, mut copies) = (printing(unit), Vec::new());
    for (source, copy) in
        sources.into_iter().filter_map(|(source, ending)| Some((source?, copy(unit, ending))))
    {
        lines += &mending(&source, &copy, SED_FOR_ENGINES);
        copies.push(copy);
    }
    (lines, copies)
}

fn mending(source: &Path, copy: &Path, sed: [&str; 2]) -> String {
    format!(
        "ExecStartPre=+{}\nExecStopPost=+-/bin/rm -f {}\n",
        mending_command(source, copy, sed),
        copy.display()
    )
}

/// Returns the command that copies a file with these arguments of `sed`.
pub(super) fn mending_command(source: &Path, copy: &Path, sed: [&str; 2]) -> String {
    let (source, copy) = (source.to_string_lossy(), copy.to_string_lossy());
    format!(
        ":/usr/bin/env -i /bin/sh -c {}",
        [MEND, &copy, sed[0], sed[1], &source].map(quoted).join(" ")
    )
}

fn copy(unit: &UnitConfig, ending: &str) -> PathBuf {
    printed(unit).with_extension(ending)
}

/// Returns the lines that run the command which prints settings, if there is one.
fn printing(unit: &UnitConfig) -> String {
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
        false => {
            format!("ExecStartPost=+-/bin/rm -f {0} {0}.last {0}.plain\n", printed(unit).display())
        }
    }
}

/// Returns the file in which the daemon hands the variables of a build to the command that runs it.
pub fn of_builds(group: &str) -> PathBuf {
    Path::new(PRINTED).join(format!("baton-build@{group}.env"))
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

/// Returns the file with what the command has printed for the last start of a unit.
pub(crate) fn last_output(unit: &UnitConfig) -> PathBuf {
    copy(unit, "env.last")
}

fn printed(unit: &UnitConfig) -> PathBuf {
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
        assert_eq!(lines(&unit, Exports::Read), "");
        unit.environment = Environment {
            of_group: None,
            file: Some("/etc/shop.env".into()),
            command: vec!["vault".to_owned(), "50% \"a\" $b".to_owned()],
            credentials: [("tls.key".to_owned(), "/etc/tls.key".into())].into(),
        };
        let lines = lines(&unit, Exports::Read);
        let command = r#""/run/baton-env/shop.env" "vault" "50%% \"a\" $b""#;
        assert!(lines.contains(command), "{lines}");
        assert!(lines.starts_with("EnvironmentFile=/etc/shop.env\n"), "{lines}");
        assert!(lines.ends_with("\nLoadCredential=tls.key:/etc/tls.key\n"), "{lines}");
    }
}
