//! Changes below an open directory. Each is a [`fs_step`], after which the daemon may be killed.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

pub(crate) use baton_host::dir_handle::{DirHandle, DirPermissions};
use rustix::fs::{AtFlags, unlinkat};
use rustix::process::geteuid;

use super::fs_step;

/// Changes below an [`DirHandle`].
pub(crate) trait DirOps: Sized {
    /// Like [`DirHandle::open_checked`], and makes what is missing. Everybody may read that, whatever the daemon's umask is.
    fn open_or_create(path: &Path) -> io::Result<Self>;

    /// Like [`Self::open_or_create`], from this directory.
    fn follow_or_create(&self, below: &Path) -> io::Result<Self>;

    /// Like [`DirHandle::open_subdir`], and makes what is missing.
    fn create_subdir(&self, path: &Path) -> io::Result<Self>;

    /// Opens an entry into which only the daemon can write, and makes it first if necessary. `full_path` is its full path.
    fn protected_subdir(&self, full_path: &Path, mode: u32) -> io::Result<Self>;

    /// Gives an entry of another directory the same name here.
    fn link_from(&self, other: &Self, name: &OsStr) -> io::Result<()>;

    /// Removes an entry that is no directory.
    fn unlink(&self, name: &OsStr) -> io::Result<()>;

    fn set_permissions(&self, limits: DirPermissions) -> io::Result<()>;

    /// Removes an entry that the daemon has made, with all that is in it. Fails at a mount.
    fn remove_all(&self, name: impl AsRef<Path>) -> io::Result<()>;

    /// Syncs the file system of the directory. A sync of each file would take far longer.
    fn sync(&self) -> io::Result<()>;
}

impl DirOps for DirHandle {
    fn open_or_create(path: &Path) -> io::Result<Self> {
        Self::root()?.follow_or_create(path)
    }

    fn follow_or_create(&self, below: &Path) -> io::Result<Self> {
        self.open_relative(below, |it| make_directory(it, 0o755))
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
        let (found, full_path) = (handle.permissions()?, full_path.display());
        if found.user != geteuid().as_raw() || found.mode & 0o022 != 0 {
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

    fn set_permissions(&self, limits: DirPermissions) -> io::Result<()> {
        fs_step::fault_point()?;
        fchown(self.file(), Some(limits.user), Some(limits.group))?;
        self.file().set_permissions(Permissions::from_mode(limits.mode))
    }

    fn remove_all(&self, name: impl AsRef<Path>) -> io::Result<()> {
        let path = self.join(&name);
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => {
                let inner = self.open_subdir(name.as_ref())?;
                inner.names()?.iter().try_for_each(|name| inner.remove_all(name))?;
                fs_step::remove_dir(&path)
            }
            Ok(_) => fs_step::remove_file(&path),
            Err(_) => Ok(()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        // Tests make thousands of switches, on the file system of a whole machine.
        if cfg!(test) { Ok(()) } else { baton_host::kernel::sync_file_system(self.file()) }
    }
}

/// Makes a directory with exactly this mode, unless its name is taken. `path` leads through an anchor.
pub(super) fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    fs_step::create_dir(path, mode)?;
    DirHandle::open(path)?.file().set_permissions(Permissions::from_mode(mode))
}
