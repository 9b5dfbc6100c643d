//! Copies one file into a new release, and splits it into content-defined chunks.
//!
//! The segments of a large file are chunked in parallel, each as if a chunk started at its first
//! byte. A boundary depends only on the bytes since the previous boundary. The true chunk sequence
//! therefore soon reaches a boundary that the next segment has also found, and both agree from
//! there on.

use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_release::manifest::{EntryKind, ManifestEntry};

use super::disk;
use crate::dir_handle::DirHandle;
use baton_files::error::IoContext;
use baton_files::error::{SourceError, StoreError};
use baton_files::parallel;
use baton_files::stamp::FileStamp;

/// Size of a segment, in multiples of the maximum chunk size. A few chunks of each segment are
/// computed twice.
const SEGMENT_CHUNKS: u64 = if cfg!(test) { 6 } else { 256 };

/// Size of one read, in multiples of the maximum chunk size.
const READ_CHUNKS: usize = 4;

/// Chunks with their offsets, in order.
type OffsetChunks = Vec<(u64, ChunkRef)>;

/// Callback that receives consecutive chunks as soon as they are in the copy. The first few chunks
/// of a segment may not be chunks of the final file.
pub(super) type OfferFn<'a> = &'a (dyn Fn(&[(u64, ChunkRef)]) + Sync);

/// Number of chunks that are offered in one batch.
const OFFER_BATCH_CHUNKS: usize = 64;

/// File that is being copied. Only bytes that are in the copy are hashed.
struct FileCopy<'a> {
    /// The original and its path. `None` if the copy is a reflink, and so already complete.
    original: Option<(&'a File, &'a Path)>,
    copy: &'a File,
    path: &'a Path,
    size: u64,
    params: ChunkParams,
}

/// Fast path for a file with a single small chunk, as most files of a release are: copies it and
/// sets its mode. Returns its entry with that chunk, or `None` if the file needs
/// [`copy_and_chunk`].
pub(super) fn copy_small(
    (source_dir, source): (&DirHandle, &Path),
    (tree_dir, tree): (&DirHandle, &Path),
    ManifestEntry { path, kind }: &ManifestEntry,
    listed_stamp: FileStamp,
    params: ChunkParams,
) -> Result<Option<ManifestEntry>, StoreError> {
    let EntryKind::File { mode, size, .. } = *kind else { return Ok(None) };
    if !(1..params.min().min(disk::WRITEBACK_BYTES_MIN) as u64).contains(&size) {
        return Ok(None);
    }
    let from = &source.join(path);
    let original = source_dir.open_file(path).at("read", from)?;
    let bytes = read(&original, from, 0, size as usize)?;
    let is_unchanged =
        FileStamp::from_metadata(&original.metadata().at("look at", from)?) == listed_stamp;
    if !is_unchanged || !disk::can_write_whole(mode, &bytes) {
        return Ok(None);
    }
    if let Err(error) = disk::write_whole(tree_dir, path, mode, &bytes) {
        return Err(error).at("write", &tree.join(path));
    }
    let kind = EntryKind::File { mode, size, chunks: vec![ChunkRef::from_bytes(&bytes)] };
    Ok(Some(ManifestEntry { path: path.clone(), kind }))
}

/// Copies a file of `size` bytes, and returns its chunks. Calls `progress` with the length of each
/// piece that is done.
pub(super) fn copy_and_chunk(
    from: &Path,
    to: &Path,
    size: u64,
    params: ChunkParams,
    progress: &(dyn Fn(u64) + Sync),
    offer: OfferFn<'_>,
) -> Result<Vec<ChunkRef>, StoreError> {
    let (original, copy) = (File::open(from).at("read", from)?, disk::open_to_fill(to)?);
    let size_and_mtime =
        || original.metadata().map(|it| (it.len(), it.modified().ok())).at("look at", from);
    let state_before = size_and_mtime()?;
    let check_unchanged = || match state_before.0 == size && size_and_mtime()? == state_before {
        true => Ok(()),
        false => Err(StoreError::source(from, SourceError::Changed)),
    };
    let is_reflink = size > 0 && disk::reflink(&original, &copy, to);
    disk::set_len(&copy, to, size)?;
    let original = (!is_reflink).then_some((&original, from));
    let file = FileCopy { original, copy: &copy, path: to, size, params };
    let segment_bytes = params.max() as u64 * SEGMENT_CHUNKS;
    let segment_range =
        |index: usize| index as u64 * segment_bytes..size.min((index as u64 + 1) * segment_bytes);
    let segment_count = usize::try_from(size.div_ceil(segment_bytes)).unwrap_or(usize::MAX);
    let segments = parallel::map_indices(segment_count, |index| {
        file.chunk_segment(segment_range(index), progress, offer)
    })?;
    check_unchanged()?;
    file.merge_segments(segments)
}

impl FileCopy<'_> {
    /// Copies a segment and returns its chunks, except for those that may end in the next segment.
    fn chunk_segment(
        &self,
        segment: Range<u64>,
        progress: &dyn Fn(u64),
        offer: OfferFn<'_>,
    ) -> Result<OffsetChunks, StoreError> {
        let (mut chunks, mut offered_count, mut start) = (OffsetChunks::new(), 0, segment.start);
        let read_size = self.params.max() * READ_CHUNKS;
        let capacity = (segment.end - start).min((read_size + self.params.max()) as u64);
        // The window starts with the bytes that have been read but not yet chunked.
        let (mut window, mut unchunked_len) = (vec![0; capacity as usize], 0);
        for offset in segment.clone().step_by(read_size) {
            let len = (segment.end - offset).min(read_size as u64);
            let (filled, _) = window.split_at_mut(unchunked_len + len as usize);
            self.copy_range(offset, filled.split_at_mut(unchunked_len).1)?;
            let is_last = offset + len == self.size;
            let mut unchunked = &*filled;
            while unchunked.len() >= self.params.max() || (is_last && !unchunked.is_empty()) {
                let (chunk, remainder) = unchunked.split_at(self.params.next_len(unchunked));
                chunks.push((start, self.hash(start, chunk)));
                (start, unchunked) = (start + chunk.len() as u64, remainder);
            }
            unchunked_len = unchunked.len();
            filled.copy_within(filled.len() - unchunked_len.., 0);
            if chunks.len() - offered_count >= OFFER_BATCH_CHUNKS || offset + len == segment.end {
                offer(chunks.split_at(std::mem::replace(&mut offered_count, chunks.len())).1);
            }
            progress(len);
        }
        Ok(chunks)
    }

    /// Copies a range, and leaves its content in `bytes`.
    fn copy_range(&self, offset: u64, bytes: &mut [u8]) -> Result<(), StoreError> {
        let (file, path) = self.original.unwrap_or((self.copy, self.path));
        match file.read_exact_at(bytes, offset) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                Err(StoreError::source(path, SourceError::Changed))
            }
            read => read.at("read", path),
        }?;
        if self.original.is_some() {
            disk::write_at(self.copy, self.path, offset, bytes)?;
        }
        Ok(())
    }

    /// Hashes a chunk. A chunk of zeros becomes a hole.
    fn hash(&self, offset: u64, chunk: &[u8]) -> ChunkRef {
        if disk::is_zero(chunk) {
            disk::punch_hole(self.copy, offset, chunk.len());
        }
        ChunkRef::from_bytes(chunk)
    }

    /// Merges the segments into the chunks that a single pass over the file would find. Computes
    /// the chunks that no segment has.
    fn merge_segments(&self, segments: Vec<OffsetChunks>) -> Result<Vec<ChunkRef>, StoreError> {
        let mut segment_chunks = segments.into_iter().flatten().peekable();
        let (mut chunks, mut start) = (Vec::new(), 0);
        while start < self.size {
            while segment_chunks.next_if(|(offset, _)| *offset < start).is_some() {}
            let chunk = match segment_chunks.next_if(|(offset, _)| *offset == start) {
                Some((_, chunk)) => chunk,
                None => self.chunk_at(start)?,
            };
            chunks.push(chunk);
            start += u64::from(chunk.len);
        }
        Ok(chunks)
    }

    fn chunk_at(&self, start: u64) -> Result<ChunkRef, StoreError> {
        let len = (self.size - start).min(self.params.max() as u64);
        let mut bytes = read(self.copy, self.path, start, len as usize)?;
        bytes.truncate(self.params.next_len(&bytes));
        Ok(self.hash(start, &bytes))
    }
}

fn read(file: &File, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, StoreError> {
    let bytes = disk::read_at(file, path, offset, len)?;
    bytes.ok_or_else(|| StoreError::source(path, SourceError::Changed))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{noise, temp};
    use super::*;

    #[test]
    fn parallel_chunking_matches_a_single_pass() {
        // A run of zeros has no content-defined boundaries, so the segments inside it find none of
        // the true chunks.
        let bytes = [noise(2_500_000, 1), vec![0; 2_500_000], noise(2_340_032, 2)].concat();
        let dir = temp();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        for len in [0, 1, 1 << 20, (1 << 20) + 1, 3 << 19, (3 << 19) + 1, 4_000_000, bytes.len()] {
            std::fs::write(&from, &bytes[..len]).unwrap();
            let chunks =
                copy_and_chunk(&from, &to, len as u64, ChunkParams::SMALL, &|_| {}, &|_| {})
                    .unwrap();
            let expected: Vec<_> =
                ChunkParams::SMALL.cut(&bytes[..len]).map(ChunkRef::from_bytes).collect();
            assert!(
                chunks == expected && std::fs::read(&to).unwrap() == bytes[..len],
                "{len} bytes"
            );
        }
    }
}
