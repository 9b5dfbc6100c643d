//! Receives a release from the mesh: first its header, then the pieces of its manifest, then its
//! chunks. Once it is complete, verified and synced, the release is *staged*.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use baton_base::codec;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{ChunkHash, ReleaseId};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::Bitmap;
use baton_release::header::Header;
use baton_release::header::ReadHeader as _;
use baton_release::manifest::Manifest;

use super::layout::{HEADER, MANIFEST, MANIFEST_PART, TREE};
use super::tree::Tree;
use super::{Store, decode_header, disk, read_header, read_manifest};
use baton_files::error::IoContext;
use baton_files::error::StoreError;

/// How much of an announced release is already on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BeginOutcome {
    /// The release is staged.
    Staged,
    /// The release is incomplete. These pieces of its manifest are present, some of them from older
    /// releases.
    Partial {
        /// Indexes into the header's list of pieces.
        pieces: Bitmap,
    },
}

/// A release whose manifest is complete, and whose tree is ready to receive chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedRelease {
    pub manifest: Arc<Manifest>,
    /// Verified chunks that are here, as indexes into the manifest's distinct chunks.
    pub present: Bitmap,
    /// Bytes that were left by an interrupted attempt, or that arrived in portions.
    pub resumed_bytes: u64,
    /// Bytes that come from older releases.
    pub reused_bytes: u64,
}

/// A release that this process is receiving.
#[derive(Debug)]
pub(super) struct PartialRelease {
    pub release: ReleaseId,
    pub dir: PathBuf,
    pub header: Header,
    /// Pieces of the manifest that are here.
    pieces: Mutex<Bitmap>,
    /// Tree, once the manifest is complete.
    tree: OnceLock<Arc<PartialTree>>,
    /// Lock that is held while the tree is being prepared.
    prepare_lock: Mutex<()>,
}

/// The tree of a release that is being received.
#[derive(Debug)]
pub(super) struct PartialTree {
    pub tree: Tree,
    pub present: Mutex<Bitmap>,
    /// For each entry that an earlier release has too, how it has come into the tree.
    pub shared_origins: Vec<Option<super::seal::FileOrigin>>,
    pub resumed_bytes: u64,
    pub reused_bytes: u64,
}

impl PartialRelease {
    pub fn tree(&self) -> Result<Arc<PartialTree>, StoreError> {
        self.tree.get().cloned().ok_or(StoreError::NoManifest(self.release))
    }

    /// Returns a piece of the manifest and its offset in the frame.
    fn piece(&self, index: u32) -> Result<(ChunkRef, u64), StoreError> {
        let no_chunk_error = StoreError::NoChunk { release: self.release, index };
        manifest_piece(&self.header, index).ok_or(no_chunk_error)
    }

    fn manifest_part_path(&self) -> PathBuf {
        self.dir.join(MANIFEST_PART)
    }
}

impl PartialTree {
    pub fn missing_count(&self) -> u32 {
        let present = lock_ignoring_poison(&self.present);
        present.len() - present.count()
    }

    fn prepared(&self) -> PreparedRelease {
        PreparedRelease {
            manifest: Arc::clone(&self.tree.manifest),
            present: lock_ignoring_poison(&self.present).clone(),
            resumed_bytes: self.resumed_bytes,
            reused_bytes: self.reused_bytes,
        }
    }
}

/// Locks a mutex. A panic never leaves the data behind one of these locks half changed.
pub(super) fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn manifest_piece(header: &Header, index: u32) -> Option<(ChunkRef, u64)> {
    let (earlier_pieces, remaining_pieces) =
        header.manifest_pieces.split_at_checked(index as usize)?;
    let offset = earlier_pieces.iter().map(|piece| u64::from(piece.len)).sum();
    Some((*remaining_pieces.first()?, offset))
}

/// Checks that bytes received for a staged release match the chunk that the release already has.
fn verify_duplicate(
    release: ReleaseId,
    index: u32,
    chunk: Option<ChunkRef>,
    bytes: &[u8],
) -> Result<bool, StoreError> {
    match chunk {
        None => Err(StoreError::NoChunk { release, index }),
        Some(chunk) if chunk.matches(bytes) => Ok(true),
        Some(_) => Err(StoreError::ChunkHashMismatch { release, index }),
    }
}

impl Store {
    /// Starts or resumes receiving a release of which only the header is known, or starts the
    /// repair of a damaged one.
    ///
    /// # Errors
    /// The header is rejected, or the disk fails.
    pub fn begin(&self, signed: &SignedHeader) -> Result<BeginOutcome, StoreError> {
        let release = signed.id();
        if self.is_usable(release) {
            return Ok(BeginOutcome::Staged);
        }
        if let Ok(partial) = self.partial(release) {
            return Ok(BeginOutcome::Partial {
                pieces: lock_ignoring_poison(&partial.pieces).clone(),
            });
        }
        let header = decode_header(release, signed)?;
        let dir = self.layout.partial(release);
        disk::ensure_private_dir(&dir)?;
        disk::sync_dir(&self.layout.staging())?;
        disk::write_atomically(&dir.join(HEADER), &codec::encode(signed))?;
        let pieces = self.collect_local_pieces(release, &header, &dir)?;
        let (pieces, (partial_tree, prepare_lock)) = (Mutex::new(pieces), Default::default());
        self.add_partial(PartialRelease {
            release,
            dir,
            header,
            pieces,
            tree: partial_tree,
            prepare_lock,
        })
    }

    /// Registers a partial release, unless the release was packed here after [`Self::begin`]
    /// checked for it. An empty partial release would hide the complete one, and nobody could fetch
    /// it from this host.
    fn add_partial(&self, partial: PartialRelease) -> Result<BeginOutcome, StoreError> {
        let mut state = self.state();
        if state.is_usable(partial.release) {
            drop(state);
            self.discard(&partial.dir)?;
            return Ok(BeginOutcome::Staged);
        }
        let pieces = lock_ignoring_poison(&partial.pieces).clone();
        state.partial.entry(partial.release).or_insert_with(|| Arc::new(partial));
        Ok(BeginOutcome::Partial { pieces })
    }

    /// Writes a piece of the manifest, and returns whether the manifest is complete. For a staged
    /// release, this only verifies the bytes.
    ///
    /// # Errors
    /// The bytes do not match the piece (nothing is written), or the disk fails.
    pub fn write_manifest_piece(
        &self,
        release: ReleaseId,
        index: u32,
        bytes: &[u8],
    ) -> Result<bool, StoreError> {
        let Ok(partial) = self.partial(release) else {
            let header =
                decode_header(release, &read_header(&self.release_dir(release)?, release)?)?;
            let piece = manifest_piece(&header, index).map(|(piece, _)| piece);
            return verify_duplicate(release, index, piece, bytes);
        };
        let (piece, offset) = partial.piece(index)?;
        if !piece.matches(bytes) {
            return Err(StoreError::ChunkHashMismatch { release, index });
        }
        // Under the lock, so that no late piece creates the file again after the manifest is
        // assembled.
        let mut pieces = lock_ignoring_poison(&partial.pieces);
        if !pieces.contains(index) {
            let part = partial.manifest_part_path();
            disk::write_at(&disk::open_to_fill(&part)?, &part, offset, bytes)?;
            pieces.insert(index);
        }
        Ok(pieces.is_full())
    }

    /// Creates the tree of a release whose manifest is complete. Hashes what an interrupted attempt
    /// has left, and copies chunks from older releases. The first call does a lot of I/O. Later
    /// calls only return the current state.
    ///
    /// # Errors
    /// The manifest is incomplete, or the disk is full. If the manifest is rejected, the release
    /// can only be removed.
    pub fn prepare(&self, release: ReleaseId) -> Result<PreparedRelease, StoreError> {
        let Ok(partial) = self.partial(release) else {
            // The release may have been imported from a file in the meantime.
            let tree = self.staged_tree(release)?;
            let (manifest, present) =
                (Arc::clone(&tree.manifest), Bitmap::full(tree.chunk_count()));
            return Ok(PreparedRelease { manifest, present, resumed_bytes: 0, reused_bytes: 0 });
        };
        let _preparing = lock_ignoring_poison(&partial.prepare_lock);
        if let Ok(partial_tree) = partial.tree() {
            return Ok(partial_tree.prepared());
        }
        let manifest = Arc::new(self.assemble_manifest(&partial)?);
        let tree = Tree::new(release, partial.dir.join(TREE), manifest);
        let new_tree = self.fill_from_local_data(tree, &partial.header.service);
        let new_tree =
            Arc::new(new_tree.inspect_err(|error| self.discard_if_lost(&partial, error))?);
        Ok(partial.tree.get_or_init(|| new_tree).prepared())
    }

    /// Writes a chunk to all of its locations, and returns whether the release is complete. For a
    /// staged release, this only verifies the bytes.
    ///
    /// # Errors
    /// The bytes do not match the chunk (nothing is written), or the disk fails.
    pub fn write_chunk(
        &self,
        release: ReleaseId,
        index: u32,
        bytes: &[u8],
    ) -> Result<bool, StoreError> {
        if let Some(location) = self.find_portion_chunk(release, index) {
            verify_duplicate(release, index, Some(location.chunk), bytes)?;
            return self.write_portion_chunk(location, bytes).map(|()| false);
        }
        let Ok(partial) = self.partial(release) else {
            let staged = self.staged_tree(release)?;
            let chunk = staged.manifest.unique_chunks().get(index as usize).copied();
            return verify_duplicate(release, index, chunk, bytes);
        };
        let partial_tree = partial.tree()?;
        let (chunk, locations) = partial_tree.tree.chunk(index)?;
        if !chunk.matches(bytes) {
            return Err(StoreError::ChunkHashMismatch { release, index });
        }
        if !lock_ignoring_poison(&partial_tree.present).contains(index) {
            for &location in locations {
                let written = partial_tree.tree.write(&self.files, location, bytes);
                written.inspect_err(|error| self.discard_if_lost(&partial, error))?;
            }
        }
        let mut present = lock_ignoring_poison(&partial_tree.present);
        present.insert(index);
        if present.count() >= present.len().div_ceil(2) {
            failpoint::reach(Failpoint::HalfFetched);
        }
        Ok(present.is_full())
    }

    /// Discards a release after a lost write. Hashing would not find the gap, because the kernel
    /// still has the bytes in memory.
    fn discard_if_lost(&self, partial: &PartialRelease, error: &StoreError) {
        if matches!(error, StoreError::LostWrite { .. }) {
            self.state().partial.remove(&partial.release);
            self.files.close(partial.release);
            if let Err(error) = self.discard(&partial.dir) {
                tracing::error!(%error, "discarding a release");
            }
        }
    }

    pub(super) fn partial(&self, release: ReleaseId) -> Result<Arc<PartialRelease>, StoreError> {
        self.state().partial.get(&release).cloned().ok_or(StoreError::Unknown(release))
    }

    /// Assembles the manifest from its pieces, and stores it as one complete file.
    fn assemble_manifest(&self, partial: &PartialRelease) -> Result<Manifest, StoreError> {
        let release = partial.release;
        let pieces = lock_ignoring_poison(&partial.pieces);
        if !pieces.is_full() {
            return Err(StoreError::NoManifest(release));
        }
        if partial.dir.join(MANIFEST).exists() {
            return read_manifest(&partial.dir, release);
        }
        let part = partial.manifest_part_path();
        let frame = fs::read(&part).at("read", &part)?;
        let manifest = Manifest::decode_for_header(&partial.header, &frame)
            .map_err(|cause| StoreError::Manifest { release, cause })?;
        disk::write_atomically(&partial.dir.join(MANIFEST), &frame)?;
        disk::remove_file(&part)?;
        Ok(manifest)
    }

    /// Collects the manifest pieces that are left from an earlier attempt or shared with an older
    /// release, and returns their indexes.
    fn collect_local_pieces(
        &self,
        release: ReleaseId,
        header: &Header,
        dir: &std::path::Path,
    ) -> Result<Bitmap, StoreError> {
        let count = u32::try_from(header.manifest_pieces.len()).unwrap_or(u32::MAX);
        let manifest_path = dir.join(MANIFEST);
        if manifest_path.exists() {
            if read_manifest(dir, release).is_ok() {
                return Ok(Bitmap::full(count));
            }
            disk::remove_file(&manifest_path)?;
        }
        let path = dir.join(MANIFEST_PART);
        let part = disk::open_to_fill(&path)?;
        disk::set_len(&part, &path, header.manifest_len())?;
        let reusable_pieces = self.reusable_pieces(release, header);
        let mut pieces = Bitmap::empty(count);
        for index in 0..count {
            let Some((piece, offset)) = manifest_piece(header, index) else { break };
            let leftover_bytes = disk::read_at(&part, &path, offset, piece.len as usize)?;
            if leftover_bytes.is_some_and(|bytes| piece.matches(&bytes)) {
                pieces.insert(index);
            } else if let Some(bytes) =
                reusable_pieces.get(&piece.hash).filter(|bytes| piece.matches(bytes))
            {
                disk::write_at(&part, &path, offset, bytes)?;
                pieces.insert(index);
            }
        }
        Ok(pieces)
    }

    /// Returns the reusable manifest pieces: from the release itself if it is being repaired, and
    /// otherwise from the newest release of its service.
    fn reusable_pieces(&self, release: ReleaseId, header: &Header) -> BTreeMap<ChunkHash, Vec<u8>> {
        let list = self.list();
        let service_releases = list.iter().filter(|staged| staged.service == header.service);
        // Among equal keys `max_by_key` picks the last one, which is the newest release.
        let source_release = service_releases.max_by_key(|staged| staged.id == release);
        let frame = source_release.and_then(|staged| {
            let dir = self.layout.release(&staged.service, staged.id);
            let old_header = read_header(&dir, staged.id).ok()?.header().ok()?;
            Some((old_header, fs::read(dir.join(MANIFEST)).ok()?))
        });
        let Some((old_header, frame)) = frame else { return BTreeMap::new() };
        let mut unread_bytes = frame.as_slice();
        let mut shared_pieces = BTreeMap::new();
        for piece in &old_header.manifest_pieces {
            let Some((bytes, remainder)) = unread_bytes.split_at_checked(piece.len as usize) else {
                break;
            };
            unread_bytes = remainder;
            if header.manifest_pieces.contains(piece) {
                shared_pieces.insert(piece.hash, bytes.to_vec());
            }
        }
        shared_pieces
    }

    /// Reads and verifies a piece of an incomplete manifest.
    pub(super) fn read_partial_piece(
        &self,
        partial: &PartialRelease,
        index: u32,
    ) -> Result<Vec<u8>, StoreError> {
        let (piece, offset) = partial.piece(index)?;
        let pieces = lock_ignoring_poison(&partial.pieces);
        if !pieces.contains(index) {
            return Err(StoreError::NoChunk { release: partial.release, index });
        }
        let manifest_path = partial.dir.join(MANIFEST);
        let path =
            if manifest_path.exists() { manifest_path } else { partial.manifest_part_path() };
        let file = File::open(&path).at("open", &path)?;
        let bytes = disk::read_at(&file, &path, offset, piece.len as usize)?;
        let verified = bytes.filter(|bytes| piece.matches(bytes));
        verified.ok_or(StoreError::Corrupted { path, offset })
    }
}

#[cfg(test)]
mod tests {
    use baton_base::id::Sequence;
    use baton_release::header::SourceKind;

    use super::*;
    use crate::store::PackRequest;

    #[test]
    fn a_release_that_is_packed_while_its_fetch_begins_can_be_served() {
        let (data, source) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(source.path().join("data"), "some bytes").unwrap();
        let store = Store::open(data.path()).unwrap();
        let request = PackRequest {
            source: source.path().to_owned(),
            service: Some("web".parse().unwrap()),
            version: "v1".parse().unwrap(),
            sequence: Sequence(1),
            expires: None,
            origin: None,
            build: None,
            excluded_paths: Vec::new(),
            source_kind: SourceKind::Project,
            known_releases: Vec::new(),
        };
        let packed = store.pack(&request, &|_| {}).unwrap();
        let dir = store.layout.partial(packed.id);
        disk::ensure_private_dir(&dir).unwrap();
        let (pieces, (partial_tree, preparing)) =
            (Mutex::new(Bitmap::empty(1)), Default::default());
        let late = PartialRelease {
            release: packed.id,
            dir,
            header: packed.header,
            pieces,
            tree: partial_tree,
            prepare_lock: preparing,
        };
        assert_eq!(store.add_partial(late).unwrap(), BeginOutcome::Staged);
        assert_eq!(store.read_chunk(packed.id, 0).unwrap(), b"some bytes");
        assert!(store.partial_releases().unwrap().is_empty());
    }
}
