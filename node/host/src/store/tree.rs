//! Files of a release, and the places of each chunk in them.

use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};

use baton_protocol::artifact::dedup::ChunkPlace;
use baton_protocol::artifact::header::ChunkRef;
use baton_protocol::artifact::manifest::{EntryKind, Manifest};
use baton_protocol::id::ReleaseId;

use super::check::Verified;
use super::disk;
use super::files::{Files, Use};
use super::writeback::Writeback;
use baton_files::error::StoreError;
use baton_files::error::{At, in_tree};

#[derive(Debug)]
pub(super) struct Tree {
    pub release: ReleaseId,
    /// Directory that holds the files.
    pub dir: PathBuf,
    pub manifest: Arc<Manifest>,
    /// Places where each of the manifest's distinct chunks belongs. Found when they are first needed.
    places: OnceLock<Vec<Vec<ChunkPlace>>>,
    pub writeback: Writeback,
    pub verified: Mutex<Option<Verified>>,
}

impl Tree {
    pub fn new(release: ReleaseId, dir: PathBuf, manifest: Arc<Manifest>) -> Self {
        let (places, writeback, verified) = Default::default();
        Self { release, dir, manifest, places, writeback, verified }
    }

    /// Returns the chunk of that number, and every place where it belongs.
    pub fn chunk(&self, index: u32) -> Result<(ChunkRef, &[ChunkPlace]), StoreError> {
        let at = index as usize;
        let places = self.places.get_or_init(|| self.manifest.places());
        let chunk = self.manifest.unique_chunks().get(at).zip(places.get(at));
        let unknown = StoreError::NoChunk { release: self.release, index };
        chunk.map(|(chunk, places)| (*chunk, places.as_slice())).ok_or(unknown)
    }

    /// Returns the number of distinct chunks.
    pub fn chunks(&self) -> u32 {
        // A manifest with more chunks would have been refused.
        u32::try_from(self.manifest.unique_chunks().len()).unwrap_or(u32::MAX)
    }

    /// Returns the path of an entry's file.
    pub fn path(&self, entry: usize) -> PathBuf {
        let entry = self.manifest.entries().get(entry);
        entry.map_or_else(|| self.dir.clone(), |entry| in_tree(&self.dir, &entry.path))
    }

    /// Reads the bytes at a place; `None` if they do not match the chunk.
    pub fn read(
        &self,
        files: &Files,
        place: ChunkPlace,
        chunk: ChunkRef,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let (path, len) = (self.path(place.entry), chunk.len as usize);
        let open = || File::open(&path).at("open", &path);
        let file = match self.size(place.entry) == len as u64 {
            true => Arc::new(open()?),
            false => files.get((self.release, Use::Read, place.entry), open)?,
        };
        let bytes = disk::read_at(&file, &path, place.offset, len)?;
        Ok(bytes.filter(|bytes| chunk.matches(bytes)))
    }

    /// Writes verified bytes to a place. Creates the file if it is not there.
    pub fn write(&self, files: &Files, place: ChunkPlace, bytes: &[u8]) -> Result<(), StoreError> {
        let (path, size) = (self.path(place.entry), self.size(place.entry));
        // A hole would not give the file its length.
        let file = match size == bytes.len() as u64 && !disk::is_zero(bytes) {
            true => Arc::new(disk::open_to_fill(&path)?),
            false => files.get((self.release, Use::Fill, place.entry), || {
                let file = disk::open_to_fill(&path)?;
                disk::set_len(&file, &path, size).map(|()| file)
            })?,
        };
        disk::write_at(&file, &path, place.offset, bytes)?;
        if bytes.len() >= disk::WRITEBACK_BYTES_MIN {
            let range = place.offset..place.offset + bytes.len() as u64;
            let lost = |cause| StoreError::LostWrite { path: self.dir.clone(), cause };
            self.writeback.follow(file, range).map_err(lost)?;
        }
        Ok(())
    }

    fn size(&self, entry: usize) -> u64 {
        match self.manifest.entries().get(entry).map(|entry| &entry.kind) {
            Some(EntryKind::File { size, .. }) => *size,
            _ => 0,
        }
    }
}
