//! Record of what baton has put into a view. All else there belongs to somebody.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::fs::{self, DirEntry, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, open};
use serde::{Deserialize, Serialize};

use super::anchor::{Anchor, Limits};

/// Content of an entry that is no directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Content {
    /// File with this BLAKE3 hash. Its time and size would miss an edit by `cp -p`.
    File(String),
    /// Link to this path.
    Link(String),
    /// Socket, pipe or device.
    Other,
}

/// Entries of a view that may be deleted while they have this content.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    /// Name of the view. An older baton may have given its number to another one.
    pub(super) view: String,
    /// Owner and mode of the view, as baton has last seen them.
    pub(super) limits: Limits,
    /// Entries of the release.
    pub(super) made: BTreeMap<String, Content>,
    /// Entries of users, which have a second name in the home.
    pub(super) kept: BTreeMap<String, Content>,
}

/// Returns the key of a path in a record. No release has a name that is not UTF-8.
pub(super) fn key(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl Record {
    pub(super) fn new(view: String, limits: Limits) -> Self {
        Self { view, limits, made: BTreeMap::new(), kept: BTreeMap::new() }
    }

    pub(super) fn has(&self, path: &Path, content: &Content) -> bool {
        [&self.made, &self.kept].iter().any(|it| it.get(&key(path)) == Some(content))
    }
}

/// Contents of the files that one switch has read, by inode. The views share most of their files.
#[derive(Default)]
pub(super) struct Hashes(RefCell<HashMap<Version, Content>>);

/// Device, inode, length and time of a file. With the last two, an inode that has been used again is not mistaken for the old file.
type Version = (u64, u64, u64, i64, i64);

impl Hashes {
    /// Returns the content of an entry, without following a link.
    pub(super) fn of(&self, path: &Path) -> io::Result<Content> {
        self.of_found(path, &path.symlink_metadata()?)
    }

    /// Like [`Self::of`], for an entry that has just been looked at.
    pub(super) fn of_found(&self, path: &Path, found: &Metadata) -> io::Result<Content> {
        let version = (found.dev(), found.ino(), found.len(), found.mtime(), found.mtime_nsec());
        if let Some(known) = self.0.borrow().get(&version).filter(|_| found.is_file()) {
            return Ok(known.clone());
        }
        let content = read(path, found)?;
        self.0.borrow_mut().insert(version, content.clone());
        Ok(content)
    }
}

/// Reads the content of an entry anew.
pub(super) fn content_of(path: &Path) -> io::Result<Content> {
    read(path, &path.symlink_metadata()?)
}

fn read(path: &Path, found: &Metadata) -> io::Result<Content> {
    if found.is_symlink() {
        return Ok(Content::Link(key(&fs::read_link(path)?)));
    } else if !found.is_file() {
        return Ok(Content::Other);
    }
    // The owner of the directory could put a link or a pipe there in between.
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(open(path, flags, Mode::empty())?);
    Ok(Content::File(blake3::Hasher::new().update_reader(file)?.finalize().to_string()))
}

/// Calls `visit` with the place, the path and the facts of each entry below `here` that is no directory. Follows no link, and fails at a mount.
pub(super) fn walk(
    here: &Anchor,
    parent: &Path,
    visit: &mut impl FnMut(&Path, PathBuf, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let mut entries = fs::read_dir(here.path())?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_cached_key(DirEntry::file_name);
    for entry in entries {
        let (name, found) = (entry.file_name(), entry.metadata()?);
        let path = parent.join(&name);
        match found.is_dir() {
            true => walk(&here.below(Path::new(&name))?, &path, visit)?,
            false => visit(&entry.path(), path, &found)?,
        }
    }
    Ok(())
}
