//! Divides the chunks of an object into blocks: runs of consecutive chunks that are announced,
//! requested and compressed together.
//!
//! All nodes compute the same blocks from the list of chunks. So a node can forward the compressed
//! bytes that it has received.

use core::ops::Range;
use std::sync::Arc;

use super::Bitmap;
use crate::chunk::{ChunkRef, ChunkSet};

/// Maximum size of a block with several chunks. Most chunks of a large file stay alone, so data
/// that does not compress spreads in steps as small as its chunks.
const BLOCK_BYTES_MAX: u32 = 128 * 1024;

/// The blocks of one object.
#[derive(Debug)]
pub(super) struct Blocks {
    pub chunks: Arc<[ChunkRef]>,
    /// Index of the first chunk of each block, and the size of the block in bytes.
    starts: Vec<(u32, u32)>,
}

impl Blocks {
    pub fn new(chunks: Arc<[ChunkRef]>) -> Self {
        let mut starts = Vec::<(u32, u32)>::new();
        for (index, chunk) in (0..).zip(chunks.iter()) {
            match starts.last_mut() {
                Some((start, len))
                    if index - *start < ChunkSet::SPAN_MAX
                        && len.saturating_add(chunk.len) <= BLOCK_BYTES_MAX =>
                {
                    *len += chunk.len;
                }
                _ => starts.push((index, chunk.len)),
            }
        }
        Self { chunks, starts }
    }

    pub fn count(&self) -> u32 {
        u32::try_from(self.starts.len()).unwrap_or(u32::MAX)
    }

    /// Returns the size of a block in bytes, or `None` if there is no such block.
    pub fn len_of(&self, block: u32) -> Option<u32> {
        self.starts.get(block as usize).map(|(_, len)| *len)
    }

    /// Returns the indexes of a block's chunks.
    pub fn chunks_of(&self, block: u32) -> Range<u32> {
        let chunk_count = u32::try_from(self.chunks.len()).unwrap_or(u32::MAX);
        let start_of =
            |block: usize| self.starts.get(block).map_or(chunk_count, |(start, _)| *start);
        start_of(block as usize)..start_of(block as usize + 1)
    }

    /// Returns the block that contains a chunk, or `None` if there is no such chunk.
    pub fn block_of(&self, chunk: u32) -> Option<u32> {
        self.chunks.get(chunk as usize)?;
        u32::try_from(self.starts.partition_point(|(start, _)| *start <= chunk) - 1).ok()
    }

    pub fn chunk_len(&self, chunk: u32) -> u32 {
        self.chunks.get(chunk as usize).map_or(0, |chunk| chunk.len)
    }

    /// Returns the plain size of some chunks in bytes.
    pub fn bytes_of(&self, chunks: ChunkSet) -> u32 {
        chunks.iter().map(|chunk| self.chunk_len(chunk)).fold(0, u32::saturating_add)
    }

    /// Returns the blocks whose chunks are all in `chunks`.
    pub fn complete_in(&self, chunks: &Bitmap) -> Bitmap {
        let mut blocks = Bitmap::empty(self.count());
        for block in 0..self.count() {
            if self.chunks_of(block).all(|chunk| chunks.contains(chunk)) {
                blocks.insert(block);
            }
        }
        blocks
    }

    /// Returns the chunks of a block that are in `sender` and not in `receiver`.
    pub fn difference(&self, block: u32, sender: &Bitmap, receiver: &Bitmap) -> Option<ChunkSet> {
        let is_new = |chunk: &u32| sender.contains(*chunk) && !receiver.contains(*chunk);
        ChunkSet::from_indexes(self.chunks_of(block).filter(is_new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(lens: &[u32]) -> Vec<Range<u32>> {
        let chunks = lens.iter().map(|&len| ChunkRef { len, ..ChunkRef::from_bytes(b"") });
        let blocks = Blocks::new(chunks.collect());
        let ranges = Vec::from_iter((0..blocks.count()).map(|block| blocks.chunks_of(block)));
        for (block, range) in (0..).zip(ranges.clone()) {
            assert!(range.into_iter().all(|chunk| blocks.block_of(chunk) == Some(block)));
        }
        assert_eq!(blocks.block_of(lens.len() as u32), None);
        ranges
    }

    /// Nodes of different versions must agree on the blocks.
    #[test]
    fn division_into_blocks_is_stable() {
        let lens = [100, 65_436, 65_536, 1, 200_000, 70_000, 70_000, 5];
        assert_eq!(ranges(&lens), [0..3, 3..4, 4..5, 5..6, 6..8]);
        assert_eq!(ranges(&[1; 300]), [0..128, 128..256, 256..300]);
        assert!(ranges(&[]).is_empty());
    }
}
