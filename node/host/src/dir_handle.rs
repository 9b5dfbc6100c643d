//! Directory handles, for file access that is safe from symlink attacks.
//!
//! A user who can write to the parent of a directory could replace the directory with a symlink,
//! and so redirect root's writes. An open handle prevents that. It is also faster, because the
//! kernel resolves only the part of a path below the handle.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirEntry, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_files::file::LINKS_MAX;
use rustix::fs::{AtFlags, Mode, OFlags, Stat, linkat, open, openat, readlinkat, statat};
use rustix::io::Errno;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use crate::{kernel, mounts};

/// An open directory. It refers to the same directory even if that directory is renamed or
/// replaced.
#[derive(Debug)]
pub struct DirHandle(File);

/// Owner and mode of a directory, which decide who can access the files in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirPermissions {
    pub user: u32,
    pub group: u32,
    /// Permission bits.
    pub mode: u32,
}

impl DirPermissions {
    pub fn from_metadata(metadata: &Metadata) -> Self {
        Self { user: metadata.uid(), group: metadata.gid(), mode: metadata.mode() & 0o7777 }
    }

    /// Returns permissions that keep all read access, but let only the daemon write.
    #[must_use]
    pub fn read_only(self) -> Self {
        let owner_bits = if self.user == geteuid().as_raw() { 0o700 } else { 0 };
        Self { mode: self.mode & 0o555 | owner_bits, ..self }
    }
}

/// Callback that receives each path component before it is opened, and may create a directory
/// there.
pub type CreateDirFn = fn(&Path) -> io::Result<()>;

const CREATE_NOTHING: CreateDirFn = |_| Ok(());

impl DirHandle {
    /// Opens a directory. Fails if the last component of the path is a symlink.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self(open(path, flags, Mode::empty())?.into()))
    }

    /// Opens the directory at an absolute path. A symlink on the way is followed only if it belongs
    /// to root, to the daemon's user, or to the owner of its target.
    pub fn open_checked(path: &Path) -> io::Result<Self> {
        Self::root()?.open_relative(path, CREATE_NOTHING)
    }

    /// Returns the metadata of the file at an absolute path. Symlinks are checked as in
    /// [`Self::open_checked`].
    pub fn metadata_checked(path: &Path) -> io::Result<Metadata> {
        resolve(&Self::root()?.0, path, CREATE_NOTHING, &mut { LINKS_MAX })?.metadata()
    }

    pub fn root() -> io::Result<Self> {
        Self::open(Path::new("/"))
    }

    /// Opens the directory at a path relative to this one. Symlinks are checked as in
    /// [`Self::open_checked`].
    pub fn open_relative(&self, path: &Path, create_dir: CreateDirFn) -> io::Result<Self> {
        let directory = resolve(&self.0, path, create_dir, &mut { LINKS_MAX })?;
        Self::open(&proc_fd_path(&directory).join("."))
    }

    /// Opens a subdirectory without following a symlink or crossing a mount point.
    pub fn open_subdir(&self, path: &Path) -> io::Result<Self> {
        // The slow fallback also works on older kernels, and its error names the offending
        // component.
        kernel::open_below(&self.0, path)
            .map(Self)
            .or_else(|_| self.open_subdir_with(path, CREATE_NOTHING))
    }

    /// Like [`Self::open_subdir`], but uses the callback to create missing directories.
    pub fn open_subdir_with(&self, path: &Path, create_dir: CreateDirFn) -> io::Result<Self> {
        path.iter().try_fold(Self(self.0.try_clone()?), |parent, name| {
            create_dir(&parent.join(name))?;
            let child = Self::open(&parent.join(name))?;
            match child.is_on_same_mount(&parent)? {
                true => Ok(child),
                false => Err(io::Error::other(format!("{} is a mount point", name.display()))),
            }
        })
    }

    pub fn file(&self) -> &File {
        &self.0
    }

    /// Returns a path under `/proc/self/fd`, which is valid for as long as the handle is open.
    pub fn path(&self) -> PathBuf {
        proc_fd_path(&self.0)
    }

    /// Returns the path of an entry, based on [`Self::path`].
    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path().join(name)
    }

    /// Returns the metadata of an entry, without following a symlink.
    pub fn stat(&self, entry: impl AsRef<Path>) -> io::Result<Stat> {
        Ok(statat(&self.0, entry.as_ref(), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Opens an entry for reading. Fails on a symlink, and does not block on a FIFO.
    pub fn open_file(&self, entry: impl AsRef<Path>) -> io::Result<File> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(openat(&self.0, entry.as_ref(), flags, Mode::empty())?.into())
    }

    /// Hard-links an entry of `other` into this directory, under the same name. Paths through
    /// `/proc` would cost seconds for 100,000 files.
    pub fn hard_link(&self, other: &Self, entry: impl AsRef<Path>) -> io::Result<()> {
        Ok(linkat(&other.0, entry.as_ref(), &self.0, entry.as_ref(), AtFlags::empty())?)
    }

    /// Returns the path that the directory has at the moment.
    pub fn real_path(&self) -> io::Result<PathBuf> {
        fs::read_link(self.path())
    }

    /// Returns the names of the entries, sorted.
    pub fn names(&self) -> io::Result<Vec<OsString>> {
        Ok(self.entries()?.iter().map(DirEntry::file_name).collect())
    }

    /// Returns the entries, sorted by name.
    pub fn entries(&self) -> io::Result<Vec<DirEntry>> {
        let mut entries = fs::read_dir(self.path())?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_cached_key(DirEntry::file_name);
        Ok(entries)
    }

    pub fn permissions(&self) -> io::Result<DirPermissions> {
        Ok(DirPermissions::from_metadata(&self.0.metadata()?))
    }

    /// Returns whether both directories are on the same mount, so that files can be renamed between
    /// them.
    pub fn is_on_same_mount(&self, other: &Self) -> io::Result<bool> {
        Ok(baton_files::mount::id(&self.0)? == baton_files::mount::id(&other.0)?)
    }

    /// Returns the mount points at this directory and below it, relative to it.
    pub fn mount_points(&self) -> io::Result<Vec<PathBuf>> {
        let (own_path, mount_points) = (self.real_path()?, mounts::points()?);
        Ok(mount_points
            .iter()
            .filter_map(|point| Some(point.strip_prefix(&own_path).ok()?.to_owned()))
            .collect())
    }
}

fn proc_fd_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Resolves a path one component at a time. Another user's symlink may point only to something that
/// this user owns, as Capistrano's `current` does.
fn resolve(
    from: &File,
    path: &Path,
    create_dir: CreateDirFn,
    links_left: &mut u32,
) -> io::Result<File> {
    path.iter().try_fold(from.try_clone()?, |parent, name| {
        // The first component of an absolute path is `/`, which replaces the parent in `join`.
        let entry_path = proc_fd_path(&parent).join(name);
        create_dir(&entry_path)?;
        let entry = kernel::open_entry(&entry_path)?;
        let metadata = entry.metadata()?;
        if !metadata.is_symlink() {
            return Ok(entry);
        }
        *links_left = links_left.checked_sub(1).ok_or(Errno::LOOP)?;
        let target = readlinkat(&entry, "", Vec::new())?;
        let target = Path::new(OsStr::from_bytes(target.as_bytes()));
        let target_file = resolve(&parent, target, CREATE_NOTHING, links_left)?;
        // The link must belong to root, to the daemon's user, or to the owner of its target.
        if [0, geteuid().as_raw(), target_file.metadata()?.uid()].contains(&metadata.uid()) {
            return Ok(target_file);
        }
        Err(io::Error::other(format!(
            "{} is a link of another user than root, and leads to {}, which that user does not own. If that is intended, give the link to root with chown --no-dereference",
            name.display(),
            target.display()
        )))
    })
}
