//! Debian package for the other servers: a given file, or the package that is installed here. dpkg keeps no package
//! files, so an installed package is built again from its files, as `dpkg-repack` does.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use baton_node::exit::Failed;
use tempfile::TempDir;
use tokio::sync::OnceCell;

use crate::ssh::Ended;

const NAME: &str = "baton";

/// Fields that `dpkg` adds to the description of an installed package.
const ADDED_FIELDS: [&str; 3] = ["Status", "Conffiles", "Config-Version"];

/// Member of a package's control archive that dpkg makes itself if it is missing.
const CHECKSUMS: &str = "md5sums";

/// Installs the package from standard input, with the packages that it needs. A configuration file that exists
/// already is kept. Other package managers, which often run on new servers, get a minute to finish. The
/// script's arguments are further options of apt.
pub const INSTALL: &str = r#"set -e
file=$(mktemp --suffix=.deb)
trap 'rm -f "$file"' EXIT
cat >"$file"
chmod 644 "$file"
export DEBIAN_FRONTEND=noninteractive
apt-get install --quiet --yes "$@" -o DPkg::Lock::Timeout=60 -o Dpkg::Options::=--force-confold "$file" </dev/null >&2"#;

/// Last lines of apt's output that explain a failure.
const LINES_SHOWN: usize = 8;

/// Checks the result of [`INSTALL`].
pub fn check_installed(ended: &Ended) -> Result<(), String> {
    let lines: Vec<_> = ended.stderr.trim().lines().collect();
    let why = lines.get(lines.len().saturating_sub(LINES_SHOWN)..).unwrap_or_default().join("\n");
    ended.succeeded.then_some(()).ok_or_else(|| format!("baton cannot be installed:\n{why}"))
}

/// Package to install on other servers.
pub struct Package {
    /// Version of the package.
    pub version: String,
    given: Option<PathBuf>,
    /// Directory with the package that was built, once a server has needed it.
    built: OnceCell<TempDir>,
}

impl Package {
    /// Finds the package, and reads its version.
    pub fn find(given: Option<PathBuf>) -> Result<Self, Failed> {
        let version = match &given {
            Some(file) => {
                let mut command = Command::new("dpkg-deb");
                text_of(command.arg("--field").arg(file).arg("Version")).map_err(Failed::refused)?
            }
            None => {
                let format = "--showformat=${db:Status-Status} ${Version}";
                let status = text_of(Command::new("dpkg-query").args(["--show", format, NAME]));
                let status = status.unwrap_or_default();
                let version = status.strip_prefix("installed ").ok_or_else(|| {
                    Failed::refused(
                        "the other servers need baton's Debian package, and it is not installed here: name its \
                         file with --package FILE",
                    )
                })?;
                version.to_owned()
            }
        };
        Ok(Self { version: version.trim().to_owned(), given, built: OnceCell::new() })
    }

    /// Opens the package's file.
    pub async fn open(&self) -> Result<File, Failed> {
        let failed = |why| Failed::error(format!("the package cannot be built: {why}"));
        let built = || async { tokio::task::block_in_place(build).map_err(failed) };
        let path = match &self.given {
            Some(path) => path.clone(),
            None => file_in(self.built.get_or_try_init(built).await?),
        };
        File::open(&path).map_err(|error| Failed::error(format!("{}: {error}", path.display())))
    }
}

fn file_in(directory: &TempDir) -> PathBuf {
    directory.path().join("baton.deb")
}

/// Builds the installed package again.
fn build() -> Result<TempDir, String> {
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let root = directory.path().join("root");
    let files = text_of(Command::new("dpkg-query").args(["--listfiles", NAME]))?;
    copy_files(Path::new("/"), &files, &root).map_err(|error| error.to_string())?;
    copy_control(&root.join("DEBIAN"))?;
    // Little compression, because the file is sent once to each server.
    let mut command = Command::new("dpkg-deb");
    command.args(["--root-owner-group", "-Zgzip", "-z1", "--build"]).arg(&root);
    text_of(command.arg(file_in(&directory)))?;
    Ok(directory)
}

/// Copies the files in `list` from one root directory to another. Skips files that this server was told not to
/// install, such as manual pages.
fn copy_files(from: &Path, list: &str, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for path in list.lines() {
        let inside = path.trim_start_matches('/');
        let (source, copy) = (from.join(inside), to.join(inside));
        // Earlier packages had the configuration, which now belongs to this server and may hold secrets.
        if path.starts_with("/etc/baton") {
            continue;
        }
        let Ok(found) = fs::metadata(&source) else { continue };
        if found.is_dir() {
            fs::create_dir_all(&copy)?;
            fs::set_permissions(&copy, found.permissions())?;
        } else {
            fs::copy(&source, &copy)?;
        }
    }
    Ok(())
}

fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    fs::write(path, content)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Writes the package's description and its maintainer scripts.
fn copy_control(to: &Path) -> Result<(), String> {
    let failed = |error: io::Error| error.to_string();
    fs::create_dir(to).map_err(failed)?;
    fs::set_permissions(to, Permissions::from_mode(0o755)).map_err(failed)?;
    let status = text_of(Command::new("dpkg-query").args(["--status", NAME]))?;
    write(&to.join("control"), description(&status).as_bytes(), 0o644).map_err(failed)?;
    let members = text_of(Command::new("dpkg-query").args(["--control-list", NAME]))?;
    for member in members.lines().filter(|member| *member != CHECKSUMS) {
        let text = text_of(Command::new("dpkg-query").args(["--control-show", NAME, member]))?;
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        write(&to.join(member), text.as_bytes(), mode).map_err(failed)?;
    }
    Ok(())
}

/// Returns the description of a package from that of an installed one. Lines that continue a field start with a
/// space.
fn description(status: &str) -> String {
    let mut keep = true;
    let mut lines = String::new();
    for line in status.lines() {
        if !line.starts_with(' ') {
            keep = !ADDED_FIELDS.contains(&line.split(':').next().unwrap_or_default());
        }
        if keep {
            lines.push_str(line);
            lines.push('\n');
        }
    }
    lines
}

/// Runs a command, and returns its output.
fn text_of(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|error| format!("{program}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_of_an_installed_package_loses_what_dpkg_added() {
        let status = "Package: baton\nStatus: install ok installed\nVersion: 0.1.0-1\nConffiles:\n \
                      /etc/baton/node.toml 0123\nDescription: mesh\n Long.\n";
        let expected = "Package: baton\nVersion: 0.1.0-1\nDescription: mesh\n Long.\n";
        assert_eq!(description(status), expected);
    }

    #[test]
    fn settings_of_this_server_and_missing_files_are_not_copied() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        for path in ["etc/baton", "usr/bin"] {
            fs::create_dir_all(from.join(path)).unwrap();
        }
        write(&from.join("etc/baton/node.toml"), b"name = \"web1\"", 0o600).unwrap();
        write(&from.join("usr/bin/baton"), b"program", 0o755).unwrap();
        let list = "/.\n/etc\n/etc/baton\n/etc/baton/node.toml\n/usr\n/usr/bin\n/usr/bin/baton\n/usr/share/man\n";
        copy_files(&from, list, &to).unwrap();
        assert!(!to.join("etc/baton").exists());
        let program = fs::metadata(to.join("usr/bin/baton")).unwrap();
        assert_eq!((program.len(), program.permissions().mode() & 0o777), (7, 0o755));
        assert!(!to.join("usr/share").exists());
    }
}
