//! Checks whether anything blocks a switch to another view (the copy of a release that the group's
//! directory shows). The checks also run before a release starts.

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;

use super::dir_ops::DirHandle;
use super::dir_ops::DirOps as _;
use super::locked::LockedDirectory;
use super::stable::INNER_VIEWS;
use super::{GroupDirectory, LinkMode, NEW, fs_step};

impl GroupDirectory {
    /// Fails if the release cannot be published in this directory, or would hide a mount.
    pub(crate) fn check(
        &self,
        release: ReleaseId,
        tree: &Path,
        link_mode: LinkMode,
    ) -> io::Result<()> {
        if self.is_serving(release) {
            return Ok(());
        }
        if link_mode == LinkMode::Stable {
            return self.check_stable(tree);
        } else if self.is_stable() {
            return Ok(());
        }
        let locked = self.lock()?;
        locked.repair()?;
        locked.check_switch(tree, link_mode)
    }

    /// Takes no lock, which would create the views of a layout that the directory may not get.
    fn check_stable(&self, tree: &Path) -> io::Result<()> {
        if tree.join(INNER_VIEWS).symlink_metadata().is_ok() {
            return Err(io::Error::other(format!(
                "the release has an entry {INNER_VIEWS}, and baton needs that name. To deploy what a group's directory shows, name \
                 its {INNER_VIEWS}/current"
            )));
        }
        match DirHandle::open_checked(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            dir => self.reject_unpersisted_mount(&dir?.mount_points()?),
        }
    }

    fn reject_unpersisted_mount(&self, mounts: &[PathBuf]) -> io::Result<()> {
        let is_persisted = |mount: &Path| self.persist.iter().any(|path| mount.starts_with(path));
        self.reject_mount(
            mounts.iter().find(|mount| !is_persisted(mount) && **mount != Path::new("")),
        )
    }

    fn reject_mount(&self, mount: Option<&PathBuf>) -> io::Result<()> {
        let Some(mount) = mount else { return Ok(()) };
        Err(io::Error::other(format!(
            "the switch would hide what is mounted at {}. Unmount it, add that path to `persist` in node.toml, and mount it again after the next deployment",
            self.path.join(mount).display()
        )))
    }
}

impl LockedDirectory<'_> {
    pub(super) fn check_switch(&self, tree: &Path, link_mode: LinkMode) -> io::Result<()> {
        if link_mode == LinkMode::Stable {
            return self.directory.check_stable(tree);
        }
        if let Some(view) = self.current() {
            // `LockedDirectory::open` would also reject a mount on the view itself, but with a less
            // helpful message.
            let view = DirHandle::open(&self.views.join(view.name()))?;
            self.directory.reject_mount(view.mount_points()?.first())?;
        }
        if self.directory.is_link() {
            return Ok(());
        }
        let local_dir = self.open_local_files()?;
        let (mounts, path) = (local_dir.mount_points()?, self.directory.path.display());
        let is_separate_mount = !local_dir.is_on_same_mount(&self.views)?;
        if link_mode == LinkMode::Entries {
            let displaced_paths = self.conflicting_entries(&local_dir, Path::new(""), tree)?;
            self.directory.reject_mount(mounts.iter().find(|mount| {
                displaced_paths.iter().any(|displaced_path| mount.starts_with(displaced_path))
            }))?;
            return match displaced_paths.first().filter(|_| is_separate_mount) {
                Some(file) => Err(io::Error::other(format!(
                    "the release has {}, too, and the one here cannot be kept beside {path}, which is a file system of its own. Move it away, or name a directory below the mount point in node.toml",
                    file.display()
                ))),
                None => Ok(()),
            };
        }
        if is_separate_mount && !self.path().is_symlink() {
            return Err(io::Error::other(
                "is a mount point, and cannot become a link. Name a directory below it in node.toml",
            ));
        }
        self.directory.reject_unpersisted_mount(&mounts)?;
        self.check_exchange()
    }

    /// Fails if the file system cannot atomically exchange the directory with a symlink.
    fn check_exchange(&self) -> io::Result<()> {
        self.views.remove_all(NEW)?;
        let test_dir = self.views.create_subdir(Path::new(NEW))?;
        ["a", "b"].iter().try_for_each(|name| fs_step::write(&test_dir.join(name), b""))?;
        let result = fs_step::exchange(&test_dir.join("a"), &test_dir.join("b"));
        self.views.remove_all(NEW)?;
        result.map_err(|error| {
            io::Error::other(format!(
                "its file system cannot exchange two names in one step ({error}), as is the case with NFS. Name a directory on a local disk in node.toml"
            ))
        })
    }

    /// Returns the entries of `dir` that the links for the release in `tree` would displace.
    fn conflicting_entries(
        &self,
        dir: &DirHandle,
        parent: &Path,
        tree: &Path,
    ) -> io::Result<Vec<PathBuf>> {
        let (directory, mut conflicts) = (self.directory, Vec::new());
        for name in dir.names()? {
            let (entry_path, path) = (dir.join(&name), parent.join(&name));
            if directory.is_view_link(&entry_path) || directory.persist.contains(&path) {
                continue;
            }
            if directory.is_parent_of_persisted(&path) || directory.contains_view_link(&entry_path)
            {
                if let Ok(subdir) = DirHandle::open(&entry_path) {
                    conflicts.extend(self.conflicting_entries(&subdir, &path, tree)?);
                }
            } else if tree.join(&path).symlink_metadata().is_ok()
                && path != Path::new(baton_files::runnable::SERVICE_FILE)
            {
                conflicts.push(path);
            }
        }
        Ok(conflicts)
    }
}
