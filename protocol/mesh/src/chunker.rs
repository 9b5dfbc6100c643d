//! Chunking of files by FastCDC (Xia et al., 2020), with the crate `fastcdc`.
//!
//! A boundary depends only on the bytes around it, so an insertion moves only the boundaries near
//! it. The parameters are stored in the manifest and must stay the same from release to release.
//! Otherwise nothing deduplicates.

use fastcdc::v2020::{FastCDC, Normalization};
use serde::{Deserialize, Serialize};

use baton_base::limits::CHUNK_BYTES_MAX;

/// Average chunk size for trees of up to [`SMALL_TREE_BYTES_MAX`]. Small enough that an edit costs
/// little, large enough that the manifest stays under a thousandth of the tree.
const AVERAGE_BYTES_MIN: u32 = 64 * 1024;

/// Largest average that `fastcdc` accepts. The largest chunk then has [`CHUNK_BYTES_MAX`].
const AVERAGE_BYTES_MAX: u32 = 4 * 1024 * 1024;

/// Tree size above which the average grows with the tree. Up to trees of 1 TiB, a manifest then
/// names at most about 262,144 chunks (9 MiB).
const SMALL_TREE_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;

/// Factor by which the ideal average may differ from the previous release's before the parameters
/// change. After each change, one release does not deduplicate at all.
const RECHUNK_FACTOR: u32 = 4;

/// Limits of the chunk size: even, in ascending order, and accepted by `fastcdc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RawChunkParams", into = "RawChunkParams")]
pub struct ChunkParams(RawChunkParams);

/// Unchecked parameters, as they are serialized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RawChunkParams {
    min: u32,
    avg: u32,
    max: u32,
}

/// Chunk sizes that the algorithm cannot use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "chunk sizes {min}, {avg}, {max} bytes are not usable: they must be even, grow, and end at \
     {CHUNK_BYTES_MAX}"
)]
pub struct ChunkParamsError {
    min: u32,
    avg: u32,
    max: u32,
}

impl ChunkParams {
    /// Parameters for small trees and for manifests: 16, 64 and 256 KiB.
    pub const SMALL: Self = Self::from_average(AVERAGE_BYTES_MIN);

    const fn from_average(avg: u32) -> Self {
        Self(RawChunkParams { min: avg / 4, avg, max: avg * 4 })
    }

    /// Creates parameters with these sizes in bytes.
    ///
    /// # Errors
    /// `fastcdc` cannot use the sizes.
    pub fn new(min: u32, avg: u32, max: u32) -> Result<Self, ChunkParamsError> {
        let all_even = [min, avg, max].iter().all(|size| size % 2 == 0);
        // The ranges are those that `fastcdc` accepts.
        let usable = all_even
            && (64..=1024 * 1024).contains(&min)
            && (256..=AVERAGE_BYTES_MAX).contains(&avg)
            && (1024..=CHUNK_BYTES_MAX as u32).contains(&max)
            && min < avg
            && avg < max;
        usable.then_some(Self(RawChunkParams { min, avg, max })).ok_or(ChunkParamsError {
            min,
            avg,
            max,
        })
    }

    /// Parameters for a tree of `bytes` without an earlier release.
    pub fn for_size(bytes: u64) -> Self {
        let mut avg = AVERAGE_BYTES_MIN;
        let mut tree_bytes_max = SMALL_TREE_BYTES_MAX;
        while bytes > tree_bytes_max && avg < AVERAGE_BYTES_MAX {
            avg *= 2;
            tree_bytes_max = tree_bytes_max.saturating_mul(2);
        }
        Self::from_average(avg)
    }

    /// Parameters for a tree of `bytes` whose last release was chunked with `previous`. They change
    /// only if the tree's size has changed a lot.
    pub fn for_next_release(previous: Self, bytes: u64) -> Self {
        let ideal_params = Self::for_size(bytes);
        let (smaller_avg, larger_avg) =
            (ideal_params.0.avg.min(previous.0.avg), ideal_params.0.avg.max(previous.0.avg));
        if larger_avg / smaller_avg > RECHUNK_FACTOR { ideal_params } else { previous }
    }

    /// Returns the minimum chunk size in bytes. The last chunk of a file may be smaller.
    pub const fn min(self) -> usize {
        self.0.min as usize
    }

    /// Returns the average chunk size in bytes.
    pub const fn avg(self) -> usize {
        self.0.avg as usize
    }

    /// Returns the maximum chunk size in bytes.
    pub const fn max(self) -> usize {
        self.0.max as usize
    }

    /// Returns the length of the first chunk in `buffer`, which must hold at least
    /// [`max`](Self::max) bytes or the rest of the file. Returns 0 only for an empty buffer.
    pub fn next_len(self, buffer: &[u8]) -> usize {
        // In published comparisons of chunkers, normalization level 2 found the most duplicates.
        let chunker =
            FastCDC::with_level(buffer, self.min(), self.avg(), self.max(), Normalization::Level2);
        chunker.cut(0, buffer.len()).1
    }

    /// Iterates over the chunks of a file that is completely in memory.
    pub fn cut(self, bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
        let mut rest = bytes;
        core::iter::from_fn(move || {
            let (chunk, after_chunk) = rest.split_at_checked(self.next_len(rest))?;
            rest = after_chunk;
            (!chunk.is_empty()).then_some(chunk)
        })
    }
}

impl TryFrom<RawChunkParams> for ChunkParams {
    type Error = ChunkParamsError;

    fn try_from(raw: RawChunkParams) -> Result<Self, ChunkParamsError> {
        Self::new(raw.min, raw.avg, raw.max)
    }
}

impl From<ChunkParams> for RawChunkParams {
    fn from(params: ChunkParams) -> Self {
        params.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Generates reproducible pseudo-random bytes: xorshift64* with a fixed seed.
    fn noise(len: usize, seed: u64) -> Vec<u8> {
        let mut state = seed;
        let mut next = || {
            state ^= state >> 12;
            state ^= state << 25;
            state ^= state >> 27;
            state.wrapping_mul(0x2545_f491_4f6c_dd1d).to_le_bytes()
        };
        core::iter::repeat_with(&mut next).flatten().take(len).collect()
    }

    fn cuts(bytes: &[u8]) -> Vec<usize> {
        ChunkParams::SMALL
            .cut(bytes)
            .scan(0, |at, c| {
                *at += c.len();
                Some(*at)
            })
            .collect()
    }

    // If the boundaries moved, no release would deduplicate against those made by an older baton.
    #[test]
    fn chunk_boundaries_never_change() {
        let known = [
            73457, 149_147, 231_478, 331_775, 398_410, 492_486, 561_860, 587_427, 655_451, 726_721,
            793_159, 947_682, 1_014_708, 1_048_576,
        ];
        assert_eq!(cuts(&noise(1024 * 1024, 7)), known);
    }

    #[test]
    fn an_insertion_moves_only_the_boundaries_near_it() {
        let before = noise(4 * 1024 * 1024, 1);
        let mut after = before.clone();
        after.splice(1_000_000..1_000_000, *b"inserted");
        let old: Vec<&[u8]> = ChunkParams::SMALL.cut(&before).collect();
        let changed = ChunkParams::SMALL.cut(&after).filter(|chunk| !old.contains(chunk)).count();
        assert!((1..=3).contains(&changed), "{changed} chunks changed");
    }

    #[test]
    fn buffer_of_the_maximum_chunk_size_gives_the_same_boundaries() {
        let bytes = noise(2 * 1024 * 1024, 3);
        let mut at = 0;
        for chunk in ChunkParams::SMALL.cut(&bytes) {
            let window = &bytes[at..bytes.len().min(at + ChunkParams::SMALL.max())];
            assert_eq!(ChunkParams::SMALL.next_len(window), chunk.len());
            at += chunk.len();
        }
        assert_eq!(at, bytes.len());
    }

    #[test]
    fn large_trees_get_large_chunks() {
        const GIB: u64 = 1024 * 1024 * 1024;
        assert_eq!(ChunkParams::for_size(0).avg(), 64 * 1024);
        assert_eq!(ChunkParams::for_size(16 * GIB), ChunkParams::SMALL);
        assert_eq!(ChunkParams::for_size(16 * GIB + 1).avg(), 128 * 1024);
        assert_eq!(ChunkParams::for_size(u64::MAX).max(), CHUNK_BYTES_MAX);
        assert_eq!(ChunkParams::for_next_release(ChunkParams::SMALL, 40 * GIB), ChunkParams::SMALL);
        assert_ne!(
            ChunkParams::for_next_release(ChunkParams::SMALL, 400 * GIB),
            ChunkParams::SMALL
        );
    }

    #[test]
    fn sizes_that_would_panic_are_refused() {
        for (min, avg, max) in [(0, 0, 0), (64, 64, 64), (65, 256, 1024), (64, 256, u32::MAX)] {
            assert!(ChunkParams::new(min, avg, max).is_err(), "{min} {avg} {max}");
        }
        assert_eq!(ChunkParams::new(16384, 65536, 262_144), Ok(ChunkParams::SMALL));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn chunks_join_to_the_file_and_keep_their_bounds(len in 0usize..600_000, seed in 1u64..) {
            let bytes = noise(len, seed);
            let chunks: Vec<&[u8]> = ChunkParams::SMALL.cut(&bytes).collect();
            prop_assert_eq!(&chunks.concat(), &bytes);
            for (i, chunk) in chunks.iter().enumerate() {
                prop_assert!(chunk.len() <= ChunkParams::SMALL.max());
                prop_assert!(i + 1 == chunks.len() || chunk.len() >= ChunkParams::SMALL.min());
            }
        }
    }
}
