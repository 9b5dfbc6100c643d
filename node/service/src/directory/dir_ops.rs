//! File system changes relative to an open directory handle. Each change is one [`fs_step`], and
//! the daemon may be killed after any of them.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirEntryExt as _, PermissionsExt as _, fchown};
use std::path::Path;

pub(crate) use baton_host::dir_handle::{DirHandle, DirPermissions};
use rustix::fs::{AtFlags, unlinkat};
use rustix::process::geteuid;

use super::fs_step;

/// Operations that modify the contents of a [`DirHandle`].
pub(crate) trait DirOps: Sized {
    /// Like [`DirHandle::open_checked`], but creates missing directories. They are world-readable,
    /// whatever the daemon's umask is.
    fn open_or_create(path: &Path) -> io::Result<Self>;

    /// Like [`Self::open_or_create`], relative to this directory.
    fn follow_or_create(&self, relative_path: &Path) -> io::Result<Self>;

    /// Like [`DirHandle::open_subdir`], but creates missing directories.
    fn create_subdir(&self, path: &Path) -> io::Result<Self>;

    /// Opens or creates a subdirectory, and fails if anyone but the daemon can write to it.
    /// `full_path` is its full path, for error messages.
    fn protected_subdir(&self, full_path: &Path, mode: u32) -> io::Result<Self>;

    /// Hard-links an entry of `other` into this directory, under the same name.
    fn link_from(&self, other: &Self, name: &OsStr) -> io::Result<()>;

    /// Removes an entry that is not a directory.
    fn unlink(&self, name: &OsStr) -> io::Result<()>;

    fn set_permissions(&self, permissions: DirPermissions) -> io::Result<()>;

    /// Recursively removes an entry that the daemon created, if it exists. Fails at a mount point.
    fn remove_all(&self, name: impl AsRef<Path>) -> io::Result<()>;

    /// Syncs the whole file system, which is far faster than syncing each file.
    fn sync(&self) -> io::Result<()>;

    /// Syncs the names and the permissions of this directory, and nothing below it.
    fn sync_names(&self) -> io::Result<()>;
}

impl DirOps for DirHandle {
    fn open_or_create(path: &Path) -> io::Result<Self> {
        Self::root()?.follow_or_create(path)
    }

    fn follow_or_create(&self, relative_path: &Path) -> io::Result<Self> {
        self.open_relative(relative_path, |it| make_directory(it, 0o755))
    }

    fn create_subdir(&self, path: &Path) -> io::Result<Self> {
        self.open_subdir_with(path, |it| make_directory(it, 0o755))
    }

    fn link_from(&self, other: &Self, name: &OsStr) -> io::Result<()> {
        fs_step::fault_point().and_then(|()| self.hard_link(other, name))
    }

    fn protected_subdir(&self, full_path: &Path, mode: u32) -> io::Result<Self> {
        let path = self.join(full_path.file_name().unwrap_or_default());
        make_directory(&path, mode)?;
        let handle = Self::open(&path)?;
        let (permissions, full_path) = (handle.permissions()?, full_path.display());
        if permissions.user != geteuid().as_raw() || permissions.mode & 0o022 != 0 {
            return Err(io::Error::other(format!(
                "other users can write into {full_path}: chown --no-dereference root {full_path} && chmod {mode:o} {full_path}"
            )));
        }
        Ok(handle)
    }

    fn unlink(&self, name: &OsStr) -> io::Result<()> {
        fs_step::fault_point()?;
        Ok(unlinkat(self.file(), name, AtFlags::empty())?)
    }

    fn set_permissions(&self, permissions: DirPermissions) -> io::Result<()> {
        fs_step::fault_point()?;
        fchown(self.file(), Some(permissions.user), Some(permissions.group))?;
        self.file().set_permissions(Permissions::from_mode(permissions.mode))
    }

    fn remove_all(&self, name: impl AsRef<Path>) -> io::Result<()> {
        let path = self.join(&name);
        match path.symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => {
                let subdir = self.open_subdir(name.as_ref())?;
                subdir.names()?.iter().try_for_each(|name| subdir.remove_all(name))?;
                fs_step::remove_dir(&path)
            }
            Ok(_) => fs_step::remove_file(&path),
            Err(_) => Ok(()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        if must_sync()? { baton_host::kernel::sync_file_system(self.file()) } else { Ok(()) }
    }

    fn sync_names(&self) -> io::Result<()> {
        if must_sync()? { self.file().sync_all() } else { Ok(()) }
    }
}

/// Returns `true`, except in tests: those perform thousands of switches, on a file system that the whole
/// machine shares.
pub(super) fn must_sync() -> io::Result<bool> {
    #[cfg(test)]
    if !super::tests::faults::HAS_OWN_DISK.get() {
        return Ok(false);
    }
    fs_step::fault_point().map(|()| true)
}

/// Returns the inode of each entry. This takes no system call for each.
pub(super) fn inodes(dir: &DirHandle) -> io::Result<HashMap<OsString, u64>> {
    fs::read_dir(dir.path())?.map(|entry| entry.map(|it| (it.file_name(), it.ino()))).collect()
}

/// Creates a directory with exactly this mode, unless the name exists. `path` must come from a
/// directory handle.
pub(super) fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    fs_step::create_dir(path, mode)?;
    DirHandle::open(path)?.file().set_permissions(Permissions::from_mode(mode))
}
