//! Rebuilds the Debian package of the baton that is installed here, whatever its version. dpkg does
//! not keep package files, so the package is built from the installed files, as `dpkg-repack` does.

use baton_files::access::{self, FileAccess};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use super::NAME;
use super::tools::run_for_stdout;

/// Control fields that `dpkg` adds when it installs a package.
const ADDED_FIELDS: [&str; 3] = ["Status", "Conffiles", "Config-Version"];

/// Member of the control archive that dpkg generates if it is missing.
const CHECKSUMS: &str = "md5sums";

/// Writes the installed package to a file.
pub fn repack(to: &Path) -> Result<(), String> {
    let directory = access::temporary_directory(std::env::temp_dir(), "baton-")
        .map_err(|error| error.to_string())?;
    let root = directory.path().join("root");
    let files = run_for_stdout(Command::new("dpkg-query").args(["--listfiles", NAME]))?;
    copy_files(Path::new("/"), &files, &root).map_err(|error| error.to_string())?;
    copy_control(&root.join("DEBIAN"))?;
    // Compress lightly, because the upgrade waits for this.
    let mut command = Command::new("dpkg-deb");
    command.args(["--root-owner-group", "-Zgzip", "-z1", "--build"]).arg(&root);
    run_for_stdout(command.arg(to)).map(drop)
}

/// Copies the files in `list` from one root directory to another. Skips files that this server is
/// configured not to install, such as manual pages.
fn copy_files(from: &Path, list: &str, to: &Path) -> io::Result<()> {
    FileAccess::Public.ensure_directory(to)?;
    for path in list.lines() {
        let relative_path = path.trim_start_matches('/');
        let (source, copy) = (from.join(relative_path), to.join(relative_path));
        // Older packages list the configuration, which belongs to this server and may hold secrets.
        if path.starts_with("/etc/baton") {
            continue;
        }
        let Ok(metadata) = fs::metadata(&source) else { continue };
        if metadata.is_dir() {
            FileAccess::Public.ensure_directory(&copy)?;
            fs::set_permissions(&copy, metadata.permissions())?;
        } else {
            fs::copy(&source, &copy)?;
        }
    }
    Ok(())
}

fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    FileAccess::Public.write(path, content)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Writes the package's control file and its maintainer scripts.
fn copy_control(to: &Path) -> Result<(), String> {
    let error_text = |error: io::Error| error.to_string();
    FileAccess::Public.create_new_directory(to).map_err(error_text)?;
    let status = run_for_stdout(Command::new("dpkg-query").args(["--status", NAME]))?;
    write(&to.join("control"), control_file(&status).as_bytes(), 0o644).map_err(error_text)?;
    let members = run_for_stdout(Command::new("dpkg-query").args(["--control-list", NAME]))?;
    for member in members.lines().filter(|member| *member != CHECKSUMS) {
        let text =
            run_for_stdout(Command::new("dpkg-query").args(["--control-show", NAME, member]))?;
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        write(&to.join(member), text.as_bytes(), mode).map_err(error_text)?;
    }
    Ok(())
}

/// Returns a control file from the output of `dpkg-query --status`. Lines that continue a field
/// start with a space.
fn control_file(status: &str) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_file_omits_the_fields_that_dpkg_added() {
        let status = "Package: baton\nStatus: install ok installed\nVersion: 0.1.0-1\nConffiles:\n \
                      /etc/baton/node.toml 0123\nDescription: mesh\n Long.\n";
        let expected = "Package: baton\nVersion: 0.1.0-1\nDescription: mesh\n Long.\n";
        assert_eq!(control_file(status), expected);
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
