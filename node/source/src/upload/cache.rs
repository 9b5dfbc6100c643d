//! Server side of an upload: a cache of chunks and file lists, each stored in a file that is named
//! after its hash. Each deploy key (the credential of a CI job) has a separate cache with a quota.
//!
//! Every file is verified when it is read. So nothing needs an fsync, and the directory may be
//! deleted at any time.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use baton_base::codec;
use baton_base::id::{ChunkHash, KeyId};
use baton_base::limits::{CHUNK_BYTES_MAX, MANIFEST_BYTES_MAX};
use baton_mesh::chunk::ChunkRef;
use baton_release::manifest::EntryKind;

use super::{FileList, GREETING, MISSING_PREFIX, RECEIVED_LINE, UploadKind};
use crate::{ReleaseSource, temporary_directory};
use baton_api::exit::CommandError;
use baton_api::view::format_bytes;
use baton_files::access::{self, FileAccess};

/// Lies next to the groups' build caches. The `+` prevents a collision, because no group name can
/// contain it.
pub const UPLOAD_CACHE_DIR: &str = "/var/cache/baton/+uploads";

/// Above this size, the least recently used chunks are deleted.
const CACHE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// A chunk that is unused for this long is deleted, whatever the cache's size.
const CHUNK_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);

/// A chunk is kept this long after its last use even if the cache is too large, because its command
/// may not have assembled the files yet.
const CHUNK_RETENTION_MIN: Duration = Duration::from_secs(3600);

/// Hard quota for the chunks of one deploy key.
const KEY_BYTES_MAX: u64 = 2 * CACHE_BYTES_MAX;

/// Disk space that uploads by deploy keys must leave free for the services.
const RESERVED_BYTES: u64 = 256 * 1024 * 1024;

/// Limit on the size of the file list that a deploy key uploads, in chunks.
const LIST_CHUNKS_MAX: usize = 128;

/// Disk space that even the smallest file occupies.
const BLOCK_BYTES: u64 = 4096;

/// Chunk cache on a server. Only its owner can read it.
pub struct UploadCache {
    /// Holds the chunks, and records of the deployments of uploads.
    pub directory: PathBuf,
}

impl UploadCache {
    pub fn open_default() -> Result<Self, CommandError> {
        Self::open(Path::new(UPLOAD_CACHE_DIR))
            .map_err(|error| CommandError::error(format!("{UPLOAD_CACHE_DIR}: {error}")))
    }

    /// Opens the separate cache of a deploy key. In a shared cache, a key could find and read other
    /// users' files by their hashes.
    pub fn for_key(key: KeyId) -> Result<Self, CommandError> {
        let directory = Self::open_default()?.directory.join("keys").join(key.to_string());
        Self::open(&directory)
            .map_err(|error| CommandError::error(format!("{}: {error}", directory.display())))
    }

    /// Deletes the old chunks of all keys, including keys that have stopped uploading. Does
    /// blocking I/O.
    pub fn trim_keys() {
        for key in
            fs::read_dir(Path::new(UPLOAD_CACHE_DIR).join("keys")).into_iter().flatten().flatten()
        {
            // The next upload of that key reports the error.
            let _ = Self { directory: key.path() }.trim(SystemTime::now(), CACHE_BYTES_MAX);
        }
    }

    /// Returns whether a chunk is missing or damaged. Does blocking I/O.
    pub fn is_missing(&self, hash: ChunkHash) -> bool {
        self.get(hash).is_none()
    }

    /// Stores chunks of a key, within its quota. Does blocking I/O.
    pub fn put_for_key(&self, chunks: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let new_bytes: u64 =
            chunks.iter().map(|chunk| (chunk.as_ref().len() as u64).max(BLOCK_BYTES)).sum();
        if self.trim(SystemTime::now(), CACHE_BYTES_MAX)? + new_bytes > KEY_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a key may upload {} in an hour",
                format_bytes(KEY_BYTES_MAX)
            )));
        }
        self.check_disk_space(new_bytes + RESERVED_BYTES)?;
        chunks.iter().try_for_each(|chunk| self.put(chunk.as_ref()))
    }

    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        FileAccess::Private.ensure_directory(directory)?;
        FileAccess::Private.ensure_directory(directory.join("chunks"))?;
        Ok(Self { directory: directory.to_owned() })
    }

    fn path(&self, hash: ChunkHash) -> PathBuf {
        self.directory.join("chunks").join(hash.to_string())
    }

    /// Returns a chunk if it is present and intact, and updates its time of last use.
    fn get(&self, hash: ChunkHash) -> Option<Vec<u8>> {
        let (mut file, mut bytes) = (File::open(self.path(hash)).ok()?, Vec::new());
        file.set_modified(SystemTime::now()).and_then(|()| file.read_to_end(&mut bytes)).ok()?;
        (ChunkRef::from_bytes(&bytes).hash == hash).then_some(bytes)
    }

    fn put(&self, bytes: &[u8]) -> io::Result<()> {
        let mut file = access::temporary_file(self.directory.join("chunks"), ".baton-")?;
        file.write_all(bytes)?;
        file.persist(self.path(ChunkRef::from_bytes(bytes).hash)).map(drop).map_err(Into::into)
    }

    /// Receives one upload. Does blocking I/O.
    ///
    /// # Errors
    /// The input is truncated or malformed, or the disk is too full.
    pub fn receive(&self, mut input: impl Read, mut responses: impl Write) -> io::Result<()> {
        let mut read = |len: u64, max_bytes: usize| {
            let mut bytes = vec![
                0;
                usize::try_from(len)
                    .ok()
                    .filter(|it| *it <= max_bytes)
                    .ok_or(io::ErrorKind::FileTooLarge)?
            ];
            input.read_exact(&mut bytes).map(|()| bytes)
        };
        if read(GREETING.len() as u64, GREETING.len())? != GREETING {
            return Err(io::Error::other(
                "this baton does not know its form. Install the same version on both machines",
            ));
        }
        // The length of the file list is a big-endian `u64`.
        let len = read(8, 8)?.into_iter().fold(0, |len, byte| len << 8 | u64::from(byte));
        let encoded_list = read(len, MANIFEST_BYTES_MAX)?;
        let list: FileList = codec::decode_large(&encoded_list).map_err(io::Error::other)?;
        let chunks =
            Vec::from_iter(list.chunks().into_iter().map(|it| (it, self.get(it.hash).is_none())));
        self.trim(SystemTime::now(), CACHE_BYTES_MAX)?;
        let missing_chunks = chunks.iter().filter(|(_, is_missing)| *is_missing).map(|(it, _)| it);
        self.check_disk_space(
            missing_chunks.clone().map(|it| u64::from(it.len).max(BLOCK_BYTES)).sum::<u64>()
                + list.total_bytes(),
        )?;
        writeln!(
            responses,
            "\n{MISSING_PREFIX}{}",
            String::from_iter(chunks.iter().map(|(_, it)| if *it { '1' } else { '0' }))
        )?;
        responses.flush()?;
        for chunk in missing_chunks {
            let bytes = read(chunk.len.into(), CHUNK_BYTES_MAX)?;
            if !chunk.matches(&bytes) {
                return Err(io::Error::other("a chunk has arrived damaged"));
            }
            self.put(&bytes)?;
        }
        self.put(&encoded_list)?;
        writeln!(responses, "{RECEIVED_LINE}")
    }

    /// Rejects an upload that would fill the disk, which the services also need.
    fn check_disk_space(&self, needed: u64) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.directory)?;
        match disk.f_bavail.saturating_mul(disk.f_frsize) {
            free if free < needed => Err(io::Error::other(format!(
                "it needs {}, and {} has {} free",
                format_bytes(needed),
                self.directory.display(),
                format_bytes(free)
            ))),
            _ => Ok(()),
        }
    }

    /// Deletes old chunks until at most `max_bytes` bytes remain, but keeps recently used ones.
    /// Returns the remaining size.
    pub(super) fn trim(&self, now: SystemTime, max_bytes: u64) -> io::Result<u64> {
        let files = fs::read_dir(self.directory.join("chunks"))?.flatten().filter_map(|entry| {
            let file = entry.metadata().ok()?;
            Some((
                now.duration_since(file.modified().ok()?).unwrap_or_default(),
                file.len().max(BLOCK_BYTES),
                entry.path(),
            ))
        });
        let (mut files, mut total_bytes, mut kept_bytes) = (Vec::from_iter(files), 0, 0);
        files.sort();
        for (age, size, path) in files {
            total_bytes += size;
            if age > CHUNK_RETENTION_MIN && (total_bytes > max_bytes || age > CHUNK_RETENTION) {
                // A concurrent upload may have deleted it already.
                let _ = fs::remove_file(path);
            } else {
                kept_bytes += size;
            }
        }
        Ok(kept_bytes)
    }

    /// Reconstructs the files of an upload in a temporary directory. Does blocking I/O.
    pub fn assemble(&self, upload: ChunkHash) -> Result<ReleaseSource, CommandError> {
        self.unpack(self.read_list(&[upload]).map_err(unpack_error)?)
    }

    /// Like [`Self::assemble`], for the sources that a deploy key has uploaded. `list` holds the
    /// chunks of their file list. Does blocking I/O.
    pub fn assemble_for_key(&self, list: &[ChunkHash]) -> Result<ReleaseSource, CommandError> {
        if list.len() > LIST_CHUNKS_MAX {
            return Err(CommandError::refused("the list of the sources is too long"));
        }
        let list = self.read_list(list).map_err(unpack_error)?;
        list.check_deploy_key_limits()?;
        self.check_disk_space(
            list.total_bytes() + list.entries.len() as u64 * BLOCK_BYTES + RESERVED_BYTES,
        )
        .map_err(unpack_error)?;
        self.unpack(list)
    }

    fn read_list(&self, chunks: &[ChunkHash]) -> io::Result<FileList> {
        let parts: Option<Vec<_>> = chunks.iter().map(|hash| self.get(*hash)).collect();
        codec::decode_large(&parts.ok_or_else(missing_chunk_error)?.concat())
            .map_err(io::Error::other)
    }

    fn unpack(&self, list: FileList) -> Result<ReleaseSource, CommandError> {
        let checkout = temporary_directory()?;
        // The build must be able to read these files. The parent directory stays accessible only to
        // root.
        let root = checkout.path().join("files");
        let FileList { entries, kind, origin, version } =
            self.write(list, &root).map_err(unpack_error)?;
        let path = entries
            .first()
            .filter(|_| kind == UploadKind::File)
            .map_or(root.clone(), |it| root.join(it.path.as_str()));
        Ok(ReleaseSource {
            path,
            origin,
            version,
            is_commit: kind == UploadKind::Sources,
            _checkout: Some(checkout),
        })
    }

    fn write(&self, mut list: FileList, root: &Path) -> io::Result<FileList> {
        // Check each length, because the size limits were computed from the lengths in the list.
        let get = |chunk: &ChunkRef| {
            self.get(chunk.hash)
                .filter(|bytes| bytes.len() == chunk.len as usize)
                .ok_or_else(missing_chunk_error)
        };
        // Create symlinks last, deepest first, so that nothing is written through one.
        let is_link = |kind: &EntryKind| matches!(kind, EntryKind::Symlink { .. });
        list.entries.sort_by_key(|entry| {
            is_link(&entry.kind).then(|| std::cmp::Reverse(entry.path.components().count()))
        });
        FileAccess::Public.create_new_directory(root)?;
        for entry in &list.entries {
            let path = root.join(entry.path.as_str());
            match &entry.kind {
                EntryKind::Dir { mode } => {
                    FileAccess::Private.create_new_directory(&path).and_then(|()| {
                        fs::set_permissions(&path, Permissions::from_mode(mode & 0o777))
                    })?
                }
                EntryKind::Symlink { target } => symlink(target, path)?,
                EntryKind::File { mode, chunks, .. } => {
                    let mut file = FileAccess::Private.create_new_file(path)?;
                    chunks.iter().try_for_each(|chunk| file.write_all(&get(chunk)?))?;
                    file.set_permissions(Permissions::from_mode(mode & 0o777))?;
                }
            }
        }
        Ok(list)
    }
}

fn missing_chunk_error() -> io::Error {
    io::Error::other("a part of it is gone; repeat this command")
}

fn unpack_error(error: io::Error) -> CommandError {
    CommandError::error(format!("the upload cannot be unpacked: {error}"))
}
