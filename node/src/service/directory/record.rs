//! Record of what baton has put into a view. All else there belongs to somebody.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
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
pub(super) struct Hashes(RefCell<BTreeMap<Version, Content>>);

/// Device, inode, length and time of a file. With the last two, an inode that has been used again is not mistaken for the old file.
type Version = (u64, u64, u64, i64, i64);

impl Hashes {
    /// Returns the content of an entry, without following a link.
    pub(super) fn of(&self, path: &Path) -> io::Result<Content> {
        let found = path.symlink_metadata()?;
        let version = (found.dev(), found.ino(), found.len(), found.mtime(), found.mtime_nsec());
        if let Some(known) = self.0.borrow().get(&version).filter(|_| found.is_file()) {
            return Ok(known.clone());
        }
        let content = content_of(path)?;
        self.0.borrow_mut().insert(version, content.clone());
        Ok(content)
    }
}

/// Reads the content of an entry anew.
pub(super) fn content_of(path: &Path) -> io::Result<Content> {
    match path.symlink_metadata()? {
        found if found.is_symlink() => return Ok(Content::Link(key(&fs::read_link(path)?))),
        found if !found.is_file() => return Ok(Content::Other),
        _ => {}
    }
    // The owner of the directory could put a link or a pipe there in between.
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(open(path, flags, Mode::empty())?);
    Ok(Content::File(blake3::Hasher::new().update_reader(file)?.finalize().to_string()))
}

/// Calls `visit` with the place and the path of each entry below `here` that is no directory. Follows no link, and fails at a mount.
pub(super) fn walk(
    here: &Anchor,
    parent: &Path,
    visit: &mut impl FnMut(&Path, PathBuf) -> io::Result<()>,
) -> io::Result<()> {
    for name in here.names()? {
        let (place, path) = (here.join(&name), parent.join(&name));
        match place.symlink_metadata()?.is_dir() {
            true => walk(&here.below(Path::new(&name))?, &path, visit)?,
            false => visit(&place, path)?,
        }
    }
    Ok(())
}
