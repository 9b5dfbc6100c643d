//! Checks whether the paths of `persist` are on storage that several servers share. One server
//! creates a marker file, and the others look for it.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::directory::GroupDirectory;
use baton_host::config::GroupConfig;
use baton_operations::shared_storage::PersistPathStatus;

/// Magic numbers of NFS, CIFS, SMB 2, Ceph and FUSE in statfs(2).
const NETWORK_FS_TYPES: [i128; 5] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x6573_5546];

pub(crate) const MARKER_PREFIX: &str = ".baton-shared-";

/// Files that projects ship to keep or protect an empty directory.
const PLACEHOLDERS: [&str; 4] = [".gitignore", ".gitkeep", ".keep", ".htaccess"];

/// Limit on the entries that the search for data reads. A larger tree counts as data.
const ENTRIES_MAX: usize = 10_000;

/// Identifies the marker file of one check. Each check uses a new name, because NFS caches failed
/// lookups.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct StorageMarker(pub u64);

/// Which paths of `persist` a check covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckedPaths {
    /// The directories alone.
    #[default]
    Directories,
    /// Directories and single files. The marker for a file goes into its parent directory.
    All,
}

/// Path of `persist` outside of a container engine's volumes.
struct Location {
    /// Path as an admin knows it.
    display_path: PathBuf,
    /// Path at which the data is.
    real_path: PathBuf,
    marker_dir: PathBuf,
}

fn locations(config: &GroupConfig, paths: CheckedPaths) -> Vec<(PathBuf, Option<Location>)> {
    let is_named_like_file =
        |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().contains('.'));
    if let Some(container) = &config.container {
        let bind_mount_location = |path: &PathBuf| {
            let mut volumes =
                container.volumes.iter().map(|volume| volume.split(':').map(PathBuf::from));
            volumes.find_map(|mut parts| {
                let (source, target) = (parts.next()?, parts.next()?);
                (target.ends_with(path) && source.is_absolute()).then(|| Location {
                    display_path: source.clone(),
                    real_path: source.clone(),
                    marker_dir: source,
                })
            })
        };
        let paths = config.mesh_persist_paths.iter().filter(|path| !is_named_like_file(path));
        return paths.map(|path| (path.clone(), bind_mount_location(path))).collect();
    }
    let local_root =
        GroupDirectory::new(&config.unit.directory, &config.unit.persist).local_files();
    let locations = config.unit.persist.iter().filter_map(|path| {
        let real_path = local_root.join(path);
        let marker_dir = match real_path
            .metadata()
            .map_or_else(|_| !is_named_like_file(path), |metadata| metadata.is_dir())
        {
            true => real_path.clone(),
            false if paths == CheckedPaths::All => {
                real_path.canonicalize().unwrap_or_else(|_| real_path.clone()).parent()?.to_owned()
            }
            false => return None,
        };
        Some((
            path.clone(),
            Some(Location {
                display_path: config.unit.directory.join(path),
                real_path,
                marker_dir,
            }),
        ))
    });
    locations.collect()
}

/// Returns whether `path` is a non-empty file, or a directory that contains any file other than
/// placeholders. Does blocking I/O.
pub(crate) fn has_user_data(path: &Path) -> bool {
    if let Ok(file) = path.metadata()
        && !file.is_dir()
    {
        return file.len() > 0;
    }
    let (mut pending, mut entry_count) = (vec![path.to_owned()], 0);
    while let Some(directory) = pending.pop() {
        for entry in directory.read_dir().into_iter().flatten().flatten() {
            entry_count += 1;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let is_placeholder =
                PLACEHOLDERS.contains(&name.as_str()) || name.starts_with(MARKER_PREFIX);
            if entry_count > ENTRIES_MAX || !(is_directory || is_placeholder) {
                return true;
            }
            pending.extend(is_directory.then(|| entry.path()));
        }
    }
    false
}

impl StorageMarker {
    fn name(self) -> String {
        format!("{MARKER_PREFIX}{:016x}", self.0)
    }

    /// Returns the status of each of a group's paths. Does blocking I/O.
    pub fn inspect(self, config: &GroupConfig, paths: CheckedPaths) -> Vec<PersistPathStatus> {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        let statuses = locations(config, paths).into_iter().map(|(path, location)| {
            let real_path = location.as_ref().map(|location| location.real_path.as_path());
            let is_mounted = real_path
                .and_then(device)
                .is_some_and(|path_device| Some(path_device) != device(Path::new("/")));
            let file_system = real_path.and_then(|real| rustix::fs::statfs(real).ok());
            let is_remote = file_system.is_some_and(|file_system| {
                NETWORK_FS_TYPES.contains(&i128::from(file_system.f_type))
            });
            let has_marker = location.as_ref().is_some_and(|location| {
                location.marker_dir.join(self.name()).symlink_metadata().is_ok()
            });
            let has_data = paths == CheckedPaths::All && real_path.is_some_and(has_user_data);
            PersistPathStatus {
                path,
                mount_path: location.map(|location| location.display_path),
                is_mounted,
                is_remote,
                has_marker,
                has_data,
            }
        });
        statuses.collect()
    }

    /// Creates the marker in the directory at `path`. Use [`Self::inspect`] to find out whether
    /// that worked. Does blocking I/O.
    pub fn create(self, config: &GroupConfig, path: &Path) {
        self.run_as_owner(&["touch"], config, path);
    }

    /// Does blocking I/O.
    pub fn remove(self, config: &GroupConfig, path: &Path) {
        self.run_as_owner(&["rm", "-f"], config, path);
    }

    /// Runs as the directory's owner instead of root: NFS gives root no rights by default, and the
    /// owner could plant symlinks there.
    fn run_as_owner(self, args: &[&str], config: &GroupConfig, path: &Path) {
        let matching_entry = locations(config, CheckedPaths::All)
            .into_iter()
            .find(|(persisted_path, _)| persisted_path == path);
        let Some(marker_dir) = matching_entry.and_then(|(_, location)| Some(location?.marker_dir))
        else {
            return;
        };
        let (Ok(owner), Some((program, options))) = (marker_dir.metadata(), args.split_first())
        else {
            return;
        };
        // The owner may have no right to pass the directories above, so it gets an open one.
        let mut command = Command::new(program);
        command
            .args(options)
            .arg(format!("/proc/self/fd/0/{}", self.name()))
            .uid(owner.uid())
            .gid(owner.gid());
        let directory =
            marker_dir.canonicalize().and_then(|it| baton_host::kernel::open_entry(&it));
        if let Err(error) =
            directory.and_then(|it| command.stdin(it).stderr(Stdio::null()).status())
        {
            tracing::warn!(%error, directory = %marker_dir.display(), "cannot check whether other servers share a directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_and_empty_directories_do_not_count_as_data() {
        let top = tempfile::tempdir().unwrap();
        let (uploads, database) = (top.path().join("uploads"), top.path().join("site.db"));
        std::fs::create_dir_all(uploads.join("2027/01")).unwrap();
        std::fs::write(uploads.join(".gitignore"), "*").unwrap();
        std::fs::write(&database, "").unwrap();
        assert_eq!(
            [&uploads, &database, &top.path().join("missing")].map(|path| has_user_data(path)),
            [false; 3]
        );
        std::fs::write(uploads.join("2027/01/photo.jpg"), "").unwrap();
        std::fs::write(&database, "rows").unwrap();
        assert_eq!([&uploads, &database].map(|path| has_user_data(path)), [true; 2]);
    }
}
