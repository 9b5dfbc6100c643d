//! Finds data that a service has written to its home directory. Writes succeed there, so nobody
//! notices that one server holds the only copy.

use std::path::{Path, PathBuf};
use std::process::Command;

use baton_base::id::GroupName;

use baton_files::access::FileAccess;
use baton_host::config::{GroupConfig, UnitOrigin};
use baton_host::user;

/// Parent of the home directories that baton creates for service users. npm, Bundler and many
/// libraries write to a home directory.
pub(crate) const HOMES_DIR: &str = "/var/lib/baton-home";

/// Paths in a home directory that tools recreate by themselves, or that belong to a login.
const IGNORED_PATHS: [&str; 31] = [
    ".bash_logout",
    ".bash_profile",
    ".bashrc",
    ".bun",
    ".bundle",
    ".cargo",
    ".config/configstore",
    ".config/go/telemetry",
    ".config/nextjs-nodejs",
    ".gem",
    ".gradle",
    ".java/fonts",
    ".lesshst",
    ".local/bin",
    ".local/lib",
    ".local/share/gem",
    ".local/share/pnpm",
    ".local/share/uv",
    ".local/state/pnpm",
    ".m2",
    ".node-gyp",
    ".npm",
    ".nvm",
    ".profile",
    ".pyenv",
    ".rbenv",
    ".rustup",
    ".ssh",
    ".viminfo",
    ".yarn",
    ".yarnrc",
];

/// Names of cache directories at any depth, in lower case.
const CACHES: [&str; 5] = [".cache", "cache", "caches", "__pycache__", "node_modules"];

/// Limit on the entries that are inspected. Beyond it, a directory counts as data.
const ENTRIES_MAX: usize = 10_000;

/// If more entries than this hold data, the home directory itself is reported instead.
const LISTED_MAX: usize = 5;

/// Returns the home of a group's service on a server whose `node.toml` names no user.
pub fn default_path(group: &GroupName) -> PathBuf {
    Path::new(HOMES_DIR).join(user::service_user(group.as_str()))
}

/// Creates a group's own user. PHP-FPM takes `HOME` from its entry in `passwd`.
pub fn ensure_user(group: &GroupName) -> std::io::Result<()> {
    user::ensure(&user::service_user(group.as_str()), Some(&default_path(group)))
}

/// Returns whether a path is in a home directory that baton has created. Only services write there,
/// and nobody logs in.
pub fn is_managed(path: &Path) -> bool {
    path.starts_with(HOMES_DIR)
}

/// Makes a directory below [`HOMES_DIR`] that only its owner can enter.
pub(crate) fn make_private_directory(path: &Path, owner: user::Owner) -> std::io::Result<()> {
    FileAccess::Private.ensure_directory(path)?;
    FileAccess::Public.set_on_directory(Path::new(HOMES_DIR))?;
    FileAccess::Private.set_on_directory(path)?;
    std::os::unix::fs::lchown(path, Some(owner.user), Some(owner.group))
}

/// Returns the entries of a service's home that hold data. Does blocking I/O.
pub(crate) fn data_paths(group: &GroupName, config: &GroupConfig) -> Vec<PathBuf> {
    let user = match &config.unit.origin {
        UnitOrigin::Generated { user: None } => {
            return data_in(&default_path(group), &config.unit.directory);
        }
        UnitOrigin::Generated { user: Some(user) } => user.clone(),
        UnitOrigin::Adopted => {
            let systemctl_output = Command::new("systemctl")
                .args(["show", "--value", "--property=User", "--", &config.unit.name])
                .output();
            String::from_utf8_lossy(
                &systemctl_output.map(|output| output.stdout).unwrap_or_default(),
            )
            .trim()
            .to_owned()
        }
    };
    // The files in root's home are those of the administrators.
    if matches!(user.as_str(), "" | "root" | "0") {
        return Vec::new();
    }
    data_in(
        &user::owned_home(&user).unwrap_or_else(|| Path::new(HOMES_DIR).join(user)),
        &config.unit.directory,
    )
}

/// Returns the entries of `home` that hold data. `service_directory` is the directory that shows
/// the releases. It is skipped, because `persist` covers its data.
fn data_in(home: &Path, service_directory: &Path) -> Vec<PathBuf> {
    let views_dir = service_directory.with_file_name(format!(
        ".{}.baton",
        service_directory.file_name().unwrap_or_default().display()
    ));
    let is_ignored = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        CACHES.contains(&name.as_str())
            || (name.starts_with('.') && name.ends_with("_history"))
            || IGNORED_PATHS
                .iter()
                .any(|ignored_path| path.strip_prefix(home) == Ok(Path::new(ignored_path)))
            || path.starts_with(service_directory)
            || path == views_dir
    };
    let entries = |directory: &Path| {
        directory
            .read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .take(ENTRIES_MAX + 1)
    };
    let mut entry_count = 0;
    let mut holds_data = |root: &PathBuf| {
        let mut pending = vec![root.clone()];
        while let Some(path) = pending.pop() {
            let Some(metadata) = path.symlink_metadata().ok().filter(|_| !is_ignored(&path)) else {
                continue;
            };
            entry_count += 1;
            if entry_count > ENTRIES_MAX || (metadata.is_file() && metadata.len() > 0) {
                return true;
            }
            if metadata.is_dir() && !path.join("CACHEDIR.TAG").exists() {
                pending.extend(entries(&path));
            }
        }
        false
    };
    let mut data =
        Vec::from_iter(entries(home).filter(|entry| holds_data(entry)).take(LISTED_MAX + 1));
    data.sort();
    if data.len() > LISTED_MAX { vec![home.to_owned()] } else { data }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_symlinks_and_releases_do_not_count_as_data() {
        let home = tempfile::tempdir().unwrap();
        let write = |path: &str| {
            std::fs::create_dir_all(home.path().join(path).parent().unwrap()).unwrap();
            std::fs::write(home.path().join(path), "x").unwrap();
        };
        [
            ".npm/_logs/a",
            ".cache/pip/a",
            ".config/tool/Cache/a",
            ".local/share/pnpm/a",
            "t/CACHEDIR.TAG",
            ".python_history",
            "app/app.js",
        ]
        .into_iter()
        .for_each(write);
        std::os::unix::fs::symlink("/etc", home.path().join("link")).unwrap();
        let data = || data_in(home.path(), &home.path().join("app"));
        assert_eq!(data(), Vec::<PathBuf>::new());
        [".node-red/flows.json", ".local/share/shop/orders"].into_iter().for_each(write);
        assert_eq!(data(), [".local", ".node-red"].map(|name| home.path().join(name)));
    }
}
