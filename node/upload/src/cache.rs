//! A cache of uploaded chunks, each in a file that is named after its hash. Each deploy key
//! (the credential of a CI job) has separate caches with a quota. In a shared cache, a key could
//! find and read other users' files by their hashes.
//!
//! Every file is verified when it is read. So nothing needs an fsync, and the directory may be
//! deleted at any time.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use baton_api::exit::CommandError;
use baton_api::view::format_bytes;
use baton_base::id::{ChunkHash, KeyId};
use baton_files::access::{self, FileAccess};
use baton_files::disk::free_bytes;
use baton_mesh::chunk::ChunkRef;

/// Lies next to the groups' build caches. The `+` prevents a collision, because no group name can
/// contain it.
pub const UPLOAD_CACHE_DIR: &str = "/var/cache/baton/+uploads";

/// Directory in the data directory for releases that are being uploaded.
pub const RELEASE_UPLOADS_DIR: &str = "uploads";

/// Above this size, the least recently used chunks are deleted.
const CACHE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The same for a key's releases. The store keeps their chunks, so only their lists need room.
const RELEASE_CACHE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The same for a client, which keeps what it has uploaded as the base of its next patches.
const CLIENT_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// A chunk that is unused for this long is deleted, whatever the cache's size.
const CHUNK_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);

/// A chunk is kept this long after its last use even if the cache is too large, because its command
/// may not have assembled the files yet.
const CHUNK_RETENTION_MIN: Duration = Duration::from_secs(3600);

/// Hard quota for the sources of one deploy key.
const KEY_BYTES_MAX: u64 = 2 * CACHE_BYTES_MAX;

/// Disk space that the sources of deploy keys, and a client's cache, must leave free.
const RESERVED_BYTES: u64 = 256 * 1024 * 1024;

/// A key's releases may fill the free disk space divided by this number. A release needs as much
/// space again in the store, and up to four keys upload at the same time.
pub const UPLOAD_SPACE_DIVISOR: u64 = 8;

/// Disk space that even the smallest file occupies.
pub(crate) const FILE_BYTES_MIN: u64 = 4096;

/// File with an upper bound on the size of a key's chunks. Counting them for each request would
/// take longer than the upload.
const USAGE_FILE: &str = "usage";

/// Who uploads into a cache, and what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CacheKind {
    /// Admins, who log in as root and have no quota.
    Admins,
    SourcesOfKey,
    ReleasesOfKey,
    /// This machine's own uploads.
    Client,
}

/// Chunk cache. Only its owner can read it. All methods do blocking I/O.
#[derive(Clone, Debug)]
pub struct UploadCache {
    /// Holds the chunks, and records of the deployments of uploads.
    pub directory: PathBuf,
    pub(crate) kind: CacheKind,
}

impl UploadCache {
    /// Opens the cache of the admins.
    pub fn open_default() -> Result<Self, CommandError> {
        Self::open(Path::new(UPLOAD_CACHE_DIR), CacheKind::Admins)
    }

    pub(crate) fn open(directory: &Path, kind: CacheKind) -> Result<Self, CommandError> {
        [directory, &directory.join("chunks")]
            .iter()
            .try_for_each(|directory| {
                FileAccess::Private.ensure_directory(directory)?;
                // A CI system restores a cache with modes of its own.
                FileAccess::Private.restrict_directory(directory)
            })
            .map_err(|error| CommandError::error(format!("{}: {error}", directory.display())))?;
        Ok(Self { directory: directory.to_owned(), kind })
    }

    /// Opens the cache of a key, within `parent`.
    pub(crate) fn open_for_key(
        parent: &Path,
        key: KeyId,
        kind: CacheKind,
    ) -> Result<Self, CommandError> {
        Self::open(&parent.join("keys").join(key.to_string()), kind)
    }

    /// Deletes the old chunks of all keys, including keys that have stopped uploading.
    pub fn trim_keys(data_dir: &Path) {
        for (parent, kind) in [
            (PathBuf::from(UPLOAD_CACHE_DIR), CacheKind::SourcesOfKey),
            (data_dir.join(RELEASE_UPLOADS_DIR), CacheKind::ReleasesOfKey),
        ] {
            for key in fs::read_dir(parent.join("keys")).into_iter().flatten().flatten() {
                // The next upload of that key reports the error.
                let _ = Self { directory: key.path(), kind }.trim(SystemTime::now());
            }
        }
    }

    fn path(&self, hash: ChunkHash) -> PathBuf {
        self.directory.join("chunks").join(hash.to_string())
    }

    /// Returns a chunk if it is present and intact, and updates its time of last use.
    pub(crate) fn get(&self, hash: ChunkHash) -> Option<Vec<u8>> {
        let (mut file, mut bytes) = (File::open(self.path(hash)).ok()?, Vec::new());
        file.set_modified(SystemTime::now()).and_then(|()| file.read_to_end(&mut bytes)).ok()?;
        let is_intact = ChunkRef::from_bytes(&bytes).hash == hash;
        if !is_intact {
            self.remove(hash);
        }
        is_intact.then_some(bytes)
    }

    /// Returns whether a chunk is present, without reading it, and updates its time of last use.
    pub(crate) fn touch(&self, hash: ChunkHash) -> bool {
        File::open(self.path(hash)).and_then(|file| file.set_modified(SystemTime::now())).is_ok()
    }

    pub(crate) fn hashes(&self) -> impl Iterator<Item = ChunkHash> {
        let files = fs::read_dir(self.directory.join("chunks")).into_iter().flatten().flatten();
        files.filter_map(|file| file.file_name().to_str()?.parse().ok())
    }

    /// Stores chunks, within the quota.
    pub(crate) fn put(&self, chunks: &[impl AsRef<[u8]>]) -> io::Result<()> {
        if matches!(self.kind, CacheKind::SourcesOfKey | CacheKind::ReleasesOfKey) {
            self.charge(disk_bytes(chunks.iter().map(|chunk| chunk.as_ref().len() as u64)))?;
        }
        chunks.iter().map(AsRef::as_ref).try_for_each(|bytes| {
            let mut file = access::temporary_file(self.directory.join("chunks"), ".baton-")?;
            file.write_all(bytes)?;
            file.persist(self.path(ChunkRef::from_bytes(bytes).hash)).map(drop).map_err(Into::into)
        })
    }

    pub(crate) fn remove(&self, hash: ChunkHash) {
        // A concurrent upload may have deleted it already.
        let _ = fs::remove_file(self.path(hash));
    }

    /// Counts new chunks against the quota.
    fn charge(&self, new_bytes: u64) -> io::Result<()> {
        let path = self.directory.join(USAGE_FILE);
        let file =
            FileAccess::Private.open(File::options().read(true).write(true).create(true), &path)?;
        file.lock()?;
        let mut record = [0; size_of::<u64>()];
        let recorded_bytes =
            file.read_exact_at(&mut record, 0).map(|()| u64::from_le_bytes(record));
        let used_bytes = match recorded_bytes {
            Ok(used_bytes) if self.check_quota(used_bytes, new_bytes).is_ok() => used_bytes,
            _ => self.trim(SystemTime::now())?,
        };
        self.check_quota(used_bytes, new_bytes)?;
        file.write_all_at(&used_bytes.saturating_add(new_bytes).to_le_bytes(), 0)
    }

    /// Checks that the cache may grow from `used_bytes` by `new_bytes`.
    pub(crate) fn check_quota(&self, used_bytes: u64, new_bytes: u64) -> io::Result<()> {
        let total_bytes = used_bytes.saturating_add(new_bytes);
        match self.kind {
            CacheKind::SourcesOfKey if total_bytes > KEY_BYTES_MAX => {
                let quota = format_bytes(KEY_BYTES_MAX);
                Err(io::Error::other(format!("a key may upload {quota} in an hour")))
            }
            CacheKind::Admins | CacheKind::SourcesOfKey | CacheKind::Client => {
                self.check_disk_space(new_bytes)
            }
            // What is in the cache was free before the upload.
            CacheKind::ReleasesOfKey => {
                self.check_disk_space(total_bytes.saturating_mul(UPLOAD_SPACE_DIVISOR) - used_bytes)
            }
        }
    }

    /// Rejects an upload that would fill the disk, which the services also need.
    pub(crate) fn check_disk_space(&self, bytes: u64) -> io::Result<()> {
        let reserved_bytes = if matches!(self.kind, CacheKind::SourcesOfKey | CacheKind::Client) {
            RESERVED_BYTES
        } else {
            0
        };
        let needed = bytes.saturating_add(reserved_bytes);
        match free_bytes(&self.directory)? {
            free if free < needed => {
                let (needed, free) = (format_bytes(needed), format_bytes(free));
                let message =
                    format!("it needs {needed}, and {} has {free} free", self.directory.display());
                Err(io::Error::new(io::ErrorKind::StorageFull, message))
            }
            _ => Ok(()),
        }
    }

    /// Deletes old chunks until the cache has its usual size, but keeps recently used ones. Returns
    /// the remaining size.
    pub(crate) fn trim(&self, now: SystemTime) -> io::Result<u64> {
        self.trim_except(now, (&HashSet::new(), 0))
    }

    /// Like [`Self::trim`], but leaves alone the `needed` chunks, which take `needed_bytes`.
    pub(crate) fn trim_except(
        &self,
        now: SystemTime,
        (needed, needed_bytes): (&HashSet<ChunkHash>, u64),
    ) -> io::Result<u64> {
        let max_bytes = match self.kind {
            CacheKind::Admins | CacheKind::SourcesOfKey => CACHE_BYTES_MAX,
            CacheKind::ReleasesOfKey => RELEASE_CACHE_BYTES_MAX,
            CacheKind::Client => CLIENT_BYTES_MAX,
        };
        let files = fs::read_dir(self.directory.join("chunks"))?.flatten().filter_map(|entry| {
            let hash = entry.file_name().to_str().and_then(|name| name.parse().ok());
            let file =
                hash.is_none_or(|it| !needed.contains(&it)).then(|| entry.metadata().ok())??;
            Some((
                now.duration_since(file.modified().ok()?).unwrap_or_default(),
                file.len().max(FILE_BYTES_MIN),
                entry.path(),
            ))
        });
        let (mut files, mut total_bytes, mut kept_bytes) =
            (Vec::from_iter(files), needed_bytes, needed_bytes);
        files.sort();
        for (age, size, path) in files {
            total_bytes += size;
            let may_be_needed = age <= CHUNK_RETENTION_MIN && self.kind != CacheKind::Client;
            if !may_be_needed && (total_bytes > max_bytes || age > CHUNK_RETENTION) {
                // A concurrent upload may have deleted it already.
                let _ = fs::remove_file(path);
            } else {
                kept_bytes += size;
            }
        }
        Ok(kept_bytes)
    }
}

/// Returns the disk space that files of these sizes occupy.
pub(crate) fn disk_bytes(sizes: impl Iterator<Item = u64>) -> u64 {
    sizes.map(|size| size.max(FILE_BYTES_MIN)).sum()
}
