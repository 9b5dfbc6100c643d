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

/// Returns the directory in which this user keeps its uploads, unless the user has no home.
pub fn upload_cache_dir() -> Option<PathBuf> {
    let path_from_env =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let caches =
        path_from_env("XDG_CACHE_HOME").or_else(|| Some(path_from_env("HOME")?.join(".cache")))?;
    Some(caches.join("baton/uploads"))
}

/// Like [`upload_cache_dir`], unless that lies in the `source`, whose files it would change.
pub fn upload_cache_dir_for(source: &Path) -> Option<PathBuf> {
    upload_cache_dir().filter(|cache| path_below(source, cache).is_none())
}

/// Returns the rest of `path` if it lies below `directory`. The path need not exist.
pub fn path_below(directory: &Path, path: &Path) -> Option<PathBuf> {
    let real_path = path
        .ancestors()
        .find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)))?;
    real_path.strip_prefix(directory.canonicalize().ok()?).ok().map(Path::to_owned)
}
