//! Open directories. A user who may write beside one could put a link in its place, and so lead root's writes elsewhere.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirEntry, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags, linkat, open, openat, readlinkat, syncfs, unlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use super::step;
use baton_files::file::LINKS_MAX;
use baton_host::mounts;

/// Directory that stays the same one, whatever happens to its name.
pub(crate) struct Anchor(File);

/// Owner and mode of a directory, which say who can reach the files in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    pub(super) user: u32,
    pub(super) group: u32,
    pub(crate) mode: u32,
}

impl Limits {
    pub(crate) fn of(found: &Metadata) -> Self {
        Self { user: found.uid(), group: found.gid(), mode: found.mode() & 0o7777 }
    }

    /// Returns the same limits for readers, with no writer but the daemon.
    pub(super) fn read_only(self) -> Self {
        let own = if self.user == geteuid().as_raw() { 0o700 } else { 0 };
        Self { mode: self.mode & 0o555 | own, ..self }
    }
}

/// Treatment of a directory that is missing on a path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Fail,
    Make,
}

impl Anchor {
    /// Opens an entry of another anchor, and refuses a link in its place.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self(open(path, flags, Mode::empty())?.into()))
    }

    /// Opens the directory at a full path, through no link by which a user could gain anything.
    pub(crate) fn reach(path: &Path) -> io::Result<Self> {
        Self::root()?.follow(path, Missing::Fail)
    }

    /// Like [`Self::reach`], and makes what is missing. Everybody may read that, whatever the daemon's umask is.
    pub(super) fn make(path: &Path) -> io::Result<Self> {
        Self::root()?.follow(path, Missing::Make)
    }

    /// Like [`Self::make`], from this directory.
    pub(super) fn descend(&self, below: &Path) -> io::Result<Self> {
        self.follow(below, Missing::Make)
    }

    /// Returns the facts of the file at a full path, by the rule of [`Self::reach`].
    pub(super) fn examine(path: &Path) -> io::Result<Metadata> {
        resolve(&Self::root()?.0, path, Missing::Fail, &mut { LINKS_MAX })?.metadata()
    }

    fn root() -> io::Result<Self> {
        Self::open(Path::new("/"))
    }

    fn follow(&self, path: &Path, missing: Missing) -> io::Result<Self> {
        let found = resolve(&self.0, path, missing, &mut { LINKS_MAX })?;
        Self::open(&path_of(&found).join("."))
    }

    /// Opens a directory below this one, through no link and no mount.
    pub(crate) fn below(&self, path: &Path) -> io::Result<Self> {
        path.iter().try_fold(Self(self.0.try_clone()?), |parent, name| {
            let child = Self::open(&parent.join(name))?;
            match child.is_on_mount_of(&parent)? {
                true => Ok(child),
                false => Err(io::Error::other(format!("{} is a mount point", name.display()))),
            }
        })
    }

    /// Like [`Self::below`], and makes what is missing.
    pub(crate) fn make_below(&self, path: &Path) -> io::Result<Self> {
        path.iter().try_fold(Self(self.0.try_clone()?), |parent, name| {
            make_directory(&parent.join(name), 0o755)?;
            parent.below(Path::new(name))
        })
    }

    /// Opens an entry into which only the daemon can write, and makes it first if necessary. `shown` is its full path.
    pub(super) fn own(&self, shown: &Path, mode: u32) -> io::Result<Self> {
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

    pub(super) fn path(&self) -> PathBuf {
        path_of(&self.0)
    }

    pub(crate) fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path().join(name)
    }

    /// Gives an entry of another directory the same name here. Among 100,000 files, the way through `/proc` would take seconds.
    pub(super) fn link_from(&self, other: &Self, name: &OsStr) -> io::Result<()> {
        step::take()?;
        Ok(linkat(&other.0, name, &self.0, name, AtFlags::empty())?)
    }

    /// Removes an entry that is no directory.
    pub(super) fn unlink(&self, name: &OsStr) -> io::Result<()> {
        step::take()?;
        Ok(unlinkat(&self.0, name, AtFlags::empty())?)
    }

    /// Opens an entry for reading. Refuses a link, and does not wait for a pipe.
    pub(super) fn open_file(&self, name: &OsStr) -> io::Result<File> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(openat(&self.0, name, flags, Mode::empty())?.into())
    }

    /// Returns the path that the directory has at the moment.
    pub(super) fn real_path(&self) -> io::Result<PathBuf> {
        fs::read_link(self.path())
    }

    /// Returns the names of the entries, in order.
    pub(super) fn names(&self) -> io::Result<Vec<OsString>> {
        let names = fs::read_dir(self.path())?.map(|entry| entry.map(|it| it.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    /// Returns the entries, in the order of their names.
    pub(super) fn entries(&self) -> io::Result<Vec<DirEntry>> {
        let mut entries = fs::read_dir(self.path())?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_cached_key(DirEntry::file_name);
        Ok(entries)
    }

    pub(crate) fn limits(&self) -> io::Result<Limits> {
        Ok(Limits::of(&self.0.metadata()?))
    }

    pub(crate) fn set_limits(&self, limits: Limits) -> io::Result<()> {
        step::take()?;
        fchown(&self.0, Some(limits.user), Some(limits.group))?;
        self.0.set_permissions(Permissions::from_mode(limits.mode))
    }

    /// Returns whether a rename can lead from one directory to the other. A bind mount has the device of its source, so that does not tell.
    pub(super) fn is_on_mount_of(&self, other: &Self) -> io::Result<bool> {
        Ok(mounts::id_of(&self.0)? == mounts::id_of(&other.0)?)
    }

    /// Returns the mount points at this directory and below it, relative to it.
    pub(super) fn mount_points(&self) -> io::Result<Vec<PathBuf>> {
        let (here, all) = (self.real_path()?, mounts::points()?);
        Ok(all.iter().filter_map(|it| Some(it.strip_prefix(&here).ok()?.to_owned())).collect())
    }

    /// Removes an entry that the daemon has made, with all that is in it. Fails at a mount.
    pub(super) fn clear(&self, name: impl AsRef<Path>) -> io::Result<()> {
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

    /// Syncs the file system of the directory. A sync of each file would take far longer.
    pub(super) fn sync(&self) -> io::Result<()> {
        // Tests make thousands of switches, on the file system of a whole machine.
        if cfg!(test) { Ok(()) } else { Ok(syncfs(&self.0)?) }
    }
}

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Makes a directory with exactly this mode, unless its name is taken. `path` leads through an anchor.
pub(super) fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    step::create_dir(path, mode)?;
    Anchor::open(path)?.0.set_permissions(Permissions::from_mode(mode))
}

/// Walks along a path, one name at a time. The link of another user may lead only to what that user owns, as Capistrano's `current` does.
fn resolve(from: &File, path: &Path, missing: Missing, links_left: &mut u32) -> io::Result<File> {
    path.iter().try_fold(from.try_clone()?, |parent, name| {
        // The first name of a full path is the root, which takes the place of the parent.
        let place = path_of(&parent).join(name);
        if missing == Missing::Make {
            make_directory(&place, 0o755)?;
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let entry = File::from(open(&place, flags, Mode::empty())?);
        let found = entry.metadata()?;
        if !found.is_symlink() {
            return Ok(entry);
        }
        *links_left = links_left.checked_sub(1).ok_or(Errno::LOOP)?;
        let target = readlinkat(&entry, "", Vec::new())?;
        let target = Path::new(OsStr::from_bytes(target.as_bytes()));
        let reached = resolve(&parent, target, Missing::Fail, links_left)?;
        if [0, geteuid().as_raw(), reached.metadata()?.uid()].contains(&found.uid()) {
            return Ok(reached);
        }
        Err(io::Error::other(format!(
            "{} is a link of another user than root, and leads to {}, which that user does not own. If that is intended, give the link to root with chown --no-dereference",
            name.display(),
            target.display()
        )))
    })
}
