//! Server side of an upload: responds to its requests, and reads its files afterwards. All functions
//! do blocking I/O.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::SystemTime;

use baton_api::exit::CommandError;
use baton_api::upload::{
    ASKS_FOR_BASE, Base64Bytes, REQUEST_BYTES_MAX, UploadRequest, UploadResponse,
};
use baton_base::codec;
use baton_base::id::{ChunkHash, ServiceName};
use baton_base::limits::{CHUNK_BYTES_MAX, MANIFEST_BYTES_MAX, MANIFEST_PIECES_MAX};
use baton_files::access::FileAccess;
use baton_files::parallel;
use baton_host::store::{ChunkFinder, ReleaseFile};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::swarm::{Bitmap, CHUNKS_MAX};
use baton_mesh::trust::credential::{Credential, Scope};
use baton_release::header::ReadHeader as _;
use baton_release::manifest::ManifestEntry;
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

/// File in a cache that makes the next offer read each chunk of the store, because one was damaged.
const DAMAGE_MARKER: &str = "damaged";

/// A base is sought only if the list is at most this many times as large as the missing chunks. The search
/// would otherwise take longer than sending those.
const LIST_BYTES_PER_MISSING_MAX: u64 = 16;

/// Takes the uploads of one kind of client.
#[derive(Clone, Debug)]
pub struct UploadReceiver {
    pub(crate) cache: UploadCache,
    pub(crate) data_dir: PathBuf,
    /// Services whose releases supply chunks. A client must not learn what others contain.
    pub(crate) services: Scope<ServiceName>,
    /// Whether the responses may name a base.
    takes_patches: bool,
    /// Spares each patch the search for its base.
    pub(crate) last_base: Arc<Mutex<Option<OpenBase>>>,
}

type OpenBase = (ChunkHash, Arc<UploadedChunks>);

/// Files that a client offers.
struct OfferedFiles {
    entries: Vec<ManifestEntry>,
    /// Service of a signed release.
    service: Option<ServiceName>,
    missing: Bitmap,
    missing_bytes: u64,
}

/// The chunks of an upload, in the cache or in the server's releases.
#[derive(Debug)]
pub struct UploadedChunks {
    cache: UploadCache,
    /// Data directory and services whose releases supply chunks.
    releases: (PathBuf, Scope<ServiceName>),
    /// Searched on first use, because the store itself finds the unchanged files of a release.
    store: OnceLock<ChunkFinder>,
    chunks: Vec<ChunkRef>,
}

impl UploadReceiver {
    /// Returns the receiver for admins, who upload over ssh.
    pub fn for_admins(data_dir: &Path) -> Result<Self, CommandError> {
        Ok(Self::new(UploadCache::open_default()?, data_dir, Scope::All))
    }

    pub(crate) fn new(cache: UploadCache, data_dir: &Path, services: Scope<ServiceName>) -> Self {
        let (data_dir, last_base) = (data_dir.to_owned(), Arc::default());
        Self { cache, data_dir, services, takes_patches: true, last_base }
    }

    /// Turns patches off, for responses that may pass through a server of the previous release.
    pub fn with_patches(self, takes_patches: bool) -> Self {
        Self { takes_patches, ..self }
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
        Ok(Self::new(cache, data_dir, key.rights.services.clone()))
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
                let own_pieces =
                    pieces.strip_suffix(&[ASKS_FOR_BASE]).filter(|_| self.takes_patches);
                let (asks_for_base, pieces) = (own_pieces.is_some(), own_pieces.unwrap_or(pieces));
                check_piece_count(pieces.len())?;
                let is_missing = |piece: &ChunkRef| self.cache.get(piece.hash).is_none();
                let missing = to_bitmap(pieces.iter().map(is_missing).collect());
                if !asks_for_base {
                    return Ok(UploadResponse::Missing(missing));
                }
                let base = self.base_for_list(pieces, missing.count())?;
                UploadResponse::MissingWithBase(missing, base)
            }
            UploadRequest::Put { lens, encoding, payload } => self.put(
                lens,
                &encoding.decode(payload, plain_len(lens)?).map_err(io::Error::other)?,
            )?,
            UploadRequest::Patch { lens, base, patch } => {
                let base = self.open_base(*base);
                match patch.apply(plain_len(lens)?, |index| base.as_ref()?.read_at(index)) {
                    Ok(plain) => self.put(lens, &plain)?,
                    Err(_) => UploadResponse::Incomplete,
                }
            }
            UploadRequest::Sign(base, request) => {
                let Some(base) = self.open_base(*base) else {
                    return Ok(UploadResponse::Incomplete);
                };
                let lens = Vec::from_iter(base.chunks.iter().map(|chunk| chunk.len));
                let signatures = request.respond(&lens, |index| base.read_at(index));
                let signatures = signatures
                    .ok_or_else(|| io::Error::other("a request asks for too many signatures"))?;
                UploadResponse::Signatures(Base64Bytes::new(&signatures))
            }
            UploadRequest::Offer(pieces) | UploadRequest::OfferWithBase(pieces) => {
                let Some(list) = self.read_list(pieces.iter().map(|piece| piece.hash))? else {
                    return Ok(UploadResponse::Incomplete);
                };
                let list_bytes = list.len() as u64;
                let OfferedFiles { entries, service, missing, missing_bytes } =
                    self.check_offer(list)?;
                if matches!(request, UploadRequest::Offer(_)) {
                    return Ok(UploadResponse::Missing(missing));
                }
                let base = match list_bytes > missing_bytes * LIST_BYTES_PER_MISSING_MAX {
                    true => None,
                    false => {
                        self.base_for_files(pieces, (&entries, service.as_ref()), missing.count())?
                    }
                };
                self.remember_list(pieces)?;
                UploadResponse::MissingWithBase(missing, base)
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

    fn put(&self, lens: &[u32], mut plain: &[u8]) -> io::Result<UploadResponse> {
        let chunks = Vec::from_iter(lens.iter().filter_map(|len| plain.split_off(..*len as usize)));
        self.cache.put(&chunks).map(|()| UploadResponse::Stored)
    }

    /// Joins the chunks of a list. Returns `None` if one of them is missing.
    pub(crate) fn read_list(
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

    /// Finds the missing chunks of a list's files, and checks that there is room for them.
    fn check_offer(&self, list: Vec<u8>) -> io::Result<OfferedFiles> {
        let (chunks, unpacked_bytes, entries, service) = match self.cache.kind {
            // The store checks its own space, and can remove an old release for a new one.
            CacheKind::ReleasesOfKey => {
                let mut file = ReleaseFile::from_head(list).map_err(io::Error::other)?;
                let service = file.signed.header().map_err(io::Error::other)?.service;
                let (manifest, _) = file.read_manifest().map_err(io::Error::other)?;
                (manifest.unique_chunks().to_vec(), 0, manifest.entries().to_vec(), Some(service))
            }
            _ => self
                .decode_files(&list)
                .map(|list| (list.chunks(), unpacked_bytes(&list), list.entries, None))?,
        };
        let uploaded = self.find(chunks);
        let missing = uploaded.missing();
        let missing_chunks = missing.iter().filter_map(|index| uploaded.chunks.get(index as usize));
        let missing_lens = Vec::from_iter(missing_chunks.map(|chunk| u64::from(chunk.len)));
        let needed_bytes = disk_bytes(missing_lens.iter().copied());
        // Looking for the chunks has marked those that the upload needs as used.
        self.cache.check_quota(self.cache.trim(SystemTime::now())?, needed_bytes)?;
        self.cache.check_disk_space(needed_bytes + unpacked_bytes)?;
        Ok(OfferedFiles { entries, service, missing, missing_bytes: missing_lens.iter().sum() })
    }

    pub(crate) fn decode_files(&self, list: &[u8]) -> io::Result<FileList> {
        let list: FileList = codec::decode_large(list).map_err(io::Error::other)?;
        if self.cache.kind == CacheKind::SourcesOfKey {
            list.check_deploy_key_limits().map_err(|error| io::Error::other(error.message))?;
        }
        let chunk_count: usize = list.entries.iter().map(|entry| entry.kind.chunks().len()).sum();
        (chunk_count <= CHUNKS_MAX as usize).then_some(list).ok_or_else(long_list_error)
    }

    pub fn find(&self, chunks: Vec<ChunkRef>) -> UploadedChunks {
        let releases = (self.data_dir.clone(), self.services.clone());
        UploadedChunks { cache: self.cache.clone(), releases, store: OnceLock::new(), chunks }
    }

    pub(crate) fn find_in_cache(&self, chunks: Vec<ChunkRef>) -> UploadedChunks {
        UploadedChunks { store: ChunkFinder::default().into(), ..self.find(chunks) }
    }

    /// Returns the head of the release file that a list holds, or `None` if it is incomplete.
    pub fn release_head(&self, pieces: &[ChunkRef]) -> Result<Option<Vec<u8>>, CommandError> {
        self.read_list(pieces.iter().map(|piece| piece.hash)).map_err(failure)
    }

    /// Looks for the chunks of the release with this head.
    pub fn find_release(&self, head: Vec<u8>) -> Result<UploadedChunks, CommandError> {
        Ok(self.find(release_chunks(head).map_err(failure)?))
    }

    fn read_files(&self, pieces: &[ChunkHash]) -> Result<(FileList, UploadedChunks), CommandError> {
        let list = self
            .read_list(pieces.iter().copied())
            .and_then(|bytes| self.decode_files(&bytes.ok_or_else(missing_chunk_error)?));
        let list = list.map_err(unpack_error)?;
        let chunks = self.find(list.chunks());
        Ok((list, chunks))
    }

    /// Reconstructs the files of an upload in a temporary directory. `pieces` hold its list.
    pub fn assemble(&self, pieces: &[ChunkHash]) -> Result<ReleaseSource, CommandError> {
        self.unpack(self.read_files(pieces)?)
    }

    fn unpack(
        &self,
        (list, chunks): (FileList, UploadedChunks),
    ) -> Result<ReleaseSource, CommandError> {
        self.cache.check_disk_space(unpacked_bytes(&list)).map_err(unpack_error)?;
        list.into_source(&chunks)
    }

    /// Like [`Self::assemble`], but writes no file of a plain release, if the group `takes_plain_release`.
    pub fn open(
        &self,
        upload: ChunkHash,
        takes_plain_release: bool,
    ) -> Result<ReleaseSource, CommandError> {
        match self.read_files(&[upload])? {
            (list, chunks) if takes_plain_release && list.is_plain(|chunk| chunks.read(chunk)) => {
                list.into_packed_source(upload)
            }
            files => self.unpack(files),
        }
    }

    /// Returns the entries and the chunks of an upload that [`Self::open`] has left packed.
    pub fn packed_files(
        &self,
        upload: ChunkHash,
    ) -> Result<(Vec<ManifestEntry>, UploadedChunks), CommandError> {
        self.read_files(&[upload]).map(|(list, chunks)| (list.entries, chunks))
    }
}

impl UploadedChunks {
    fn store(&self) -> &ChunkFinder {
        let (data_dir, services) = &self.releases;
        self.store.get_or_init(|| ChunkFinder::new(data_dir, services, &self.chunks))
    }

    /// Returns the verified bytes of a chunk.
    pub fn read(&self, chunk: ChunkRef) -> Option<Vec<u8>> {
        let bytes = self.read_cached(chunk).or_else(|| self.store().read(chunk));
        if bytes.is_none() && self.store().has_unmodified(chunk) {
            // On a full disk, the upload fails for that reason.
            let _ = FileAccess::Private.write(self.cache.directory.join(DAMAGE_MARKER), "");
        }
        bytes
    }

    /// The length is checked too, because the limits were computed from the lengths in the list.
    fn read_cached(&self, chunk: ChunkRef) -> Option<Vec<u8>> {
        self.cache.get(chunk.hash).filter(|bytes| bytes.len() == chunk.len as usize)
    }

    fn read_at(&self, index: u32) -> Option<Vec<u8>> {
        self.read(*self.chunks.get(index as usize)?)
    }

    /// Returns the indexes of the chunks that are absent or damaged.
    fn missing(&self) -> Bitmap {
        let trusts_store = std::fs::remove_file(self.cache.directory.join(DAMAGE_MARKER)).is_err();
        let (store, cached) = (self.store(), HashSet::<_>::from_iter(self.cache.hashes()));
        let Ok(flags) = parallel::map_items(&self.chunks, |&chunk| {
            let is_here = (trusts_store && store.has_unmodified(chunk))
                || (cached.contains(&chunk.hash) && self.read_cached(chunk).is_some())
                || store.read(chunk).is_some();
            Ok::<_, std::convert::Infallible>(!is_here)
        });
        to_bitmap(flags)
    }

    /// Deletes the chunks from the cache, once the store has them.
    pub fn remove_from_cache(&self) {
        let cached = HashSet::<_>::from_iter(self.cache.hashes());
        let hashes = self.chunks.iter().map(|chunk| chunk.hash);
        hashes.filter(|hash| cached.contains(hash)).for_each(|hash| self.cache.remove(hash));
    }
}

/// Returns the size of the chunks in one request, which bounds what its payload may decode to.
fn plain_len(lens: &[u32]) -> io::Result<usize> {
    let plain_len: usize = lens.iter().map(|len| *len as usize).sum();
    let is_bounded = lens.len() <= PUT_CHUNKS_MAX && plain_len <= CHUNK_BYTES_MAX;
    is_bounded.then_some(plain_len).ok_or_else(|| io::Error::other("a request has too many chunks"))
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
