//! Changes below an open directory. Each is a [`step`], after which the daemon may be killed.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

pub(crate) use baton_host::anchor::{Anchor, Limits};
use rustix::fs::{AtFlags, unlinkat};
use rustix::process::geteuid;

use super::step;

/// Changes below an [`Anchor`].
pub(crate) trait Changes: Sized {
    /// Like [`Anchor::reach`], and makes what is missing. Everybody may read that, whatever the daemon's umask is.
    fn make(path: &Path) -> io::Result<Self>;

    /// Like [`Self::make`], from this directory.
    fn descend(&self, below: &Path) -> io::Result<Self>;

    /// Like [`Anchor::below`], and makes what is missing.
    fn make_below(&self, path: &Path) -> io::Result<Self>;

    /// Opens an entry into which only the daemon can write, and makes it first if necessary. `shown` is its full path.
    fn own(&self, shown: &Path, mode: u32) -> io::Result<Self>;

    /// Gives an entry of another directory the same name here.
    fn link_from(&self, other: &Self, name: &OsStr) -> io::Result<()>;

    /// Removes an entry that is no directory.
    fn unlink(&self, name: &OsStr) -> io::Result<()>;

    fn set_limits(&self, limits: Limits) -> io::Result<()>;

    /// Removes an entry that the daemon has made, with all that is in it. Fails at a mount.
    fn clear(&self, name: impl AsRef<Path>) -> io::Result<()>;

    /// Syncs the file system of the directory. A sync of each file would take far longer.
    fn sync(&self) -> io::Result<()>;
}

impl Changes for Anchor {
    fn make(path: &Path) -> io::Result<Self> {
        Self::root()?.descend(path)
    }

    fn descend(&self, below: &Path) -> io::Result<Self> {
        self.follow(below, |it| make_directory(it, 0o755))
    }

    fn make_below(&self, path: &Path) -> io::Result<Self> {
        self.below_with(path, |it| make_directory(it, 0o755))
    }

    fn link_from(&self, other: &Self, name: &OsStr) -> io::Result<()> {
        step::take().and_then(|()| self.hard_link(other, name))
    }

    fn own(&self, shown: &Path, mode: u32) -> io::Result<Self> {
        let path = self.join(shown.file_name().unwrap_or_default());
        make_directory(&path, mode)?;
        let anchor = Self::open(&path)?;
        let (found, shown) = (anchor.limits()?, shown.display());
        if found.user != geteuid().as_raw() || found.mode & 0o022 != 0 {
            return Err(io::Error::other(format!(
                "other users can write into {shown}: chown --no-dereference root {shown} && chmod {mode:o} {shown}"
            )));
        }
        Ok(anchor)
    }

    fn unlink(&self, name: &OsStr) -> io::Result<()> {
        step::take()?;
        Ok(unlinkat(self.file(), name, AtFlags::empty())?)
    }

    fn set_limits(&self, limits: Limits) -> io::Result<()> {
        step::take()?;
        fchown(self.file(), Some(limits.user), Some(limits.group))?;
        self.file().set_permissions(Permissions::from_mode(limits.mode))
    }

    fn clear(&self, name: impl AsRef<Path>) -> io::Result<()> {
        let path = self.join(&name);
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => {
                let inner = self.below(name.as_ref())?;
                inner.names()?.iter().try_for_each(|name| inner.clear(name))?;
                step::remove_dir(&path)
            }
            Ok(_) => step::remove_file(&path),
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
    step::create_dir(path, mode)?;
    Anchor::open(path)?.file().set_permissions(Permissions::from_mode(mode))
}
