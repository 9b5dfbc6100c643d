//! Files that a process sees at a directory.

use std::io;
use std::path::{Path, PathBuf};

/// Returns the directory that is mounted at `directory` for a process; `None` if it sees the server's own. The path is
/// one on the mounted file system.
///
/// # Errors
/// The process has ended, for example.
pub fn mounted_at(process: u32, directory: &Path) -> io::Result<Option<PathBuf>> {
    let mounts = std::fs::read_to_string(format!("/proc/{process}/mountinfo"))?;
    // systemd mounts at the place to which a link leads, such as Capistrano's `current`.
    Ok(source_of(&mounts, directory)
        .or_else(|| source_of(&mounts, &directory.canonicalize().ok()?)))
}

/// Whether systemd is still preparing a process for a unit. Until the process runs the unit's program, it may see other
/// files than that will.
pub fn is_being_prepared(process: u32) -> bool {
    let program = std::fs::read_link(format!("/proc/{process}/exe"));
    let name = program.as_deref().ok().and_then(Path::file_name);
    // In the middle of an exec, a process has its new program, but no arguments yet.
    let lacks_arguments =
        || std::fs::read(format!("/proc/{process}/cmdline")).is_ok_and(|words| words.is_empty());
    name.is_some_and(|name| name == "systemd" || name == "systemd-executor" || lacks_arguments())
}

/// Finds a mount in a `mountinfo` file (proc(5)). Of several at the same place, the last one is visible.
fn source_of(mounts: &str, directory: &Path) -> Option<PathBuf> {
    mounts.lines().rev().find_map(|line| {
        let mut fields = line.split(' ').skip(3);
        let (source, place) = (fields.next()?, fields.next()?);
        (Path::new(&unescaped(place)) == directory).then(|| unescaped(source).into())
    })
}

/// Replaces the octal codes that stand for spaces, tabs, line ends and backslashes.
fn unescaped(field: &str) -> String {
    let codes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    codes.iter().fold(field.to_owned(), |text, (code, sign)| text.replace(code, sign))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_visible_mount_is_found() {
        let mounts = "\
            22 1 0:21 / / rw - overlay overlay rw\n\
            90 22 0:21 /var/lib/baton/releases/shop/ab/tree /srv/my\\040shop ro - overlay overlay rw\n\
            91 90 0:21 /srv/my\\040shop/uploads /srv/my\\040shop/uploads rw - overlay overlay rw\n";
        let source = |place: &str| source_of(mounts, Path::new(place));
        assert_eq!(source("/srv/my shop"), Some("/var/lib/baton/releases/shop/ab/tree".into()));
        assert_eq!(source("/srv"), None);
    }
}
