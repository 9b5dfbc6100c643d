//! The `persist` setting: paths, such as uploads or databases, that belong to the server and appear
//! in every release.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry};

use super::database::{self, is_database};
use super::dir_ops::DirOps as _;
use super::dir_ops::{DirHandle, make_directory};
use super::{GroupDirectory, LinkMode, fs_step};
use crate::adopted::changes::local_config;
use baton_files::access::FileAccess;
use baton_host::config::{GroupConfig, UnitConfig};
use baton_host::store::Placeholder;
use baton_host::user::Owner;

/// Where a unit mounts the local files, if they include a database that does not have its own
/// directory.
const DATABASE_MOUNT: &str = "/run/baton-data";

/// Limits on the number and the length of the paths that a server reports.
const REPORTED_MAX: usize = 4;
const REPORTED_BYTES_MAX: usize = 200;

/// Temporary name of a path, before it is renamed into place.
pub(super) const STAGING: &str = ".baton-new";

/// Returns the `persist` paths, plus the directory of each database.
pub fn paths(unit: &UnitConfig) -> Vec<PathBuf> {
    let databases = unit.persist.iter().filter(|it| is_database(it));
    unit.persist.iter().cloned().chain(databases.map(|it| database::directory_of(it))).collect()
}

/// Returns the paths that the server reports to the leader, databases first.
pub fn reported_paths(unit: &UnitConfig) -> Vec<String> {
    let (databases, others): (Vec<_>, Vec<_>) = unit.persist.iter().partition(|it| is_database(it));
    let paths = databases.into_iter().chain(others).map(|it| it.display().to_string());
    paths.filter(|it| it.len() <= REPORTED_BYTES_MAX).take(REPORTED_MAX).collect()
}

/// Returns the unit file lines that mount the `persist` paths into the release. A path nested in
/// another one gets no mount, because the service could replace it with a symlink.
pub fn bind_mount_lines(unit: &UnitConfig) -> String {
    let directory = GroupDirectory::new(&unit.directory, &unit.persist);
    let local = directory.local_files();
    let line = |from: &Path, at: &Path| match from == at {
        true => format!("BindPaths={}\n", from.display()),
        false => format!("BindPaths={}:{}\n", from.display(), at.display()),
    };
    let mount = |persisted: &Path| line(&local.join(persisted), &unit.directory.join(persisted));
    let lines = |persisted: &PathBuf| match directory.databases().any(|it| it == persisted) {
        false => mount(persisted),
        true if directory.has_own_directory(persisted) => mount(&database::directory_of(persisted)),
        // Uninstalling the package reads these lines to learn which paths to spare, so the database
        // gets its own line too.
        true => mount(persisted) + &line(&local, Path::new(DATABASE_MOUNT)),
    };
    directory.outermost_persist_paths().map(lines).collect()
}

/// Returns the entries that a release needs at the `persist` paths, so that a unit can
/// [mount](bind_mount_lines) them.
pub fn mount_points(directory: &GroupDirectory) -> Result<Vec<(PathBuf, Placeholder)>, String> {
    let mut places = Vec::new();
    for persisted in directory.outermost_persist_paths() {
        // systemd would mount any symlink's target, even one that the link's owner cannot access.
        let is_directory = check(directory, persisted)?;
        DirHandle::metadata_checked(&directory.local_files().join(persisted))
            .map_err(directory.error_context())?;
        // SQLite follows a link, and makes its journal beside the real file.
        let place = match is_directory {
            true => Placeholder::Directory,
            false if !is_database(persisted) => Placeholder::File,
            false if directory.has_own_directory(persisted) => {
                places.push((database::directory_of(persisted), Placeholder::Directory));
                Placeholder::Link(database::link_target(persisted))
            }
            false => Placeholder::Link(Path::new(DATABASE_MOUNT).join(persisted)),
        };
        places.push((persisted.clone(), place));
    }
    Ok(places)
}

/// Creates each missing `persist` path, owned by `owner`. Its initial contents are the files that
/// predate baton, or else the release's files. If there are none and the name has a dot, it is
/// taken to be a file that the admin must write.
pub(crate) fn create_missing(
    directory: &GroupDirectory,
    tree: &Path,
    manifest: &Manifest,
    owner: Option<Owner>,
) -> Result<(), String> {
    if directory.has_views() {
        directory.lock().and_then(|locked| locked.repair()).map_err(directory.error_context())?;
    }
    let provided = directory.persist.iter().try_for_each(|persisted| {
        let provided = create_if_missing(directory, persisted, tree, manifest, owner);
        provided.map_err(|error| {
            format!("{}: {error}", directory.local_files().join(persisted).display())
        })
    });
    // A new path may have replaced a link while the previous release is still serving.
    if directory.current_release().is_some() && directory.local_files() == directory.path {
        directory.ensure_links(LinkMode::Entries).map_err(directory.error_context())?;
    }
    provided
}

fn create_if_missing(
    directory: &GroupDirectory,
    persisted: &Path,
    tree: &Path,
    manifest: &Manifest,
    owner: Option<Owner>,
) -> io::Result<()> {
    let (local, name) = (directory.local_files(), persisted.file_name().unwrap_or_default());
    let locked = directory.has_views().then(|| directory.lock()).transpose()?;
    locked.iter().try_for_each(|locked| locked.unlink_ancestor(persisted))?;
    // The service can plant a symlink in any directory that it can write to.
    let parent = DirHandle::open_or_create(&local)?
        .follow_or_create(persisted.parent().unwrap_or(persisted))?;
    let is_there = || parent.join(name).symlink_metadata().is_ok();
    let is_outermost = directory.outermost_persist_paths().any(|it| it == persisted);
    if is_there()
        || locked.map_or(Ok(false), |locked| locked.restore_displaced(persisted, &parent))?
    {
        return Ok(());
    }
    if is_database(persisted) && parent.join(database::link_target(persisted)).is_file() {
        return fs_step::symlink(database::link_target(persisted), &parent.join(name));
    }
    // Never copy a symlink from the release: it would stay on the server forever, and decide what
    // is mounted.
    let entry = persisted.to_str().and_then(|persisted| manifest.get(persisted));
    let is_in_release =
        entry.is_some_and(|release_entry| !matches!(release_entry.kind, EntryKind::Symlink { .. }));
    if is_in_release || !name.to_string_lossy().contains('.') || is_database(persisted) {
        create(
            (&parent, name),
            persisted,
            tree,
            if is_in_release { manifest.entries() } else { &[] },
            owner,
        )?;
    }
    if is_outermost && is_database(persisted) && parent.join(name).is_file() {
        database::move_to_own_directory(&parent, persisted, true)?;
    }
    Ok(())
}

/// Atomically creates `name` in `parent`, from the release's entries below `persisted`.
pub(super) fn create(
    (parent, name): (&DirHandle, &OsStr),
    persisted: &Path,
    tree: &Path,
    entries: &[ManifestEntry],
    owner: Option<Owner>,
) -> io::Result<()> {
    parent.remove_all(STAGING)?;
    let staging = parent.protected_subdir(Path::new(STAGING), 0o700)?;
    let top = staging.join("files");
    let mut made = Vec::new();
    for entry in entries {
        let Ok(below) = Path::new(entry.path.as_str()).strip_prefix(persisted) else { continue };
        let to: PathBuf = top.iter().chain(below).collect();
        match &entry.kind {
            EntryKind::Dir { mode } => make_directory(&to, mode & 0o755 | 0o700)?,
            EntryKind::Symlink { target } => fs_step::symlink(target, &to)?,
            EntryKind::File { mode, .. } => {
                fs_step::copy(&tree.join(entry.path.as_str()), &to)?;
                fs::set_permissions(&to, Permissions::from_mode(mode & 0o755 | 0o200))?;
            }
        }
        made.push(to);
    }
    if made.is_empty() {
        match is_database(persisted) {
            // An empty file is an empty database.
            true => drop(FileAccess::Private.create_new_file(&top)?),
            false => make_directory(&top, 0o755)?,
        }
        made.push(top.clone());
    }
    if let Some(Owner { user, group }) = owner {
        made.iter().rev().try_for_each(|path| lchown(path, Some(user), Some(group)))?;
    }
    staging.sync()?;
    fs_step::rename(&top, &parent.join(name))?;
    fs_step::remove_dir(&parent.join(STAGING))
}

/// Fails if a `persist` path is missing on the server. Otherwise returns whether it is a directory.
pub fn check(directory: &GroupDirectory, persisted: &Path) -> Result<bool, String> {
    let local = directory.local_files();
    let path = local.canonicalize().unwrap_or(local).join(persisted);
    let missing =
        |error| format!("{}, which `persist` in node.toml names: {error}", path.display());
    path.metadata().map(|found| found.is_dir()).map_err(missing)
}

/// Returns the release's `files` that the service will not see on this server, because a `persist`
/// path hides them.
pub fn hidden_files(unit: &UnitConfig, files: impl Iterator<Item = PathBuf>) -> Vec<PathBuf> {
    let local = GroupDirectory::new(&unit.directory, &unit.persist).local_files();
    let covers = |file: &PathBuf| {
        unit.persist
            .iter()
            .any(|persisted| file.starts_with(persisted) && local.join(persisted).exists())
    };
    files.filter(|file| covers(file) && local.join(file).symlink_metadata().is_err()).collect()
}

/// Returns the files below `persist` paths that the release in `tree` adds or changes, and that
/// differ from the server's copies. Blocks.
pub(crate) fn hidden_changes(
    unit: &UnitConfig,
    [old, new]: [&Manifest; 2],
    tree: &Path,
) -> Vec<PathBuf> {
    let local = GroupDirectory::new(&unit.directory, &unit.persist).local_files();
    let is_hidden = |entry: &&ManifestEntry| {
        let path = Path::new(entry.path.as_str());
        matches!(entry.kind, EntryKind::File { .. })
            && unit
                .persist
                .iter()
                .any(|persisted| path.starts_with(persisted) && local.join(persisted).exists())
            && old.get(entry.path.as_str()) != Some(entry)
            && !have_same_bytes(&local.join(path), &tree.join(path))
    };
    new.entries().iter().filter(is_hidden).map(|entry| PathBuf::from(entry.path.as_str())).collect()
}

/// The service may have put a symlink or a pipe at `local`, so this reads only a regular file of
/// the expected size.
fn have_same_bytes(local: &Path, released: &Path) -> bool {
    let size = |path: &Path| {
        path.symlink_metadata().ok().filter(fs::Metadata::is_file).map(|found| found.len())
    };
    let hash = |path: &Path| {
        let flags = rustix::fs::OFlags::NOFOLLOW
            | rustix::fs::OFlags::NONBLOCK
            | rustix::fs::OFlags::CLOEXEC;
        let file = fs::File::from(rustix::fs::open(path, flags, rustix::fs::Mode::empty()).ok()?);
        Some(
            blake3::Hasher::new()
                .update_reader(io::Read::take(file, size(released)?))
                .ok()?
                .finalize(),
        )
    };
    size(local) == size(released) && hash(local).is_some_and(|found| Some(found) == hash(released))
}

/// Returns advice on how to make the release's `files` visible that `persist` hides.
pub fn unhide_hint(group: &GroupName, config: &GroupConfig, files: &[PathBuf]) -> String {
    let hiding = config
        .unit
        .persist
        .iter()
        .filter(|persisted| files.iter().any(|file| file.starts_with(persisted)));
    let (set_on_group, set_on_server): (Vec<_>, Vec<_>) =
        hiding.partition(|persisted| config.group_persist.contains(persisted));
    let list = |paths: &[&PathBuf]| {
        Vec::from_iter(paths.iter().map(|path| path.display().to_string())).join(",")
    };
    let steps = [
        (!set_on_group.is_empty())
            .then(|| format!("baton group set {group} --unset-persist {}", list(&set_on_group))),
        (!set_on_server.is_empty()).then(|| {
            format!("take {} out of `persist` in node.toml on each server", list(&set_on_server))
        }),
    ];
    format!(
        "If releases are to bring these files, persist only the directories with data, and then: {}. That takes effect with the next deployment, or with: baton restart -g {group}",
        Vec::from_iter(steps.into_iter().flatten()).join(", and ")
    )
}

/// Returns the directories on this machine that hold a group's user data. Empty unless this machine
/// is the node that uses `data_dir`.
pub fn backup_paths(data_dir: &Path, group: &GroupName) -> Vec<PathBuf> {
    let unit = local_config(data_dir).and_then(|mut it| it.groups.remove(group)).map(|it| it.unit);
    unit.map(|unit_config| {
        GroupDirectory::new(&unit_config.directory, &unit_config.persist).data_paths()
    })
    .unwrap_or_default()
}
