//! Server side of an upload: responds to its requests, and reads its files afterwards. All functions
//! do blocking I/O.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use baton_api::exit::CommandError;
use baton_api::upload::{REQUEST_BYTES_MAX, UploadRequest, UploadResponse};
use baton_base::codec;
use baton_base::id::{ChunkHash, ServiceName};
use baton_base::limits::{CHUNK_BYTES_MAX, MANIFEST_BYTES_MAX, MANIFEST_PIECES_MAX};
use baton_files::parallel;
use baton_host::store::{ChunkFinder, ReleaseFile};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::swarm::{Bitmap, CHUNKS_MAX};
use baton_mesh::trust::credential::{Credential, Scope};
use baton_source::ReleaseSource;

use crate::cache::{
    CacheKind, FILE_BYTES_MIN, RELEASE_UPLOADS_DIR, UPLOAD_CACHE_DIR, UploadCache, disk_bytes,
};
use crate::file_list::{FileList, missing_chunk_error, unpack_error};

/// Maximum number of chunks in one `Put`.
pub(crate) const PUT_CHUNKS_MAX: usize = 1024;

/// Limit on the size of a list: that of a manifest, with room for a header.
const LIST_BYTES_MAX: usize = MANIFEST_BYTES_MAX + 1024 * 1024;

/// Limit on the size of the list of sources that a deploy key uploads.
const SOURCE_LIST_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Takes the uploads of one kind of client.
#[derive(Clone, Debug)]
pub struct UploadReceiver {
    pub(crate) cache: UploadCache,
    pub(crate) data_dir: PathBuf,
    /// Services whose releases supply chunks. A client must not learn what others contain.
    pub(crate) services: Scope<ServiceName>,
}

/// The chunks of an upload, in the cache or in the server's releases.
#[derive(Debug)]
pub struct UploadedChunks {
    cache: UploadCache,
    store: ChunkFinder,
    chunks: Vec<ChunkRef>,
}

impl UploadReceiver {
    /// Returns the receiver for admins, who upload over ssh.
    pub fn for_admins(data_dir: &Path) -> Result<Self, CommandError> {
        Ok(Self {
            cache: UploadCache::open_default()?,
            data_dir: data_dir.to_owned(),
            services: Scope::All,
        })
    }

    /// Returns the receiver for the sources that a key wants built.
    pub fn for_sources(data_dir: &Path, key: &Credential) -> Result<Self, CommandError> {
        // This closes the directory above the keys' caches to other users.
        UploadCache::open_default()?;
        Self::for_key(data_dir, key, Path::new(UPLOAD_CACHE_DIR), CacheKind::SourcesOfKey)
    }

    /// Returns the receiver for the signed releases of a key.
    pub fn for_releases(data_dir: &Path, key: &Credential) -> Result<Self, CommandError> {
        Self::for_key(data_dir, key, &data_dir.join(RELEASE_UPLOADS_DIR), CacheKind::ReleasesOfKey)
    }

    fn for_key(
        data_dir: &Path,
        key: &Credential,
        parent: &Path,
        kind: CacheKind,
    ) -> Result<Self, CommandError> {
        let cache = UploadCache::open_for_key(parent, key.key, kind)?;
        Ok(Self { cache, data_dir: data_dir.to_owned(), services: key.rights.services.clone() })
    }

    pub fn decode_request(bytes: &[u8]) -> Result<UploadRequest, CommandError> {
        let request = (bytes.len() <= REQUEST_BYTES_MAX).then(|| codec::decode_large(bytes).ok());
        request.flatten().ok_or_else(|| failure("a request is malformed"))
    }

    /// Responds to a request. For a signed release, the caller checks the key's rights before an
    /// `Offer`, and seeds the release instead of passing on the `Finish`.
    pub fn handle(&self, request: &UploadRequest) -> Result<UploadResponse, CommandError> {
        self.try_handle(request).or_else(|error| match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Ok(UploadResponse::DiskFull(error.to_string()))
            }
            _ => Err(failure(error)),
        })
    }

    fn try_handle(&self, request: &UploadRequest) -> io::Result<UploadResponse> {
        Ok(match request {
            UploadRequest::Begin(pieces) => {
                check_piece_count(pieces.len())?;
                let is_missing = |piece: &ChunkRef| self.cache.get(piece.hash).is_none();
                UploadResponse::Missing(to_bitmap(pieces.iter().map(is_missing).collect()))
            }
            UploadRequest::Put { lens, encoding, payload } => {
                let plain_len: usize = lens.iter().map(|len| *len as usize).sum();
                if lens.len() > PUT_CHUNKS_MAX || plain_len > CHUNK_BYTES_MAX {
                    return Err(io::Error::other("a request has too many chunks"));
                }
                let plain = encoding.decode(payload, plain_len).map_err(io::Error::other)?;
                let mut rest = &plain[..];
                self.cache.put(&Vec::from_iter(
                    lens.iter().filter_map(|len| rest.split_off(..*len as usize)),
                ))?;
                UploadResponse::Stored
            }
            UploadRequest::Offer(pieces) => {
                match self.read_list(pieces.iter().map(|piece| piece.hash))? {
                    Some(list) => UploadResponse::Missing(self.check_offer(list)?),
                    None => UploadResponse::Incomplete,
                }
            }
            UploadRequest::Finish(pieces) => {
                match self.read_list(pieces.iter().map(|piece| piece.hash))? {
                    // A command that runs over ssh names its upload by one hash.
                    Some(list) if self.cache.kind == CacheKind::Admins => {
                        self.cache.put(&[list]).map(|()| UploadResponse::Stored)?
                    }
                    Some(_) => UploadResponse::Stored,
                    None => UploadResponse::Incomplete,
                }
            }
        })
    }

    /// Joins the chunks of a list. Returns `None` if one of them is missing.
    fn read_list(
        &self,
        pieces: impl ExactSizeIterator<Item = ChunkHash>,
    ) -> io::Result<Option<Vec<u8>>> {
        check_piece_count(pieces.len())?;
        let is_sources = self.cache.kind == CacheKind::SourcesOfKey;
        let bytes_max = if is_sources { SOURCE_LIST_BYTES_MAX } else { LIST_BYTES_MAX };
        let mut list = Vec::new();
        for hash in pieces {
            let Some(piece) = self.cache.get(hash) else { return Ok(None) };
            list.extend(piece);
            if list.len() > bytes_max {
                return Err(long_list_error());
            }
        }
        Ok(Some(list))
    }

    /// Returns the missing chunks of a list's files, and checks that there is room for them.
    pub(crate) fn check_offer(&self, list: Vec<u8>) -> io::Result<Bitmap> {
        let (chunks, unpacked_bytes) = match self.cache.kind {
            // The store checks its own space, and can remove an old release for a new one.
            CacheKind::ReleasesOfKey => (release_chunks(list)?, 0),
            _ => self.decode_files(&list).map(|list| (list.chunks(), unpacked_bytes(&list)))?,
        };
        let uploaded = self.find(chunks);
        let missing = uploaded.missing();
        let missing_chunks = missing.iter().filter_map(|index| uploaded.chunks.get(index as usize));
        let missing_bytes = disk_bytes(missing_chunks.map(|chunk| chunk.len.into()));
        // Looking for the chunks has marked those that the upload needs as used.
        self.cache.check_quota(self.cache.trim(SystemTime::now())?, missing_bytes)?;
        self.cache.check_disk_space(missing_bytes + unpacked_bytes).map(|()| missing)
    }

    fn decode_files(&self, list: &[u8]) -> io::Result<FileList> {
        let list: FileList = codec::decode_large(list).map_err(io::Error::other)?;
        if self.cache.kind == CacheKind::SourcesOfKey {
            list.check_deploy_key_limits().map_err(|error| io::Error::other(error.message))?;
        }
        let chunk_count: usize = list.entries.iter().map(|entry| entry.kind.chunks().len()).sum();
        (chunk_count <= CHUNKS_MAX as usize).then_some(list).ok_or_else(long_list_error)
    }

    pub fn find(&self, chunks: Vec<ChunkRef>) -> UploadedChunks {
        let store = ChunkFinder::new(&self.data_dir, &self.services, &chunks);
        UploadedChunks { cache: self.cache.clone(), store, chunks }
    }

    /// Returns the head of the release file that a list holds, or `None` if it is incomplete.
    pub fn release_head(&self, pieces: &[ChunkRef]) -> Result<Option<Vec<u8>>, CommandError> {
        self.read_list(pieces.iter().map(|piece| piece.hash)).map_err(failure)
    }

    /// Looks for the chunks of the release with this head.
    pub fn find_release(&self, head: Vec<u8>) -> Result<UploadedChunks, CommandError> {
        Ok(self.find(release_chunks(head).map_err(failure)?))
    }

    /// Reconstructs the files of an upload in a temporary directory. `pieces` hold its list.
    pub fn assemble(&self, pieces: &[ChunkHash]) -> Result<ReleaseSource, CommandError> {
        let read_files = || {
            let list = self.read_list(pieces.iter().copied())?.ok_or_else(missing_chunk_error)?;
            let list = self.decode_files(&list)?;
            self.cache.check_disk_space(unpacked_bytes(&list)).map(|()| list)
        };
        let list = read_files().map_err(unpack_error)?;
        let chunks = self.find(list.chunks());
        list.into_source(&chunks)
    }
}

impl UploadedChunks {
    /// Returns the verified bytes of a chunk. Its length is checked too, because the limits were
    /// computed from the lengths in the list.
    pub fn read(&self, chunk: ChunkRef) -> Option<Vec<u8>> {
        let cached = self.cache.get(chunk.hash).filter(|bytes| bytes.len() == chunk.len as usize);
        cached.or_else(|| self.store.read(chunk))
    }

    /// Returns the indexes of the chunks that are absent or damaged.
    pub fn missing(&self) -> Bitmap {
        let is_missing =
            |chunk: &ChunkRef| Ok::<_, std::convert::Infallible>(self.read(*chunk).is_none());
        let Ok(flags) = parallel::map_items(&self.chunks, is_missing);
        to_bitmap(flags)
    }

    /// Deletes the chunks from the cache, once the store has them.
    pub fn remove_from_cache(&self) {
        self.chunks.iter().for_each(|chunk| self.cache.remove(chunk.hash));
    }
}

fn release_chunks(head: Vec<u8>) -> io::Result<Vec<ChunkRef>> {
    let manifest = ReleaseFile::from_head(head).and_then(|mut file| file.read_manifest());
    Ok(manifest.map_err(io::Error::other)?.0.unique_chunks().to_vec())
}

fn unpacked_bytes(list: &FileList) -> u64 {
    list.total_bytes() + list.entries.len() as u64 * FILE_BYTES_MIN
}

fn to_bitmap(flags: Vec<bool>) -> Bitmap {
    let mut bitmap = Bitmap::empty(u32::try_from(flags.len()).unwrap_or(u32::MAX));
    (0..).zip(flags).filter(|(_, flag)| *flag).for_each(|(index, _)| _ = bitmap.insert(index));
    bitmap
}

fn check_piece_count(count: usize) -> io::Result<()> {
    (count <= MANIFEST_PIECES_MAX).then_some(()).ok_or_else(long_list_error)
}

fn long_list_error() -> io::Error {
    io::Error::other("the list of files is too long")
}

pub(crate) fn failure(reason: impl std::fmt::Display) -> CommandError {
    CommandError::refused(format!("the upload has failed: {reason}"))
}
