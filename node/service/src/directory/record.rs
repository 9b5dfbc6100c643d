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
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry};
use rustix::fs::{Mode, OFlags, open};
use serde::{Deserialize, Serialize};

use super::dir_ops::{DirHandle, DirPermissions};

/// Size of one read.
const READ_BYTES: u64 = 256 * 1024;

/// Content of an entry that is not a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum EntryContent {
    /// File with this BLAKE3 hash. Comparing only time and size would miss an edit by `cp -p`.
    File(#[serde(with = "hexadecimal")] blake3::Hash),
    /// File with these chunks, as the manifest has them. The store caches the same digest for it.
    Chunks(Vec<ChunkRef>),
    /// Link to this path.
    Link(String),
    /// Socket, pipe or device.
    Other,
}

impl EntryContent {
    /// Reads an open file, and fails with `InvalidData` unless it has this content. Returns its digest.
    /// Calls `pace` with the size of each read.
    pub(super) fn verify(
        &self,
        file: &File,
        size: u64,
        pace: &mut dyn FnMut(u64),
    ) -> io::Result<blake3::Hash> {
        match self {
            Self::Chunks(chunks)
                if size == chunks.iter().map(|it| u64::from(it.len)).sum::<u64>() =>
            {
                read_digest(file, chunks, |bytes| pace(bytes.len() as u64))
            }
            Self::File(expected) if hash(file, size, pace)? == *expected => Ok(*expected),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Returns the content of a manifest's entry, if that is a file.
    pub(super) fn from_entry(entry: &ManifestEntry) -> Option<Self> {
        let EntryKind::File { chunks, .. } = &entry.kind else { return None };
        Some(match chunks.as_slice() {
            [] => Self::File(blake3::hash(b"")),
            [chunk] => Self::File(chunk.hash.0.into()),
            _ => Self::Chunks(chunks.clone()),
        })
    }

    pub(super) fn digest(&self) -> Option<blake3::Hash> {
        match self {
            Self::File(hash) => Some(*hash),
            Self::Chunks(chunks) => Some(digest(chunks)),
            Self::Link(_) | Self::Other => None,
        }
    }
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

/// Entries of a view that may be deleted, as long as they still have the recorded content. Its file has one
/// line of JSON, and then the encoded manifest, if there is one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ViewRecord {
    /// Name of the view. An older baton may have given its number to another one.
    pub(super) view: String,
    /// Owner and mode of the view when baton last checked.
    #[serde(rename = "limits")]
    pub(super) permissions: DirPermissions,
    /// Describes most files that baton copied from the release.
    #[serde(skip)]
    pub(super) manifest: Option<Arc<Manifest>>,
    /// Paths of the manifest that the view lacks, with all that is below them.
    #[serde(default, rename = "left_out")]
    pub(super) excluded_paths: Vec<PathBuf>,
    /// The other entries that baton copied from the release.
    #[serde(rename = "made")]
    pub(super) other_entries: HashMap<String, EntryContent>,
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
            manifest: None,
            excluded_paths: Vec::new(),
            other_entries: HashMap::new(),
            archived_entries: BTreeMap::new(),
        }
    }

    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec(self)?;
        if let Some(manifest) = &self.manifest {
            bytes.push(b'\n');
            bytes.append(&mut manifest.encode());
        }
        Ok(bytes)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let record = serde_json::from_slice(parts.next()?).ok()?;
        let manifest = parts.next().map(Manifest::decode).transpose().ok()?;
        Some(Self { manifest: manifest.map(Arc::new), ..record })
    }

    fn content_in_view(&self, entry: &ManifestEntry) -> Option<EntryContent> {
        let path = Path::new(entry.path.as_str());
        let is_excluded = self.excluded_paths.iter().any(|excluded| path.starts_with(excluded));
        EntryContent::from_entry(entry).filter(|_| !is_excluded)
    }

    /// Returns what baton copied from the release to this path.
    pub(super) fn release_content(&self, path: &Path) -> Option<EntryContent> {
        let key = path.to_string_lossy();
        let in_manifest = || self.content_in_view(self.manifest.as_ref()?.get(&key)?);
        self.other_entries.get(&*key).cloned().or_else(in_manifest)
    }

    /// Returns all entries that baton copied from the release.
    pub(super) fn release_entries(&self) -> impl Iterator<Item = (&Path, EntryContent)> {
        let files = self.manifest.iter().flat_map(|manifest| manifest.entries());
        let files =
            files.filter(|entry| !self.other_entries.contains_key(entry.path.as_str())).filter_map(
                |entry| Some((Path::new(entry.path.as_str()), self.content_in_view(entry)?)),
            );
        files.chain(
            self.other_entries.iter().map(|(path, content)| (path.as_ref(), content.clone())),
        )
    }

    /// Returns the contents with which an entry may be deleted.
    pub(super) fn contents(&self, path: &Path) -> impl Iterator<Item = EntryContent> {
        let archived = self.archived_entries.get(&*path.to_string_lossy());
        archived.cloned().into_iter().chain(self.release_content(path))
    }

    pub(super) fn is_from_release(&self, path: &Path, content: &EntryContent) -> bool {
        self.release_content(path).as_ref() == Some(content)
    }
}

/// Compares the entries of views with their contents, and reads each file at most once.
#[derive(Debug, Default)]
pub(super) struct ContentHasher {
    /// Digests of files that are unchanged since the daemon read them.
    pub(super) cache: Arc<HashCache>,
    /// Digests computed during this switch. `cache` rejects files that are very new or on a network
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

    /// Returns whether an entry has this content. Follows no link.
    pub(super) fn matches(
        &self,
        path: &Path,
        metadata: &Metadata,
        content: &EntryContent,
    ) -> io::Result<bool> {
        match metadata.is_file() {
            true => self.file_matches(|| open_nofollow(path), metadata, content),
            false => Ok(read_content(path)? == *content),
        }
    }

    /// Like [`Self::matches`], for a regular file.
    pub(super) fn file_matches(
        &self,
        open: impl FnOnce() -> io::Result<File>,
        metadata: &Metadata,
        content: &EntryContent,
    ) -> io::Result<bool> {
        let Some(digest) = content.digest() else { return Ok(false) };
        let version = (
            metadata.dev(),
            metadata.ino(),
            metadata.len(),
            metadata.mtime(),
            metadata.mtime_nsec(),
        );
        let switch_cache = || self.switch_cache.lock().unwrap_or_else(PoisonError::into_inner);
        if self.cache.get(metadata.into()) == Some(digest)
            || switch_cache().get(&version) == Some(&digest)
        {
            return Ok(true);
        }
        match self
            .cache
            .read(metadata.into(), || content.verify(&open()?, metadata.len(), &mut |_| {}))
        {
            Ok(_) => {
                switch_cache().insert(version, digest);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Reads an entry that no manifest describes, without following a link.
pub(super) fn read_content(path: &Path) -> io::Result<EntryContent> {
    let metadata = path.symlink_metadata()?;
    if metadata.is_symlink() {
        return Ok(EntryContent::Link(record_key(&fs::read_link(path)?)));
    } else if !metadata.is_file() {
        return Ok(EntryContent::Other);
    }
    hash(&open_nofollow(path)?, metadata.len(), &mut |_| {}).map(EntryContent::File)
}

/// Opens a file without following a symlink or blocking on a pipe. The directory's owner could swap
/// in either at any moment.
fn open_nofollow(path: &Path) -> io::Result<File> {
    Ok(open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn hash(file: &File, size: u64, pace: &mut dyn FnMut(u64)) -> io::Result<blake3::Hash> {
    // The extra byte shows the end of a small file in one read, or that the file has grown.
    let (mut hasher, mut buffer) =
        (blake3::Hasher::new(), vec![0; size.min(READ_BYTES) as usize + 1]);
    loop {
        let length = file.read_at(&mut buffer, hasher.count())?;
        pace(length as u64);
        hasher.update(buffer.split_at(length).0);
        if length == 0 || (length < buffer.len() && hasher.count() == size) {
            return Ok(hasher.finalize());
        }
    }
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
