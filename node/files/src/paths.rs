//! Places at which an installed baton keeps the files of a node, and what a path says about its file.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;

/// Directory with the runtimes and dependencies that are installed for the builds of each group. No group has a + in its name.
pub const INSTALLED_TOOLS_DIR: &str = "/var/cache/baton/+installed";

/// Data directory of the daemon's package.
pub const DATA_DIR: &str = "/var/lib/baton";

/// Name of the daemon's socket in its data directory.
pub const SOCKET_NAME: &str = "baton.sock";

/// Config file that is read if no other is named.
pub const DEFAULT_CONFIG: &str = "/etc/baton/node.toml";

/// Directory in the data directory with a link for each group.
pub const CURRENT_LINKS_DIR: &str = "current";

/// Returns the link to the files that a group runs. It exists from the group's first release on.
pub fn current_link(data_dir: &Path, group: &GroupName) -> PathBuf {
    data_dir.join(CURRENT_LINKS_DIR).join(group.as_str())
}

/// Returns whether a path names a SQLite database.
pub fn is_database(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| ["sqlite", "sqlite3", "db"].iter().any(|it| extension == *it))
}
