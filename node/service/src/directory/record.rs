//! Record of what baton has put into a view. All else there belongs to somebody.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::fs::{Mode, OFlags, open};
use serde::{Deserialize, Serialize};

use super::anchor::{Anchor, Limits};

/// Size below which a file is read with one call.
const SMALL_BYTES: u64 = 64 * 1024;

/// Content of an entry that is no directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Content {
    /// File with this BLAKE3 hash. Its time and size would miss an edit by `cp -p`.
    File(#[serde(with = "hexadecimal")] blake3::Hash),
    /// Link to this path.
    Link(String),
    /// Socket, pipe or device.
    Other,
}

/// Form of a hash in a record.
mod hexadecimal {
    use serde::de::{Deserialize as _, Deserializer, Error as _};

    pub fn serialize<S: serde::Serializer>(hash: &blake3::Hash, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&hash.to_hex())
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<blake3::Hash, D::Error> {
        blake3::Hash::from_hex(<&str>::deserialize(from)?).map_err(D::Error::custom)
    }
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
        self.has_made(path, content) || self.kept.get(&*path.to_string_lossy()) == Some(content)
    }

    pub(super) fn has_made(&self, path: &Path, content: &Content) -> bool {
        self.made.get(&*path.to_string_lossy()) == Some(content)
    }
}

/// Contents of the files that one switch has read, by inode. The views share most of their files.
#[derive(Debug, Default)]
pub(super) struct Hashes(Mutex<HashMap<Version, Known>>);

/// Content of a file, as it was read.
#[derive(Debug)]
struct Known {
    content: Content,
    /// The ctime at the last look. Each link that baton makes or removes changes it.
    changed: (i64, i64),
    /// Whether that look was before this switch, so that the file must still have that ctime.
    is_earlier: bool,
}

/// Device, inode, length and time of a file. With the last two, an inode that has been used again is not mistaken for the old file.
type Version = (u64, u64, u64, i64, i64);

impl Hashes {
    /// Returns the content of an entry, without following a link.
    pub(super) fn of(&self, path: &Path) -> io::Result<Content> {
        self.of_found(path, &path.symlink_metadata()?)
    }

    /// Like [`Self::of`], for an entry that has just been looked at.
    pub(super) fn of_found(&self, path: &Path, found: &Metadata) -> io::Result<Content> {
        self.known_or(found, || read(path, found))
    }

    /// Like [`Self::of_found`], for a plain file that is open.
    pub(super) fn of_open(&self, file: File, found: &Metadata) -> io::Result<Content> {
        self.known_or(found, || hash(file, found.len()))
    }

    fn known_or(
        &self,
        found: &Metadata,
        read: impl FnOnce() -> io::Result<Content>,
    ) -> io::Result<Content> {
        let version = (found.dev(), found.ino(), found.len(), found.mtime(), found.mtime_nsec());
        let changed = (found.ctime(), found.ctime_nsec());
        if let Some(known) = self
            .all()
            .get_mut(&version)
            .filter(|it| found.is_file() && (!it.is_earlier || it.changed == changed))
        {
            (known.changed, known.is_earlier) = (changed, false);
            return Ok(known.content.clone());
        }
        let content = read()?;
        self.all().insert(version, Known { content: content.clone(), changed, is_earlier: false });
        Ok(content)
    }

    /// Adds what was read some time ago.
    pub(super) fn add_earlier(&self, earlier: &Self) {
        let mut all = self.all();
        for (version, known) in earlier.all().drain() {
            all.entry(version).or_insert(Known { is_earlier: true, ..known });
        }
    }

    fn all(&self) -> MutexGuard<'_, HashMap<Version, Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
    hash(open(path, flags, Mode::empty())?.into(), found.len())
}

fn hash(file: File, len: u64) -> io::Result<Content> {
    if len < SMALL_BYTES {
        // The further byte shows whether the file has grown.
        let mut bytes = vec![0; len as usize + 1];
        if file.read_at(&mut bytes, 0)? as u64 == len {
            bytes.pop();
            return Ok(Content::File(blake3::hash(&bytes)));
        }
    }
    Ok(Content::File(blake3::Hasher::new().update_reader(file)?.finalize()))
}

/// Calls `visit` with the place, the path and the facts of each entry below `here` that is no directory. Follows no link, and fails at a mount.
pub(super) fn walk(
    here: &Anchor,
    parent: &Path,
    visit: &mut impl FnMut(&Path, PathBuf, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    for entry in here.entries()? {
        let (name, found) = (entry.file_name(), entry.metadata()?);
        let path = parent.join(&name);
        match found.is_dir() {
            true => walk(&here.below(Path::new(&name))?, &path, visit)?,
            false => visit(&entry.path(), path, &found)?,
        }
    }
    Ok(())
}
