//! Record of what baton has put into a view. All else there belongs to somebody.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use baton_host::hash_cache::HashCache;
use baton_host::store::{digest, read_digest};
use baton_mesh::chunk::ChunkRef;
use rustix::fs::{Mode, OFlags, open};
use serde::{Deserialize, Serialize};

use super::anchor::{Anchor, Limits};

/// Size below which a file is read with one call.
const SMALL_BYTES: u64 = 64 * 1024;

/// Files of several chunks whose hashes are kept, in about 4 MiB.
const WHOLE_HASHES_MAX: usize = 50_000;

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

/// Contents of the files of the views, which share most of them.
#[derive(Debug)]
pub(super) struct Hashes {
    /// Files that are unchanged since the daemon has read them.
    pub(super) cache: Arc<HashCache>,
    /// Files that this switch has read. The cache takes none that is very new, or on a network.
    of_switch: Mutex<HashMap<Version, blake3::Hash>>,
}

/// Device, inode, length and time of a file. With the last two, an inode that has been used again is not mistaken for the old file.
type Version = (u64, u64, u64, i64, i64);

impl Hashes {
    pub(super) fn new(cache: Arc<HashCache>) -> Self {
        Self { cache, of_switch: Mutex::default() }
    }

    /// Returns the content of an entry, without following a link.
    pub(super) fn of(&self, path: &Path) -> io::Result<Content> {
        self.of_found(path, &path.symlink_metadata()?)
    }

    /// Like [`Self::of`], for an entry that has just been looked at.
    pub(super) fn of_found(&self, path: &Path, found: &Metadata) -> io::Result<Content> {
        match found.is_file() {
            true => self.known_or(found, || hash(open_plain(path)?, found.len())),
            false => read(path, found),
        }
    }

    /// Like [`Self::of_found`], for a plain file that is open.
    pub(super) fn of_open(&self, file: File, found: &Metadata) -> io::Result<Content> {
        self.known_or(found, || hash(file, found.len()))
    }

    fn known_or(
        &self,
        found: &Metadata,
        read: impl FnOnce() -> io::Result<blake3::Hash>,
    ) -> io::Result<Content> {
        let version = (found.dev(), found.ino(), found.len(), found.mtime(), found.mtime_nsec());
        let of_switch = || self.of_switch.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(hash) =
            self.cache.get(found.into()).or_else(|| of_switch().get(&version).copied())
        {
            return Ok(Content::File(hash));
        }
        let hash = self.cache.read(found.into(), read)?;
        of_switch().insert(version, hash);
        Ok(Content::File(hash))
    }
}

/// Hashes of whole files, by the digest of their chunks. A record has the first, and a manifest only the chunks.
#[derive(Debug, Default)]
pub(super) struct WholeHashes(Mutex<HashMap<blake3::Hash, blake3::Hash>>);

impl WholeHashes {
    /// Returns the content of a stored file that is meant to have these chunks.
    pub(super) fn of(&self, chunks: &[ChunkRef], path: &Path) -> io::Result<Content> {
        let all = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(hash) = all().get(&digest(chunks)) {
            return Ok(Content::File(*hash));
        }
        let mut hasher = blake3::Hasher::new();
        // The hash of a damaged file must not outlast its repair.
        let Ok(digest) = read_digest(&open_plain(path)?, chunks, |bytes| _ = hasher.update(bytes))
        else {
            return content_of(path);
        };
        let mut all = all();
        if all.len() >= WHOLE_HASHES_MAX {
            all.clear();
        }
        Ok(Content::File(*all.entry(digest).or_insert(hasher.finalize())))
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
    hash(open_plain(path)?, found.len()).map(Content::File)
}

/// Opens a file. The owner of its directory could put a link or a pipe there at any moment.
fn open_plain(path: &Path) -> io::Result<File> {
    Ok(open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn hash(file: File, len: u64) -> io::Result<blake3::Hash> {
    if len < SMALL_BYTES {
        // The further byte shows whether the file has grown.
        let mut bytes = vec![0; len as usize + 1];
        if file.read_at(&mut bytes, 0)? as u64 == len {
            bytes.pop();
            return Ok(blake3::hash(&bytes));
        }
    }
    Ok(blake3::Hasher::new().update_reader(file)?.finalize())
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
