//! Records which files baton put into a view (a copy of a release), with their hashes. Any other
//! file in a view is user data, and must not be lost.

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

use super::dir_ops::{DirHandle, DirPermissions};

/// Size below which a file is read with one call.
const SMALL_BYTES: u64 = 64 * 1024;

/// Limit on the cached hashes of multi-chunk files, about 4 MiB.
const WHOLE_HASHES_MAX: usize = 50_000;

/// Content of an entry that is not a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum EntryContent {
    /// File with this BLAKE3 hash. Comparing only time and size would miss an edit by `cp -p`.
    File(#[serde(with = "hexadecimal")] blake3::Hash),
    /// Link to this path.
    Link(String),
    /// Socket, pipe or device.
    Other,
}

/// Serializes a hash as a hex string.
mod hexadecimal {
    use serde::de::{Deserialize as _, Deserializer, Error as _};

    pub fn serialize<S: serde::Serializer>(
        hash: &blake3::Hash,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hash.to_hex())
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(deserializer: D) -> Result<blake3::Hash, D::Error> {
        blake3::Hash::from_hex(<&str>::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// Entries of a view that may be deleted, as long as they still have the recorded content.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ViewRecord {
    /// Name of the view. An older baton may have given its number to another one.
    pub(super) view: String,
    /// Owner and mode of the view when baton last checked.
    #[serde(rename = "limits")]
    pub(super) permissions: DirPermissions,
    /// Entries that baton copied from the release.
    #[serde(rename = "made")]
    pub(super) release_entries: BTreeMap<String, EntryContent>,
    /// Entries that users wrote, and that are already hard-linked into the user data directory.
    #[serde(rename = "kept")]
    pub(super) archived_entries: BTreeMap<String, EntryContent>,
}

/// The lossy conversion is safe, because all paths in a release are UTF-8.
pub(super) fn record_key(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl ViewRecord {
    pub(super) fn new(view: String, permissions: DirPermissions) -> Self {
        Self {
            view,
            permissions,
            release_entries: BTreeMap::new(),
            archived_entries: BTreeMap::new(),
        }
    }

    pub(super) fn contains(&self, path: &Path, content: &EntryContent) -> bool {
        self.is_from_release(path, content)
            || self.archived_entries.get(&*path.to_string_lossy()) == Some(content)
    }

    pub(super) fn is_from_release(&self, path: &Path, content: &EntryContent) -> bool {
        self.release_entries.get(&*path.to_string_lossy()) == Some(content)
    }
}

/// Hashes the files in views, with caching, because the views share most of their files.
#[derive(Debug)]
pub(super) struct ContentHasher {
    /// Hashes of files that are unchanged since the daemon read them.
    pub(super) cache: Arc<HashCache>,
    /// Hashes computed during this switch. `cache` rejects files that are very new or on a network
    /// file system.
    switch_cache: Mutex<HashMap<FileVersion, blake3::Hash>>,
}

/// Device, inode, length and mtime. Length and mtime keep a reused inode from being mistaken for
/// the old file.
type FileVersion = (u64, u64, u64, i64, i64);

impl ContentHasher {
    pub(super) fn new(cache: Arc<HashCache>) -> Self {
        Self { cache, switch_cache: Mutex::default() }
    }

    /// Returns the content of an entry, without following a link.
    pub(super) fn content(&self, path: &Path) -> io::Result<EntryContent> {
        self.content_with_metadata(path, &path.symlink_metadata()?)
    }

    /// Like [`Self::content`], when the caller already has the entry's metadata.
    pub(super) fn content_with_metadata(
        &self,
        path: &Path,
        metadata: &Metadata,
    ) -> io::Result<EntryContent> {
        match metadata.is_file() {
            true => self.cached_or_read(metadata, || hash(open_nofollow(path)?, metadata.len())),
            false => read(path, metadata),
        }
    }

    /// Like [`Self::content_with_metadata`], for an open regular file.
    pub(super) fn content_of_open_file(
        &self,
        file: File,
        metadata: &Metadata,
    ) -> io::Result<EntryContent> {
        self.cached_or_read(metadata, || hash(file, metadata.len()))
    }

    fn cached_or_read(
        &self,
        metadata: &Metadata,
        read: impl FnOnce() -> io::Result<blake3::Hash>,
    ) -> io::Result<EntryContent> {
        let version = (
            metadata.dev(),
            metadata.ino(),
            metadata.len(),
            metadata.mtime(),
            metadata.mtime_nsec(),
        );
        let switch_cache = || self.switch_cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(hash) =
            self.cache.get(metadata.into()).or_else(|| switch_cache().get(&version).copied())
        {
            return Ok(EntryContent::File(hash));
        }
        let hash = self.cache.read(metadata.into(), read)?;
        switch_cache().insert(version, hash);
        Ok(EntryContent::File(hash))
    }
}

/// Maps the digest of a file's chunks to the hash of the whole file. A record needs the whole-file
/// hash, but a manifest has only the chunks.
#[derive(Debug, Default)]
pub(super) struct FileHashCache(Mutex<HashMap<blake3::Hash, blake3::Hash>>);

impl FileHashCache {
    /// Returns the content of a file in the store that should consist of `chunks`.
    pub(super) fn content(&self, chunks: &[ChunkRef], path: &Path) -> io::Result<EntryContent> {
        let lock_hashes = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(hash) = lock_hashes().get(&digest(chunks)) {
            return Ok(EntryContent::File(*hash));
        }
        let mut hasher = blake3::Hasher::new();
        // Do not cache the hash of a damaged file: it would be wrong after the repair.
        let Ok(digest) =
            read_digest(&open_nofollow(path)?, chunks, |bytes| _ = hasher.update(bytes))
        else {
            return read_uncached(path);
        };
        let mut hashes = lock_hashes();
        if hashes.len() >= WHOLE_HASHES_MAX {
            hashes.clear();
        }
        Ok(EntryContent::File(*hashes.entry(digest).or_insert(hasher.finalize())))
    }
}

pub(super) fn read_uncached(path: &Path) -> io::Result<EntryContent> {
    read(path, &path.symlink_metadata()?)
}

fn read(path: &Path, metadata: &Metadata) -> io::Result<EntryContent> {
    if metadata.is_symlink() {
        return Ok(EntryContent::Link(record_key(&fs::read_link(path)?)));
    } else if !metadata.is_file() {
        return Ok(EntryContent::Other);
    }
    hash(open_nofollow(path)?, metadata.len()).map(EntryContent::File)
}

/// Opens a file without following a symlink or blocking on a pipe. The directory's owner could swap
/// in either at any moment.
fn open_nofollow(path: &Path) -> io::Result<File> {
    Ok(open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn hash(file: File, len: u64) -> io::Result<blake3::Hash> {
    if len < SMALL_BYTES {
        // The extra byte detects a file that has grown.
        let mut bytes = vec![0; len as usize + 1];
        if file.read_at(&mut bytes, 0)? as u64 == len {
            bytes.pop();
            return Ok(blake3::hash(&bytes));
        }
    }
    Ok(blake3::Hasher::new().update_reader(file)?.finalize())
}

/// Calls `visit` with the path to open, the relative path and the metadata of each non-directory
/// entry below `dir`. Follows no symlinks, and fails at a mount point.
pub(super) fn walk(
    dir: &DirHandle,
    parent: &Path,
    visit: &mut impl FnMut(&Path, PathBuf, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    for entry in dir.entries()? {
        let (name, metadata) = (entry.file_name(), entry.metadata()?);
        let path = parent.join(&name);
        match metadata.is_dir() {
            true => walk(&dir.open_subdir(Path::new(&name))?, &path, visit)?,
            false => visit(&entry.path(), path, &metadata)?,
        }
    }
    Ok(())
}
