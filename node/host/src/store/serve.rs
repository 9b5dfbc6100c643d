//! Chunks for the mesh. Every byte of a release is hashed before it is returned, so that a damaged disk harms no other node.

use std::fs::File;
use std::sync::PoisonError;

use baton_base::id::ReleaseId;

use super::files::Files;
use super::layout::MANIFEST;
use super::partial::{locked, piece_of};
use super::tree::Tree;
use super::{Store, disk, header_of, read_header};
use baton_files::error::At;
use baton_files::error::StoreError;

impl Store {
    /// Reads and verifies a chunk of a release that is staged or offered, or already has the chunk.
    ///
    /// # Errors
    /// The chunk is not here, or its bytes have changed on the disk.
    pub fn read_chunk(&self, release: ReleaseId, index: u32) -> Result<Vec<u8>, StoreError> {
        if let Some(place) = self.place_in_portion(release, index) {
            return place.read();
        }
        let _in_place = self.moving.read().unwrap_or_else(PoisonError::into_inner);
        let Ok(partial) = self.partial(release) else {
            let offered = self.state().offered.get(&release).cloned();
            let tree = offered.map_or_else(|| self.staged_tree(release), Ok)?;
            return read_any(&tree, &self.files, index);
        };
        let filled = partial.filled()?;
        if !locked(&filled.present).contains(index) {
            return Err(StoreError::NoChunk { release, index });
        }
        read_any(&filled.tree, &self.files, index)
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
        let _in_place = self.moving.read().unwrap_or_else(PoisonError::into_inner);
        if let Ok(partial) = self.partial(release) {
            return self.read_part(&partial, index);
        }
        let offered = self.state().offered.get(&release).map(|tree| tree.dir.with_file_name(""));
        let dir = offered.map_or_else(|| self.release_dir(release), Ok)?;
        let header = header_of(release, &read_header(&dir, release)?)?;
        let unknown = StoreError::NoChunk { release, index };
        let (piece, offset) = piece_of(&header, index).ok_or(unknown)?;
        let path = dir.join(MANIFEST);
        let file = File::open(&path).at("open", &path)?;
        let bytes = disk::read_at(&file, &path, offset, piece.len as usize)?;
        let verified = bytes.filter(|bytes| piece.matches(bytes));
        verified.ok_or(StoreError::Rot { path, offset })
    }
}

/// Reads a chunk from the first place that still has it.
pub(super) fn read_any(tree: &Tree, files: &Files, index: u32) -> Result<Vec<u8>, StoreError> {
    let (chunk, places) = tree.chunk(index)?;
    for &place in places {
        if let Some(bytes) = tree.read(files, place, chunk)? {
            return Ok(bytes);
        }
    }
    let unknown = StoreError::NoChunk { release: tree.release, index };
    let place = places.first().ok_or(unknown)?;
    Err(StoreError::Rot { path: tree.path(place.entry), offset: place.offset })
}
