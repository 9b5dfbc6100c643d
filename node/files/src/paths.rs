//! Default paths of an installed node, and a check that recognizes SQLite files by name.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;

/// Holds the runtimes and dependencies installed for each group's builds. Group names cannot
/// contain `+`, so this path never collides with a group's directory.
pub const INSTALLED_TOOLS_DIR: &str = "/var/cache/baton/+installed";

/// Default data directory, as set up by baton's package.
pub const DATA_DIR: &str = "/var/lib/baton";

/// Name of the daemon's socket in its data directory.
pub const SOCKET_NAME: &str = "baton.sock";

pub const DEFAULT_CONFIG: &str = "/etc/baton/node.toml";

/// Subdirectory of the data directory that has one symlink for each group.
pub const CURRENT_LINKS_DIR: &str = "current";

/// Returns the symlink to the files that a group runs. It exists once the group has had a release.
pub fn current_link(data_dir: &Path, group: &GroupName) -> PathBuf {
    // The store and the kernel's list of mounts name the real path, and callers compare with those.
    let real_dir = data_dir.canonicalize();
    real_dir.as_deref().unwrap_or(data_dir).join(CURRENT_LINKS_DIR).join(group.as_str())
}

/// Returns whether the path has the extension of a SQLite database.
pub fn is_database(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| ["sqlite", "sqlite3", "db"].iter().any(|it| extension == *it))
}

/// Directories in which applications keep what they can do without.
const TRANSIENT_DIRECTORIES: [&str; 13] = [
    ".cache",
    ".next",
    ".npm",
    "__pycache__",
    "_logs",
    "cache",
    "caches",
    "log",
    "logs",
    "node_modules",
    "pids",
    "temp",
    "tmp",
];

const TRANSIENT_EXTENSIONS: [&str; 6] = ["lock", "log", "pid", "pyc", "sock", "tmp"];

/// Returns whether a path is a cache, a log or a temporary file, judging by its name.
pub fn is_transient(path: &Path) -> bool {
    path.iter()
        .any(|name| TRANSIENT_DIRECTORIES.iter().any(|known| name.eq_ignore_ascii_case(known)))
        || path.extension().is_some_and(|it| TRANSIENT_EXTENSIONS.iter().any(|known| it == *known))
}
