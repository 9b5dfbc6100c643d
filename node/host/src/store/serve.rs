//! Serves chunks and manifest pieces to the mesh. Every byte of a release is verified before it is
//! returned, so that a damaged disk harms no other node.

use std::fs::File;
use std::sync::PoisonError;

use baton_base::id::{ReleaseId, ServiceName};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::swarm::{ObjectId, ReleasePart};

use super::file_cache::FileCache;
use super::layout::MANIFEST;
use super::partial::{lock_ignoring_poison, manifest_piece};
use super::tree::Tree;
use super::{Store, decode_header, disk, read_header};
use baton_files::error::IoContext;
use baton_files::error::StoreError;

impl Store {
    /// Reads and verifies a chunk of a release that is staged (complete on this disk), offered
    /// (packed here, but not synced yet), or partly received.
    ///
    /// # Errors
    /// The chunk is not present, or its bytes have changed on disk.
    pub fn read_chunk(&self, release: ReleaseId, index: u32) -> Result<Vec<u8>, StoreError> {
        if let Some(location) = self.find_portion_chunk(release, index) {
            return location.read();
        }
        let _move_guard = self.move_lock.read().unwrap_or_else(PoisonError::into_inner);
        let Ok(partial) = self.partial(release) else {
            let offered = self.state().offered.get(&release).cloned();
            let tree = offered.map_or_else(|| self.staged_tree(release), Ok)?;
            return read_intact_chunk(&tree, &self.files, index);
        };
        let partial_tree = partial.tree()?;
        if !lock_ignoring_poison(&partial_tree.present).contains(index) {
            return Err(StoreError::NoChunk { release, index });
        }
        read_intact_chunk(&partial_tree.tree, &self.files, index)
    }

    /// Returns the lengths of some chunks of an object that is here, or that is being received.
    ///
    /// # Errors
    /// The object is unknown, or does not have one of the chunks.
    pub fn chunk_lens(
        &self,
        object: ObjectId,
        indexes: impl Iterator<Item = u32>,
    ) -> Result<Vec<u32>, StoreError> {
        let release = object.release;
        let len_of = |chunk: Option<&ChunkRef>, index| {
            chunk.map(|chunk| chunk.len).ok_or(StoreError::NoChunk { release, index })
        };
        if self.find_portion_chunk(release, 0).is_some() {
            let chunk_at =
                |index| self.find_portion_chunk(release, index).map(|location| location.chunk);
            return indexes.map(|index| len_of(chunk_at(index).as_ref(), index)).collect();
        }
        self.with_chunk_list(object, |list| {
            indexes.map(|index| len_of(list.get(index as usize), index)).collect()
        })?
    }

    /// Calls `read` with the chunks of a release's manifest or content.
    pub fn with_chunk_list<T>(
        &self,
        object: ObjectId,
        read: impl FnOnce(&[ChunkRef]) -> T,
    ) -> Result<T, StoreError> {
        let release = object.release;
        let _move_guard = self.move_lock.read().unwrap_or_else(PoisonError::into_inner);
        let offered = self.state().offered.get(&release).cloned();
        Ok(match (object.part, self.partial(release), offered) {
            (ReleasePart::Content, _, Some(tree)) => read(tree.manifest.unique_chunks()),
            (ReleasePart::Content, ..) => read(self.manifest(release)?.unique_chunks()),
            (ReleasePart::Manifest, Ok(partial), _) => read(&partial.header.manifest_pieces),
            (ReleasePart::Manifest, Err(_), offered) => {
                let dir = offered.map_or_else(
                    || self.release_dir(release),
                    |tree| Ok(tree.dir.with_file_name("")),
                )?;
                read(&decode_header(release, &read_header(&dir, release)?)?.manifest_pieces)
            }
        })
    }

    /// Returns the service of a release that is staged or being received.
    pub fn service_of(&self, release: ReleaseId) -> Option<ServiceName> {
        let state = self.state();
        let staged_service = state.staged.get(&release).map(|staged| &staged.service);
        staged_service.or_else(|| Some(&state.partial.get(&release)?.header.service)).cloned()
    }

    /// Reads and verifies a piece of a release's manifest.
    ///
    /// # Errors
    /// The piece is not here, or its bytes have changed on the disk.
    pub fn read_manifest_piece(
        &self,
        release: ReleaseId,
        index: u32,
    ) -> Result<Vec<u8>, StoreError> {
        let _move_guard = self.move_lock.read().unwrap_or_else(PoisonError::into_inner);
        if let Ok(partial) = self.partial(release) {
            return self.read_partial_piece(&partial, index);
        }
        let offered = self.state().offered.get(&release).map(|tree| tree.dir.with_file_name(""));
        let dir = offered.map_or_else(|| self.release_dir(release), Ok)?;
        let header = decode_header(release, &read_header(&dir, release)?)?;
        let no_chunk_error = StoreError::NoChunk { release, index };
        let (piece, offset) = manifest_piece(&header, index).ok_or(no_chunk_error)?;
        let path = dir.join(MANIFEST);
        let file = File::open(&path).at("open", &path)?;
        let bytes = disk::read_at(&file, &path, offset, piece.len as usize)?;
        let verified = bytes.filter(|bytes| piece.matches(bytes));
        verified.ok_or(StoreError::Corrupted { path, offset })
    }
}

/// Reads a chunk from the first location where it is intact.
pub(super) fn read_intact_chunk(
    tree: &Tree,
    files: &FileCache,
    index: u32,
) -> Result<Vec<u8>, StoreError> {
    let (chunk, locations) = tree.chunk(index)?;
    for &location in locations {
        if let Some(bytes) = tree.read(files, location, chunk)? {
            return Ok(bytes);
        }
    }
    let no_chunk_error = StoreError::NoChunk { release: tree.release, index };
    let location = locations.first().ok_or(no_chunk_error)?;
    Err(StoreError::Corrupted { path: tree.path(location.entry_index), offset: location.offset })
}
