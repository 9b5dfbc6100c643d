//! Finds executables, and defines the minimal environment in which a release's commands run.

use std::path::{Path, PathBuf};

const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Resolves the executable of a command. A relative path refers to a file of the release. A bare
/// name that is not in the release is left to the `PATH` lookup.
pub fn resolve(tree: &Path, program: &str) -> PathBuf {
    let in_release = tree.join(program);
    if program.contains('/') || in_release.is_file() { in_release } else { program.into() }
}

/// Returns the environment for a release's commands. They do not inherit the daemon's environment.
pub fn environment() -> [(String, String); 2] {
    [("PATH", SEARCH_PATH), ("LANG", "C.UTF-8")].map(|(name, value)| (name.into(), value.into()))
}

/// Searches `PATH` for an executable, and also the directories that distributions add only to
/// root's `PATH`.
pub fn find(name: &str) -> Option<PathBuf> {
    baton_files::search_path::find_all(name, &[], &["/usr/sbin", "/usr/local/sbin", "/snap/bin"])
        .next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_files_take_precedence_over_the_search_path() {
        let tree = tempfile::tempdir().unwrap();
        std::fs::write(tree.path().join("server"), "").unwrap();
        assert_eq!(resolve(tree.path(), "server"), tree.path().join("server"));
        assert_eq!(resolve(tree.path(), "bin/x"), tree.path().join("bin/x"));
        assert_eq!(resolve(tree.path(), "/bin/sh"), PathBuf::from("/bin/sh"));
        assert_eq!(resolve(tree.path(), "python3"), PathBuf::from("python3"));
    }
}
