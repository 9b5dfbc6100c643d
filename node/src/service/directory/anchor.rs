//! Open directories. A user who may write beside one could put a link in its place, and so lead root's writes elsewhere.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, open, readlinkat, syncfs};
use rustix::process::geteuid;

/// Directory that stays the same one, whatever happens to its name.
pub(super) struct Anchor(File);

impl Anchor {
    /// Opens a directory, and refuses a link in its place.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self(open(path, flags, Mode::empty())?.into()))
    }

    /// Opens a directory into which only the daemon can write, and makes it first if necessary.
    pub(super) fn own(path: &Path) -> io::Result<Self> {
        make_public(path)?;
        let anchor = Self::open(path)?;
        let found = anchor.0.metadata()?;
        if found.uid() != geteuid().as_raw() || found.mode() & 0o022 != 0 {
            let path = path.display();
            return Err(io::Error::other(format!(
                "other users can write into {path}: chown --no-dereference root {path} && chmod 755 {path}"
            )));
        }
        Ok(anchor)
    }

    /// Opens the directory at `below`, and makes what is missing of it. Only links of the daemon's own user are followed.
    pub(super) fn descend(self, below: &Path) -> io::Result<Self> {
        below.iter().try_fold(self, |parent, name| {
            let path = parent.join(name);
            make_public(&path)?;
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let entry = File::from(open(&path, flags, Mode::empty())?);
            match entry.metadata()? {
                found if !found.is_symlink() => Self::open(&path),
                found if found.uid() == geteuid().as_raw() => {
                    let target = readlinkat(&entry, "", Vec::new())?;
                    Self::open(&parent.join(OsStr::from_bytes(target.as_bytes())).canonicalize()?)
                }
                _ => Err(io::Error::other(format!(
                    "{} is a link of another user than root",
                    name.display()
                ))),
            }
        })
    }

    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    pub(super) fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path().join(name)
    }

    /// Syncs the file system of the directory. A sync of each file would take far longer.
    pub(super) fn sync(&self) -> io::Result<()> {
        Ok(syncfs(&self.0)?)
    }
}

/// Makes a directory and its parents, which everybody may read whatever the daemon's umask is.
pub(super) fn make_public(path: &Path) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), make_public)?;
    fs::create_dir(path)?;
    Anchor::open(path)?.0.set_permissions(Permissions::from_mode(0o755))
}
