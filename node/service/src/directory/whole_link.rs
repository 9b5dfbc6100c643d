//! Implements `LinkMode::Whole`, for files-only releases: the directory itself is a symlink to the
//! current view (a copy of the release). The *local files*, which belong to the server, move out of
//! its way.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use super::dir_ops::DirOps as _;
use super::dir_ops::{DirHandle, DirPermissions, make_directory};
use super::locked::LockedDirectory;
use super::record::ViewRecord;
use super::user_data::FILES;
use super::{CURRENT, GroupDirectory, LOCAL_FILES, NEW, fs_step};

impl GroupDirectory {
    /// If the directory is a symlink, replaces it with the local files.
    pub(crate) fn undo_link(&self) -> io::Result<()> {
        if !self.is_link() {
            return Ok(());
        }
        let locked = self.lock()?;
        locked.repair()?;
        locked.undo_link()
    }

    /// Returns the directory's owner and mode, following the symlink.
    pub(crate) fn permissions(&self) -> Option<DirPermissions> {
        self.path.metadata().ok().as_ref().map(DirPermissions::from_metadata)
    }

    /// Applies an owner or mode that an admin set on the directory to the local files too.
    pub(crate) fn propagate_permissions(&self) -> io::Result<()> {
        self.lock()?.propagate_permissions()
    }
}

impl LockedDirectory<'_> {
    /// Repairs the state left by a crash or a manual change: creates a missing directory, and
    /// reconnects the local files.
    pub(super) fn repair(&self) -> io::Result<()> {
        if self.directory.is_stable() {
            return self.repair_current();
        }
        let (directory, local_dir, dir_path) =
            (self.directory, self.views.join(LOCAL_FILES), self.path());
        // A crash during an exchange may have left the directory's symlink here.
        if directory.is_view_link(&local_dir) {
            fs_step::remove_file(&local_dir)?;
        }
        let exists = |path: &Path| path.symlink_metadata().is_ok();
        let files = directory.user_data.join(FILES);
        let has_files = files.symlink_metadata().is_ok_and(|it| it.is_dir());
        if directory.is_user_data_link(&local_dir) && !has_files {
            fs_step::remove_file(&local_dir)?;
        }
        // Somebody deleted the views, or restored the user data directory on a new server.
        if !exists(&local_dir) && (directory.is_link() || has_files) {
            let _ = fs_step::remove_dir(&dir_path); // only if it is empty
            if has_files {
                fs_step::symlink(&files, &local_dir)?
            } else {
                make_directory(&local_dir, 0o755)?
            }
        }
        match (exists(&dir_path), exists(&local_dir)) {
            (false, false) => make_directory(&dir_path, 0o755),
            (false, true) => fs_step::symlink(directory.views.join(CURRENT), &dir_path),
            (true, true) if !directory.is_link() => {
                let local_dir = directory.views.join(LOCAL_FILES);
                Err(io::Error::other(format!(
                    "somebody has replaced baton's link. The server's own files are in {}: move one of the two away",
                    local_dir.canonicalize().unwrap_or(local_dir).display()
                )))
            }
            (true, _) => Ok(()),
        }
    }

    /// Replaces the directory with a symlink. Readers never see the path missing.
    pub(super) fn replace_with_link(&self) -> io::Result<()> {
        if self.directory.is_link() {
            return Ok(());
        }
        let local_dir = self.open_local_files()?;
        // Another tool's symlink, such as Capistrano's `current`, must still reach the same files
        // after it is moved.
        if self.path().is_symlink() {
            self.relink(&self.path(), &local_dir.real_path()?)?;
        } else {
            self.directory.outermost_persist_paths().try_for_each(|persisted_path| {
                self.make_links_absolute(&local_dir, persisted_path)
            })?;
        }
        self.unlink_entries()?;
        fs_step::symlink(self.directory.views.join(CURRENT), &self.views.join(LOCAL_FILES))?;
        fs_step::exchange(&self.views.join(LOCAL_FILES), &self.path()).map_err(|error| match error.kind() {
            io::ErrorKind::CrossesDevices => io::Error::other(format!(
                "cannot become a link, because it lies in the image below an overlay file system. Make it anew: mv {0} {0}.new && mv {0}.new {0}",
                self.directory.path.display()
            )),
            _ => error,
        })
    }

    /// Changes a symlink's target. Keeps its owner, who would otherwise gain a root-owned link.
    fn relink(&self, link: &Path, target: &Path) -> io::Result<()> {
        let DirPermissions { user, group, .. } =
            DirPermissions::from_metadata(&link.symlink_metadata()?);
        let new_link = self.views.join(NEW);
        self.views.remove_all(NEW)?;
        fs_step::symlink(target, &new_link)?;
        std::os::unix::fs::lchown(&new_link, Some(user), Some(group))?;
        fs_step::replace(&new_link, link)
    }

    /// Makes each symlink on the path `persisted_path` absolute if it leaves the directory through
    /// `..`. Such a link would point elsewhere after the move to the user data directory.
    fn make_links_absolute(&self, local_dir: &DirHandle, persisted_path: &Path) -> io::Result<()> {
        let local_root = local_dir.real_path()?;
        for ancestor in persisted_path.ancestors() {
            let (Some(parent), Some(name)) = (ancestor.parent(), ancestor.file_name()) else {
                continue;
            };
            let Ok(parent_dir) = local_dir.open_subdir(parent) else { continue };
            let Ok(target) = fs::read_link(parent_dir.join(name)) else { continue };
            let mut absolute_target = PathBuf::new();
            for part in local_root.join(parent).join(&target).components() {
                if part == Component::ParentDir {
                    _ = absolute_target.pop()
                } else {
                    absolute_target.push(part)
                }
            }
            if target.is_relative() && !absolute_target.starts_with(&local_root) {
                self.relink(&parent_dir.join(name), &absolute_target)?;
            }
        }
        Ok(())
    }

    pub(super) fn undo_link(&self) -> io::Result<()> {
        if !self.directory.is_link() {
            return Ok(());
        }
        self.propagate_permissions()?;
        self.absorb_replaced_links(self.next_number()?);
        self.move_from_user_data()?;
        fs_step::exchange(&self.views.join(LOCAL_FILES), &self.path())?;
        // The view's links point to the location that the local files just left.
        [LOCAL_FILES, CURRENT].iter().try_for_each(|link| self.views.remove_all(link))?;
        self.views.sync()
    }

    /// Copies a change of the view's owner or mode to the local files, because `chmod` on the
    /// directory affects only the view.
    pub(super) fn propagate_permissions(&self) -> io::Result<()> {
        let Some(view) = self.current().filter(|_| self.directory.is_link()) else { return Ok(()) };
        let (local_dir, view_permissions, record) =
            (self.open_local_files()?, self.open(view)?.permissions()?, self.record(view));
        let recorded_permissions =
            record.as_ref().map_or(local_dir.permissions()?.read_only(), |it| it.permissions);
        if view_permissions == recorded_permissions {
            return Ok(());
        }
        // Views are created without the owner's write bit. A `chown` or `chmod o=` is not meant to
        // remove that bit from the data.
        local_dir.set_permissions(DirPermissions {
            mode: view_permissions.mode | (local_dir.permissions()?.mode & 0o200),
            ..view_permissions
        })?;
        record.map_or(Ok(()), |old_record| {
            self.write_record(
                view,
                &ViewRecord {
                    permissions: view_permissions,
                    ..std::sync::Arc::unwrap_or_clone(old_record)
                },
            )
        })
    }
}
