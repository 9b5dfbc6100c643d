//! The `persist` setting: paths, such as uploads or databases, that belong to the server and appear
//! in every release. They are stored among the *local files*, outside the views (the copies of
//! releases).

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use baton_api::fix::Fix;
use baton_api::shell::suggest;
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
    let local_dir = directory.local_files();
    let line = |from: &Path, mount_point: &Path| match from == mount_point {
        true => format!("BindPaths={}\n", from.display()),
        false => format!("BindPaths={}:{}\n", from.display(), mount_point.display()),
    };
    let mount = |persisted_path: &Path| {
        line(&local_dir.join(persisted_path), &unit.directory.join(persisted_path))
    };
    let lines =
        |persisted_path: &PathBuf| match directory.databases().any(|it| it == persisted_path) {
            false => mount(persisted_path),
            true if directory.has_own_directory(persisted_path) => {
                mount(&database::directory_of(persisted_path))
            }
            // Uninstalling the package reads these lines to learn which paths to spare, so the
            // database gets its own line too.
            true => mount(persisted_path) + &line(&local_dir, Path::new(DATABASE_MOUNT)),
        };
    directory.outermost_persist_paths().map(lines).collect()
}

/// Returns the entries that a release needs at the `persist` paths, so that a unit can
/// [mount](bind_mount_lines) them.
pub fn mount_points(directory: &GroupDirectory) -> Result<Vec<(PathBuf, Placeholder)>, String> {
    let mut placeholders = Vec::new();
    for persisted_path in directory.outermost_persist_paths() {
        // systemd would mount any symlink's target, even one that the link's owner cannot access.
        let is_directory = check(directory, persisted_path)?;
        DirHandle::metadata_checked(&directory.local_files().join(persisted_path))
            .map_err(directory.error_context())?;
        // SQLite follows a link, and makes its journal beside the real file.
        let placeholder = match is_directory {
            true => Placeholder::Directory,
            false if !is_database(persisted_path) => Placeholder::File,
            false if directory.has_own_directory(persisted_path) => {
                placeholders.push((database::directory_of(persisted_path), Placeholder::Directory));
                Placeholder::Link(database::link_target(persisted_path))
            }
            false => Placeholder::Link(Path::new(DATABASE_MOUNT).join(persisted_path)),
        };
        placeholders.push((persisted_path.clone(), placeholder));
    }
    Ok(placeholders)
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
    let result = directory.persist.iter().try_for_each(|persisted_path| {
        let result = create_if_missing(directory, persisted_path, tree, manifest, owner);
        result.map_err(|error| {
            format!("{}: {error}", directory.local_files().join(persisted_path).display())
        })
    });
    // A new path may have replaced a link while the previous release is still serving.
    if directory.current_release().is_some() && directory.local_files() == directory.path {
        directory.ensure_links(LinkMode::Entries).map_err(directory.error_context())?;
    }
    result
}

fn create_if_missing(
    directory: &GroupDirectory,
    persisted_path: &Path,
    tree: &Path,
    manifest: &Manifest,
    owner: Option<Owner>,
) -> io::Result<()> {
    let (local_dir, name) =
        (directory.local_files(), persisted_path.file_name().unwrap_or_default());
    let locked = directory.has_views().then(|| directory.lock()).transpose()?;
    locked.iter().try_for_each(|locked| locked.unlink_ancestor(persisted_path))?;
    // The service can plant a symlink in any directory that it can write to.
    let parent = DirHandle::open_or_create(&local_dir)?
        .follow_or_create(persisted_path.parent().unwrap_or(persisted_path))?;
    let exists = || parent.join(name).symlink_metadata().is_ok();
    let is_outermost = directory.outermost_persist_paths().any(|it| it == persisted_path);
    if exists()
        || locked.map_or(Ok(false), |locked| locked.restore_displaced(persisted_path, &parent))?
    {
        return Ok(());
    }
    if is_database(persisted_path) && parent.join(database::link_target(persisted_path)).is_file() {
        return fs_step::symlink(database::link_target(persisted_path), &parent.join(name));
    }
    // Never copy a symlink from the release: it would stay on the server forever, and decide what
    // is mounted.
    let entry = persisted_path.to_str().and_then(|persisted_path| manifest.get(persisted_path));
    let is_in_release =
        entry.is_some_and(|release_entry| !matches!(release_entry.kind, EntryKind::Symlink { .. }));
    if is_in_release || !may_be_file(persisted_path) || is_database(persisted_path) {
        create(
            (&parent, name),
            persisted_path,
            tree,
            if is_in_release { manifest.entries() } else { &[] },
            owner,
        )?;
    }
    if is_outermost && is_database(persisted_path) && parent.join(name).is_file() {
        database::move_to_own_directory(&parent, persisted_path, true)?;
    }
    Ok(())
}

/// Guesses from its name whether a missing path is a file that the admin must put there. Most hidden
/// files hold settings, and hidden directories such as `.data` hold data.
pub fn may_be_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.contains('.') && ![".data", ".storage", ".uploads", ".cache"].contains(&&*name)
}

/// Atomically creates `name` in `parent`, from the release's entries below `persisted_path`.
pub(super) fn create(
    (parent, name): (&DirHandle, &OsStr),
    persisted_path: &Path,
    tree: &Path,
    entries: &[ManifestEntry],
    owner: Option<Owner>,
) -> io::Result<()> {
    parent.remove_all(STAGING)?;
    let staging = parent.protected_subdir(Path::new(STAGING), 0o700)?;
    let staged_path = staging.join("files");
    let mut created_paths = Vec::new();
    for entry in entries {
        let Ok(relative_path) = Path::new(entry.path.as_str()).strip_prefix(persisted_path) else {
            continue;
        };
        let to: PathBuf = staged_path.iter().chain(relative_path).collect();
        match &entry.kind {
            EntryKind::Dir { mode } => make_directory(&to, mode & 0o755 | 0o700)?,
            EntryKind::Symlink { target } => fs_step::symlink(target, &to)?,
            EntryKind::File { mode, .. } => {
                fs_step::copy(&tree.join(entry.path.as_str()), &to)?;
                fs::set_permissions(&to, Permissions::from_mode(mode & 0o755 | 0o200))?;
            }
        }
        created_paths.push(to);
    }
    if created_paths.is_empty() {
        match is_database(persisted_path) {
            // An empty file is an empty database.
            true => drop(FileAccess::Private.create_new_file(&staged_path)?),
            false => make_directory(&staged_path, 0o755)?,
        }
        created_paths.push(staged_path.clone());
    }
    if let Some(Owner { user, group }) = owner {
        created_paths.iter().rev().try_for_each(|path| lchown(path, Some(user), Some(group)))?;
    }
    staging.sync()?;
    fs_step::rename(&staged_path, &parent.join(name))?;
    fs_step::remove_dir(&parent.join(STAGING))
}

/// Fails if a `persist` path is missing on the server. Otherwise returns whether it is a directory.
pub fn check(directory: &GroupDirectory, persisted_path: &Path) -> Result<bool, String> {
    let local_dir = directory.local_files();
    let path = local_dir.canonicalize().unwrap_or(local_dir).join(persisted_path);
    let missing_error = |error: io::Error| {
        let advice = (error.kind() == io::ErrorKind::NotFound && may_be_file(persisted_path)).then_some(
            ". A name with a dot counts as a file that you put there. If it is a directory, make it there, for the service's user",
        );
        format!("{}, which `persist` names: {error}{}", path.display(), advice.unwrap_or_default())
    };
    path.metadata().map(|metadata| metadata.is_dir()).map_err(missing_error)
}

/// Returns the release's `files` that the service will not see on this server, because a `persist`
/// path hides them.
pub fn hidden_files(unit: &UnitConfig, files: impl Iterator<Item = PathBuf>) -> Vec<PathBuf> {
    let local_dir = GroupDirectory::new(&unit.directory, &unit.persist).local_files();
    let covers = |file: &PathBuf| {
        unit.persist.iter().any(|persisted_path| {
            file.starts_with(persisted_path) && local_dir.join(persisted_path).exists()
        })
    };
    files.filter(|file| covers(file) && local_dir.join(file).symlink_metadata().is_err()).collect()
}

/// Returns the files below `persist` paths that the release in `tree` adds or changes, and that
/// differ from the server's copies. Does blocking I/O.
pub(crate) fn hidden_changes(
    unit: &UnitConfig,
    [old_manifest, new_manifest]: [&Manifest; 2],
    tree: &Path,
) -> Vec<PathBuf> {
    let local_dir = GroupDirectory::new(&unit.directory, &unit.persist).local_files();
    let is_hidden = |entry: &&ManifestEntry| {
        let path = Path::new(entry.path.as_str());
        matches!(entry.kind, EntryKind::File { .. })
            && unit.persist.iter().any(|persisted_path| {
                path.starts_with(persisted_path) && local_dir.join(persisted_path).exists()
            })
            && old_manifest.get(entry.path.as_str()) != Some(entry)
            && !is_identical_file(&local_dir.join(path), &tree.join(path))
    };
    new_manifest
        .entries()
        .iter()
        .filter(is_hidden)
        .map(|entry| PathBuf::from(entry.path.as_str()))
        .collect()
}

/// The service may have put a symlink or a pipe at `local_dir`, so this reads only a regular file
/// of the expected size.
fn is_identical_file(local_dir: &Path, release_file: &Path) -> bool {
    let size = |path: &Path| {
        path.symlink_metadata().ok().filter(fs::Metadata::is_file).map(|metadata| metadata.len())
    };
    let hash = |path: &Path| {
        let flags = rustix::fs::OFlags::NOFOLLOW
            | rustix::fs::OFlags::NONBLOCK
            | rustix::fs::OFlags::CLOEXEC;
        let file = fs::File::from(rustix::fs::open(path, flags, rustix::fs::Mode::empty()).ok()?);
        Some(
            blake3::Hasher::new()
                .update_reader(io::Read::take(file, size(release_file)?))
                .ok()?
                .finalize(),
        )
    };
    size(local_dir) == size(release_file)
        && hash(local_dir).is_some_and(|local_hash| Some(local_hash) == hash(release_file))
}

/// Returns advice on how to make the release's `files` visible that `persist` hides.
pub fn unhide_hint(group: &GroupName, config: &GroupConfig, files: &[PathBuf]) -> String {
    let hiding_paths = config
        .unit
        .persist
        .iter()
        .filter(|persisted_path| files.iter().any(|file| file.starts_with(persisted_path)));
    let (set_on_group, set_on_server): (Vec<_>, Vec<_>) =
        hiding_paths.partition(|persisted_path| config.mesh_persist_paths.contains(persisted_path));
    let list = |paths: &[&PathBuf]| {
        Vec::from_iter(paths.iter().map(|path| path.display().to_string())).join(",")
    };
    let steps = [
        (!set_on_group.is_empty())
            .then(|| suggest(Fix::set_group(group).option("--unset-persist", list(&set_on_group)))),
        (!set_on_server.is_empty()).then(|| {
            format!("take {} out of `persist` in node.toml on each server", list(&set_on_server))
        }),
    ];
    format!(
        "If releases are to bring these files, persist only the directories with data, and then: {}. That takes effect with the next deployment, or with: {}",
        Vec::from_iter(steps.into_iter().flatten()).join(", and "),
        suggest(Fix::restart(group))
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
