//! Paths of `writable`: directories in which one release may write, and which vanish with it.
//!
//! Each begins with the files that the release has there. Those of a process lie beside its tree in the store, and are mounted.
//! Those of a release of files lie among its views, where the web server can follow a link to them.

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

/// Beginning of the name of each directory with the places of one release.
pub(crate) const PREFIX: &str = "writable-";

/// Character that stands for `/` in the name of a place. No path of `writable` has it.
const SLASH: &str = "=";

/// Returns the place of `path` in the `root` of a release's places.
pub(crate) fn backing_dir(root: &Path, path: &Path) -> PathBuf {
    root.join(path.to_string_lossy().replace('/', SLASH))
}

/// Makes each place that is missing, or belongs to another user than `owner`. A cache may hold the application's secrets, so other
/// users get no more rights than `directory` gives them, or none without it.
pub(crate) fn create_backing_dirs(
    root: &Path,
    paths: &[PathBuf],
    (tree, manifest): (&Path, &Manifest),
    owner: Option<Owner>,
    directory: Option<DirPermissions>,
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
        let made = root.open_subdir(&name)?;
        let current = made.permissions()?;
        let (group, others) =
            directory.map_or((current.group, 0o070), |it| (it.group, it.mode & 0o055));
        made.set_permissions(DirPermissions {
            group,
            mode: current.mode & (0o700 | others),
            ..current
        })?;
    }
    Ok(())
}

impl GroupDirectory {
    /// Returns the home of the places of a release of files.
    pub(crate) fn writable_root(&self, release: ReleaseId) -> PathBuf {
        self.views.join(format!("{PREFIX}{release}"))
    }
}

impl LockedDirectory<'_> {
    /// Returns the paths at which a view of `release` has links to its places.
    pub(super) fn writable_paths(&self, release: ReleaseId) -> Vec<PathBuf> {
        let root = self.views.open_subdir(Path::new(&format!("{PREFIX}{release}")));
        let names = root.and_then(|it| it.names()).unwrap_or_default();
        let names = names.iter().filter_map(|it| it.to_str()).filter(|it| *it != STAGING);
        let paths = names.map(|name| PathBuf::from(name.replace(SLASH, "/")));
        // `persist` may have got a path since the place was made.
        let is_persisted = |path: &Path| {
            self.directory
                .persist
                .iter()
                .any(|persisted| path.starts_with(persisted) || persisted.starts_with(path))
        };
        paths.filter(|path| !is_persisted(path)).collect()
    }

    /// Opens the place of `path`, if `link` is the one that a view of `release` has there. Any other link may be a user's.
    pub(super) fn open_backing_dir(
        &self,
        link: &Path,
        release: ReleaseId,
        path: &Path,
    ) -> Option<DirHandle> {
        let target = backing_dir(&self.directory.writable_root(release), path);
        let below = target.strip_prefix(&self.directory.views).ok()?;
        (std::fs::read_link(link).ok()? == target).then(|| self.views.open_subdir(below).ok())?
    }

    /// Deletes the places of each release that has no view any more, unless it is the `next` one.
    pub(super) fn delete_writable(&self, next: Option<ReleaseId>) -> io::Result<()> {
        let needed: Vec<_> = self.list_views()?.iter().map(|it| it.release).chain(next).collect();
        for name in self.views.names()? {
            let release = name.to_str().and_then(|it| it.strip_prefix(PREFIX)?.parse().ok());
            if release.is_some_and(|it| !needed.contains(&it)) {
                self.views.remove_all(name)?;
            }
        }
        Ok(())
    }
}
