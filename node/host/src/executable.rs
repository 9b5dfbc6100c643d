//! Lookup of a release's programs, and the small fixed environment that they get.

use std::path::{Path, PathBuf};

const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Finds a program. A relative path names one of the release's own files. A bare name that the release lacks is
/// left to the search path.
pub fn resolve(tree: &Path, program: &str) -> PathBuf {
    let in_release = tree.join(program);
    if program.contains('/') || in_release.is_file() { in_release } else { program.into() }
}

/// Returns the environment of every program. The daemon's own environment is not passed on to releases.
pub fn environment() -> [(String, String); 2] {
    [("PATH", SEARCH_PATH), ("LANG", "C.UTF-8")].map(|(name, value)| (name.into(), value.into()))
}

/// Returns the path of a program. Also looks where distributions put it for root only.
pub fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut directories: Vec<_> = std::env::split_paths(&path).collect();
    directories.extend(["/usr/sbin", "/usr/local/sbin", "/snap/bin"].map(PathBuf::from));
    directories.into_iter().map(|directory| directory.join(name)).find(|file| file.is_file())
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
