//! Guesses which files in the directory of a running service belong to the server, such as uploads,
//! and not to a release.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use baton_base::collect::CollectTree as _;
use ignore::WalkBuilder;

/// Depth down to which links to shared files are looked for. Capistrano's deepest usual one is
/// `tmp/cache/assets`.
const LINK_DEPTH_MAX: usize = 3;

/// Returns the paths to propose for `persist`:
///
/// - `.git`, `.env*`, and paths that git ignores
/// - paths that have changed since the service `started`
/// - paths that the service's user owns, if another user owns the directory
/// - links that lead out of the directory
pub(super) fn propose(directory: &str, pid: u32, started: SystemTime) -> Vec<String> {
    let user = fs::metadata(format!("/proc/{pid}")).map(|metadata| metadata.uid()).ok();
    let owner = fs::metadata(directory).map(|metadata| metadata.uid()).ok();
    let user = user.filter(|user| *user != 0 && owner.is_some_and(|owner| owner != *user));
    let (ignored, archives) = (ignored_by_git(directory), web_archives(Path::new(directory)));
    let belongs_to_server = |entry: &DirEntry, name: &str| {
        let is_owned_by_service = entry.metadata().is_ok_and(|entry| Some(entry.uid()) == user);
        let is_local_by_name = name == ".git" || name.starts_with(".env") || ignored.contains(name);
        is_local_by_name || is_owned_by_service || has_changed_since(&entry.path(), started)
    };
    // Tomcat empties the directory of a WAR at each update, and then cannot delete a mount point.
    let is_part_of_release = |name: &str| {
        let application = name.strip_suffix(".war").unwrap_or(name);
        ["__pycache__", "baton.toml"].contains(&name) || archives.iter().any(|it| it == application)
    };
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let named_entries =
        entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry)));
    let server_entries = named_entries
        .filter(|(name, entry)| !is_part_of_release(name) && belongs_to_server(entry, name));
    let mut paths: Vec<_> = server_entries.map(|(name, _)| name).collect();
    let mut links = links_out_of(Path::new(directory));
    links.retain(|link| !paths.iter().any(|it| Path::new(link).starts_with(it)));
    paths.extend(links);
    paths.sort();
    paths
}

/// Returns the names of the WAR files in a directory, without the extension. Each is also the name
/// of its unpacked copy.
pub(super) fn web_archives(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let name = |entry: DirEntry| Some(entry.file_name().to_str()?.strip_suffix(".war")?.to_owned());
    entries.filter_map(name).collect_set().into_iter().collect()
}

/// Returns the links that lead out of a directory, such as those to Capistrano's `shared`. No
/// release can hold them.
fn links_out_of(directory: &Path) -> Vec<String> {
    let Ok(root) = directory.canonicalize() else { return Vec::new() };
    let walk =
        WalkBuilder::new(&root).standard_filters(false).max_depth(Some(LINK_DEPTH_MAX)).build();
    let links = walk.flatten().filter(ignore::DirEntry::path_is_symlink);
    let outward_links =
        links.filter(|link| link.path().canonicalize().is_ok_and(|it| !it.starts_with(&root)));
    outward_links
        .filter_map(|link| Some(link.path().strip_prefix(&root).ok()?.to_str()?.to_owned()))
        .collect()
}

/// Returns the names in a directory that its git repository ignores; none if it has no repository.
fn ignored_by_git(directory: &str) -> BTreeSet<String> {
    // The repository may belong to another user than root.
    let mut git = Command::new("git");
    git.args(["-c", "safe.directory=*", "-C", directory, "ls-files", "--others", "--ignored"]);
    git.args(["--exclude-standard", "--directory", "-z"])
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    let stdout = git.output().map(|output| output.stdout).unwrap_or_default();
    let listing = String::from_utf8_lossy(&stdout).into_owned();
    let names = listing.split('\0').map(|path| path.trim_end_matches('/'));
    names.filter(|name| !name.is_empty() && !name.contains('/')).map(str::to_owned).collect_set()
}

fn has_changed_since(path: &Path, time: SystemTime) -> bool {
    let mut pending: Vec<PathBuf> = vec![path.to_owned()];
    while let Some(path) = pending.pop() {
        let Ok(metadata) = path.symlink_metadata() else { continue };
        if metadata.modified().is_ok_and(|modified| modified > time) {
            return true;
        }
        if metadata.is_dir() && path.file_name().is_none_or(|name| name != "__pycache__") {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            pending.extend(entries.map(|entry| entry.path()));
        }
    }
    false
}
