//! Tree whose top directory stays open. For each of its files, the kernel then walks only the path within the tree.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use baton_protocol::artifact::path::SafePath;
use rustix::fs::{AtFlags, Mode, OFlags, Stat, open, openat, statat};

use baton_files::error::StoreError;
use baton_files::error::{At, in_tree};

pub(super) struct OpenTree {
    pub top: OwnedFd,
    dir: PathBuf,
}

impl OpenTree {
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let top = open(dir, flags, Mode::empty()).at("open", dir)?;
        Ok(Self { top, dir: dir.to_owned() })
    }

    /// Returns the full path of an entry.
    pub fn path(&self, entry: &SafePath) -> PathBuf {
        in_tree(&self.dir, entry)
    }

    /// Returns the facts of an entry, without following a link.
    pub fn stat(&self, entry: &SafePath) -> io::Result<Stat> {
        Ok(statat(&self.top, entry.as_str(), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Opens an entry for reading. Refuses a link, and does not wait for a pipe.
    pub fn read(&self, entry: &SafePath) -> io::Result<File> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(openat(&self.top, entry.as_str(), flags, Mode::empty())?.into())
    }
}
