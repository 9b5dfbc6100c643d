//! Generates the unit lines that pass the server's settings and secrets to a service.
//!
//! systemd reads the values itself before each start, so that services can start without baton, and
//! no value appears in a unit file. systemd drops lines that begin with `export`, so `sed` first
//! copies such a file into memory without that keyword.

use std::path::{Path, PathBuf};

use super::env_file_copy;
use crate::env_files::{SED_FOR_ENGINES, SED_FOR_SYSTEMD};
use baton_api::systemctl::quote_argument;
use baton_host::config::{UnitConfig, UnitEnvironment};

/// Directory for the output of `env_command`. It is in memory, and only root can open it.
pub(crate) const ENV_OUTPUT_DIR: &str = "/run/baton-env";

/// Script that writes the output of the command in its arguments to the file `$0`. It runs as root,
/// so the variables of the release must not reach the command.
const CAPTURE_SCRIPT: &str = "umask 077; /bin/mkdir -p \"${0%/*}\" && /usr/bin/env -i HOME=/root \
    PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \"$@\" >\"$0\"";

/// Suffix of [`CAPTURE_SCRIPT`] that keeps the output of the last two starts. The daemon must
/// redact these values from the last lines of a process that has exited, and systemd may have
/// started the next one by then.
const KEEP_OUTPUT_SCRIPT: &str =
    " || exit; /bin/mv -f \"$0.last\" \"$0.earlier\" 2>/dev/null; exec /bin/cp \"$0\" \"$0.last\"";

/// Name prefix of the units that run an admin's command. No report quotes their output.
pub const RUN_PREFIX: &str = "baton-run-";

/// Script that writes the output of `sed` with its arguments to the file `$0`. After a failure, no
/// earlier output is left.
const SED_COPY_SCRIPT: &str = "umask 077; /bin/mkdir -p \"${0%/*}\" && /bin/sed \"$@\" >\"$0.new\" && exec /bin/mv -f \"$0.new\" \"$0\"; \
    /bin/rm -f \"$0\" \"$0.new\"; exit 1";

/// Extensions of the cleaned copies of `env_file`, and of the output of `env_command`.
pub(crate) const FILE_COPY_EXTENSION: &str = "file.plain";
pub(crate) const OUTPUT_COPY_EXTENSION: &str = "env.plain";

/// What happens to lines that begin with `export` or a byte order mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportHandling {
    /// systemd gets the files unchanged, and drops those lines.
    Dropped,
    /// A helper that runs as root strips the prefixes.
    Stripped,
}

impl ExportHandling {
    pub(crate) fn from_unit_text(text: &str) -> Self {
        if [FILE_COPY_EXTENSION, OUTPUT_COPY_EXTENSION].iter().any(|it| text.contains(it)) {
            Self::Stripped
        } else {
            Self::Dropped
        }
    }
}

/// Returns the lines for the section `[Service]` of a unit file.
pub(crate) fn lines(unit: &UnitConfig, exports: ExportHandling) -> String {
    let UnitEnvironment { group_file, file, command, credentials } = &unit.environment;
    let mut text = group_file
        .iter()
        .map(|file| format!("EnvironmentFile={}\n", file.display()))
        .collect::<String>();
    if let Some(file) = file {
        let copy_lines = env_file_copy::lines(file, unit.is_adopted())
            .filter(|_| exports == ExportHandling::Stripped);
        text += &copy_lines.unwrap_or_else(|| format!("EnvironmentFile={}\n", file.display()));
    }
    if !command.is_empty() {
        text += &env_command_lines(unit);
        text += &match exports {
            ExportHandling::Stripped => {
                let copy = copy_path(unit, OUTPUT_COPY_EXTENSION);
                format!(
                    "{}EnvironmentFile=-{}\n",
                    sed_copy_lines(&output_path(unit), &copy, SED_FOR_SYSTEMD),
                    copy.display()
                )
            }
            ExportHandling::Dropped => {
                format!("EnvironmentFile=-{}\n", output_path(unit).display())
            }
        };
    }
    for (name, path) in credentials {
        text.push_str(&format!("LoadCredential={name}:{}\n", path.display()));
    }
    text
}

/// Returns the unit lines that write the env files for a container engine, and the paths of those
/// files.
pub(super) fn for_engine(unit: &UnitConfig) -> (String, Vec<PathBuf>) {
    let UnitEnvironment { file, command, .. } = &unit.environment;
    let sources = [
        (file.clone(), FILE_COPY_EXTENSION),
        ((!command.is_empty()).then(|| output_path(unit)), OUTPUT_COPY_EXTENSION),
    ];
    let (mut lines, mut copies) = (env_command_lines(unit), Vec::new());
    for (source, copy) in sources
        .into_iter()
        .filter_map(|(source, extension)| Some((source?, copy_path(unit, extension))))
    {
        lines += &sed_copy_lines(&source, &copy, SED_FOR_ENGINES);
        copies.push(copy);
    }
    (lines, copies)
}

fn sed_copy_lines(source: &Path, copy: &Path, sed: [&str; 2]) -> String {
    format!(
        "ExecStartPre=+{}\nExecStopPost=+-/bin/rm -f {}\n",
        sed_copy_command(source, copy, sed),
        copy.display()
    )
}

/// Returns the command that copies a file through `sed` with these arguments.
pub(super) fn sed_copy_command(source: &Path, copy: &Path, sed: [&str; 2]) -> String {
    let (source, copy) = (source.to_string_lossy(), copy.to_string_lossy());
    format!(
        ":/usr/bin/env -i /bin/sh -c {}",
        [SED_COPY_SCRIPT, &copy, sed[0], sed[1], &source].map(quote_argument).join(" ")
    )
}

fn copy_path(unit: &UnitConfig, extension: &str) -> PathBuf {
    output_path(unit).with_extension(extension)
}

/// Returns the lines that run `env_command`, if there is one.
fn env_command_lines(unit: &UnitConfig) -> String {
    let (command, output_file) =
        (&unit.environment.command, output_path(unit).display().to_string());
    if command.is_empty() {
        return String::new();
    }
    let script =
        [CAPTURE_SCRIPT, if unit.name.starts_with(RUN_PREFIX) { "" } else { KEEP_OUTPUT_SCRIPT }]
            .concat();
    let args = ["-c", &script, &output_file].into_iter().chain(command.iter().map(String::as_str));
    let args: Vec<_> = args.map(quote_argument).collect();
    // `+` runs as root and `:` leaves `$` to the shell. Commands that reload or stop the service
    // need the file, too.
    format!("ExecStartPre=+:/bin/sh {}\nExecStopPost=+-/bin/rm -f {output_file}\n", args.join(" "))
}

/// Returns the line that deletes the output of `env_command` as soon as the unit has started. Use
/// it for units whose only process has read the file by then.
pub fn cleanup_line(unit: &UnitConfig) -> String {
    match unit.environment.command.is_empty() {
        true => String::new(),
        false => {
            format!(
                "ExecStartPost=+-/bin/rm -f {0} {0}.last {0}.plain\n",
                output_path(unit).display()
            )
        }
    }
}

/// Returns the file through which the daemon passes the variables of a build to the command that
/// runs it.
pub fn build_env_file(group: &str) -> PathBuf {
    Path::new(ENV_OUTPUT_DIR).join(format!("baton-build@{group}.env"))
}

/// Returns whether `path` holds the output of `env_command` for the current start of a service.
pub fn is_env_output(path: &Path) -> bool {
    path.starts_with(ENV_OUTPUT_DIR)
}

/// Call this once no report can quote the unit any more.
pub fn remove_kept_output(unit: &str) {
    for extension in ["env.last", "env.earlier"] {
        // Most units have no such file.
        let _ = std::fs::remove_file(output_path_by_name(unit).with_extension(extension));
    }
}

/// Returns the file with the output of `env_command` at the unit's last start.
pub(crate) fn last_output_path(unit: &UnitConfig) -> PathBuf {
    copy_path(unit, "env.last")
}

fn output_path(unit: &UnitConfig) -> PathBuf {
    output_path_by_name(&unit.name)
}

fn output_path_by_name(unit: &str) -> PathBuf {
    Path::new(ENV_OUTPUT_DIR).join(unit.replace(".service", ".env"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_command_runs_before_each_start_with_intact_arguments() {
        let mut unit = UnitConfig::adopted("shop.service", "/srv/shop", &[]).unwrap();
        assert_eq!(lines(&unit, ExportHandling::Stripped), "");
        unit.environment = UnitEnvironment {
            group_file: None,
            file: Some("/etc/shop.env".into()),
            command: vec!["vault".to_owned(), "50% \"a\" $b".to_owned()],
            credentials: [("tls.key".to_owned(), "/etc/tls.key".into())].into(),
        };
        let lines = lines(&unit, ExportHandling::Stripped);
        let command = r#""/run/baton-env/shop.env" "vault" "50%% \"a\" $b""#;
        assert!(lines.contains(command), "{lines}");
        assert!(lines.starts_with("EnvironmentFile=/etc/shop.env\n"), "{lines}");
        assert!(lines.ends_with("\nLoadCredential=tls.key:/etc/tls.key\n"), "{lines}");
    }
}
