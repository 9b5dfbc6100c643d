//! Reads and writes the chunks in a release's directory tree. One chunk can occur at several
//! locations.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use baton_base::id::ReleaseId;
use baton_mesh::chunk::ChunkRef;
use baton_release::dedup::ChunkLocation;
use baton_release::manifest::{EntryKind, Manifest};

use super::disk;
use super::file_cache::{FileCache, OpenMode};
use super::writeback::Writeback;
use crate::dir_handle::DirHandle;
use baton_files::error::StoreError;
use baton_files::error::{IoContext, path_in_tree};
use baton_files::walk::RELEASE_MODE_BITS;

/// Flags for how a file was written: in one piece with its final mode, or chunk by chunk with the
/// private mode.
const WRITTEN_WHOLE: u8 = 1;
const OPENED_TO_FILL: u8 = 2;

#[derive(Debug)]
pub(super) struct Tree {
    pub release: ReleaseId,
    /// Directory that holds the files.
    pub dir: PathBuf,
    pub manifest: Arc<Manifest>,
    /// The locations of each of the manifest's distinct chunks. Computed on first use.
    locations: OnceLock<Vec<Vec<ChunkLocation>>>,
    pub writeback: Writeback,
    /// Handle to the directory, opened on the first read or write.
    handle: OnceLock<DirHandle>,
    /// For each entry, the flags for how it was written.
    write_flags: Vec<AtomicU8>,
}

impl Tree {
    pub fn new(release: ReleaseId, dir: PathBuf, manifest: Arc<Manifest>) -> Self {
        let (locations, writeback, handle) = Default::default();
        let write_flags = manifest.entries().iter().map(|_| AtomicU8::new(0)).collect();
        Self { release, dir, manifest, locations, writeback, handle, write_flags }
    }

    fn handle(&self) -> io::Result<&DirHandle> {
        match self.handle.get() {
            Some(handle) => Ok(handle),
            // The trailing dot lets the directory itself be a symlink.
            None => DirHandle::open(&self.dir.join("."))
                .map(|handle| self.handle.get_or_init(|| handle)),
        }
    }

    /// Returns whether the file of an entry got its final mode when it was written.
    pub fn has_final_mode(&self, entry: usize) -> bool {
        self.write_flags
            .get(entry)
            .is_some_and(|flags| flags.load(Ordering::Relaxed) == WRITTEN_WHOLE)
    }

    /// Returns the chunk with this index, and all of its locations.
    pub fn chunk(&self, index: u32) -> Result<(ChunkRef, &[ChunkLocation]), StoreError> {
        let position = index as usize;
        let locations = self.locations.get_or_init(|| self.manifest.chunk_locations());
        let chunk = self.manifest.unique_chunks().get(position).zip(locations.get(position));
        let no_chunk_error = StoreError::NoChunk { release: self.release, index };
        chunk.map(|(chunk, locations)| (*chunk, locations.as_slice())).ok_or(no_chunk_error)
    }

    /// Returns the number of distinct chunks.
    pub fn chunk_count(&self) -> u32 {
        // A manifest with more chunks would have been refused.
        u32::try_from(self.manifest.unique_chunks().len()).unwrap_or(u32::MAX)
    }

    pub fn path(&self, entry: usize) -> PathBuf {
        let entry = self.manifest.entries().get(entry);
        entry.map_or_else(|| self.dir.clone(), |entry| path_in_tree(&self.dir, &entry.path))
    }

    /// Reads a chunk at a location. Returns `None` if the bytes do not match its hash.
    pub fn read(
        &self,
        files: &FileCache,
        location: ChunkLocation,
        chunk: ChunkRef,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let (path, len) = (self.path(location.entry_index), chunk.len as usize);
        let Some(entry) = self.manifest.entries().get(location.entry_index) else {
            return Ok(None);
        };
        let open = || self.handle().and_then(|dir| dir.open_file(&entry.path)).at("open", &path);
        // A file with a single chunk is read only once, so it is not cached.
        let file = match self.size(location.entry_index) == len as u64 {
            true => Arc::new(open()?),
            false => files.get((self.release, OpenMode::Read, location.entry_index), open)?,
        };
        let bytes = disk::read_at(&file, &path, location.offset, len)?;
        Ok(bytes.filter(|bytes| chunk.matches(bytes)))
    }

    /// Writes verified bytes to a location, creating the file if necessary.
    pub fn write(
        &self,
        files: &FileCache,
        location: ChunkLocation,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        let set_flag = |flag| {
            self.write_flags
                .get(location.entry_index)
                .map(|flags| flags.fetch_or(flag, Ordering::Relaxed))
        };
        if let Some(entry) = self.manifest.entries().get(location.entry_index)
            && let EntryKind::File { mode, size, .. } = entry.kind
            && size == bytes.len() as u64
            && disk::can_write_whole(mode, bytes)
        {
            let write = |dir| disk::write_whole(dir, &entry.path, mode & RELEASE_MODE_BITS, bytes);
            match self.handle().and_then(write) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error).at("write", &self.path(location.entry_index)),
                Ok(()) => {
                    set_flag(WRITTEN_WHOLE);
                    return Ok(());
                }
            }
        }
        set_flag(OPENED_TO_FILL);
        let (path, size) = (self.path(location.entry_index), self.size(location.entry_index));
        // Punching a hole would not extend the file to its length.
        let file = match size == bytes.len() as u64 && !disk::is_zero(bytes) {
            true => Arc::new(disk::open_to_fill(&path)?),
            false => files.get((self.release, OpenMode::Write, location.entry_index), || {
                let file = disk::open_to_fill(&path)?;
                disk::set_len(&file, &path, size).map(|()| file)
            })?,
        };
        disk::write_at(&file, &path, location.offset, bytes)?;
        if bytes.len() >= disk::WRITEBACK_BYTES_MIN {
            let range = location.offset..location.offset + bytes.len() as u64;
            let lost_write_error = |cause| StoreError::LostWrite { path: self.dir.clone(), cause };
            self.writeback.throttle(file, range).map_err(lost_write_error)?;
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
