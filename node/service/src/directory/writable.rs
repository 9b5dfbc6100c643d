//! The `writable` setting: directories, such as caches, that one release may write to and that are
//! deleted with it.
//!
//! Each path has a *backing directory*, which starts with the release's files at that path. For a
//! process, it is next to the release's tree in the store, and is mounted. For a files-only
//! release, it is in the views directory, where the web server can follow a symlink to it.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;
use baton_release::manifest::{EntryKind, Manifest};

use super::GroupDirectory;
use super::dir_ops::DirOps as _;
use super::dir_ops::{DirHandle, DirPermissions};
use super::locked::LockedDirectory;
use super::persist::{self, STAGING};
use baton_host::user::Owner;

/// Name prefix of the directory that holds one release's backing directories.
pub(crate) const PREFIX: &str = "writable-";

/// Replaces `/` in the name of a backing directory. No `writable` path contains it.
const SLASH: &str = "=";

/// Returns the backing directory for `path`, inside the release's `root`.
pub(crate) fn backing_dir(root: &Path, path: &Path) -> PathBuf {
    root.join(path.to_string_lossy().replace('/', SLASH))
}

/// Creates each backing directory that is missing or not owned by `owner`. A cache may hold the
/// application's secrets, so other users get at most the access that `directory_permissions` gives
/// them, and none if it is `None`.
pub(crate) fn create_backing_dirs(
    root: &Path,
    paths: &[PathBuf],
    (tree, manifest): (&Path, &Manifest),
    owner: Option<Owner>,
    directory_permissions: Option<DirPermissions>,
) -> io::Result<()> {
    let root =
        DirHandle::open_checked(root.parent().unwrap_or(root))?.protected_subdir(root, 0o755)?;
    for path in paths {
        let is_file = |ancestor: &&Path| {
            ancestor
                .to_str()
                .and_then(|it| manifest.get(it))
                .is_some_and(|entry| !matches!(entry.kind, EntryKind::Dir { .. }))
        };
        if let Some(file) = path.ancestors().find(is_file) {
            return Err(io::Error::other(format!(
                "`writable` names {}, and {} is no directory in the release",
                path.display(),
                file.display()
            )));
        }
        let name = backing_dir(Path::new(""), path);
        let has_right_owner = root
            .join(&name)
            .symlink_metadata()
            .is_ok_and(|metadata| owner.is_none_or(|owner| owner.user == metadata.uid()));
        if !has_right_owner {
            root.remove_all(&name)?;
            persist::create((&root, name.as_os_str()), path, tree, manifest.entries(), owner)?;
        }
        let backing_handle = root.open_subdir(&name)?;
        let permissions = backing_handle.permissions()?;
        let (group, allowed_bits) = directory_permissions
            .map_or((permissions.group, 0o070), |it| (it.group, it.mode & 0o055));
        backing_handle.set_permissions(DirPermissions {
            group,
            mode: permissions.mode & (0o700 | allowed_bits),
            ..permissions
        })?;
    }
    Ok(())
}

impl GroupDirectory {
    /// Returns the parent of the backing directories of a files-only release.
    pub(crate) fn writable_root(&self, release: ReleaseId) -> PathBuf {
        self.views.join(format!("{PREFIX}{release}"))
    }
}

impl LockedDirectory<'_> {
    /// Returns the paths at which a view of `release` links to backing directories.
    pub(super) fn writable_paths(&self, release: ReleaseId) -> Vec<PathBuf> {
        let root = self.views.open_subdir(Path::new(&format!("{PREFIX}{release}")));
        let names = root.and_then(|it| it.names()).unwrap_or_default();
        let names = names.iter().filter_map(|it| it.to_str()).filter(|it| *it != STAGING);
        let paths = names.map(|name| PathBuf::from(name.replace(SLASH, "/")));
        // A path may have been added to `persist` since its backing directory was created.
        let is_persisted = |path: &Path| {
            self.directory.persist.iter().any(|persisted_path| {
                path.starts_with(persisted_path) || persisted_path.starts_with(path)
            })
        };
        paths.filter(|path| !is_persisted(path)).collect()
    }

    /// Opens the backing directory for `path`, if `link` is the symlink that baton created for it.
    /// Any other symlink may be a user's.
    pub(super) fn open_backing_dir(
        &self,
        link: &Path,
        release: ReleaseId,
        path: &Path,
    ) -> Option<DirHandle> {
        let target = backing_dir(&self.directory.writable_root(release), path);
        let relative_path = target.strip_prefix(&self.directory.views).ok()?;
        (std::fs::read_link(link).ok()? == target)
            .then(|| self.views.open_subdir(relative_path).ok())?
    }

    /// Deletes the backing directories of every release that has no view, except for
    /// `next_release`.
    pub(super) fn delete_writable(&self, next_release: Option<ReleaseId>) -> io::Result<()> {
        let needed_releases: Vec<_> =
            self.list_views()?.iter().map(|it| it.release).chain(next_release).collect();
        for name in self.views.names()? {
            let release = name.to_str().and_then(|it| it.strip_prefix(PREFIX)?.parse().ok());
            if release.is_some_and(|it| !needed_releases.contains(&it)) {
                self.views.remove_all(name)?;
            }
        }
        Ok(())
    }
}
