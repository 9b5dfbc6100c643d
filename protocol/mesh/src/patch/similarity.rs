//! Finds the chunks of a base that resemble new chunks, by their content alone. So a predecessor is
//! also found under another name, at another offset, or inside an uncompressed archive.
//!
//! A *feature* is the hash of 32 consecutive bytes. The hash itself decides which ones are sampled,
//! so equal runs of bytes have equal features wherever they lie (Manber, "Finding similar files in
//! a large file system", 1994). Only the seed uses features, so they are no part of any format.

use std::collections::BTreeMap;

use super::{SOURCES_MAX, dictionary_bytes_max};

/// One position in 2 to this power is sampled. A file of 1 KiB then has about seven features.
const SAMPLING_BITS_MIN: u32 = 7;

/// Maximum number of features in an index, of 8 bytes each. A larger base is sampled more thinly.
const FEATURES_MAX: usize = 6 << 20;

/// Minimum distance between two features, so that a repeated byte does not give one at each
/// position.
const FEATURE_GAP: usize = 16;

/// A feature that more chunks have is boilerplate, and says nothing about a predecessor.
const OWNERS_MAX: usize = 8;

/// A new chunk overlaps two old ones if the boundaries have moved, and a third may have moved code.
const SOURCES_PER_CHUNK_MAX: usize = 3;

/// A further source must match this fraction of what the best one matches.
const VOTES_OF_BEST_DIVISOR: usize = 32;

/// Any source must match this fraction of its own features, to be worth reading.
const VOTES_OF_OWN_DIVISOR: usize = 256;

const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// Random number for each byte value, from SplitMix64.
static GEAR: [u64; 256] = {
    let (mut table, mut byte) = ([0; 256], 0);
    while byte < table.len() {
        let mut value = GOLDEN_RATIO.wrapping_mul(byte as u64 + 2);
        value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        table[byte] = value ^ (value >> 31);
        byte += 1;
    }
    table
};

/// Calls `found` with each sampled feature. The rolling hash moves two bits for each byte, so a
/// byte has left it after 32 more.
fn for_each_feature(bytes: &[u8], sampling_bits: u32, mut found: impl FnMut(u32)) {
    let (threshold, mut hash, mut next_position) = (u64::MAX >> sampling_bits, 0_u64, 0);
    for (position, byte) in bytes.iter().enumerate() {
        hash = (hash << 2).wrapping_add(GEAR[usize::from(*byte)]);
        if hash <= threshold && position >= next_position {
            next_position = position + FEATURE_GAP;
            found((hash.wrapping_mul(GOLDEN_RATIO) >> 32) as u32);
        }
    }
}

#[derive(Debug)]
pub struct SimilarityIndexBuilder(SimilarityIndex);

/// Features of some chunks of a base.
#[derive(Debug)]
pub struct SimilarityIndex {
    sampling_bits: u32,
    /// Each feature with the index of a chunk that has it, sorted.
    features: Vec<(u32, u32)>,
    chunk_lens: BTreeMap<u32, usize>,
}

impl SimilarityIndexBuilder {
    /// Starts an index for chunks of `total_bytes` in all.
    pub fn new(total_bytes: u64) -> Self {
        let bytes_per_feature = total_bytes.div_ceil(FEATURES_MAX as u64).next_power_of_two();
        let sampling_bits = bytes_per_feature.ilog2().max(SAMPLING_BITS_MIN);
        let features = Vec::with_capacity((total_bytes >> sampling_bits) as usize);
        Self(SimilarityIndex { sampling_bits, features, chunk_lens: BTreeMap::new() })
    }

    pub fn add(&mut self, index: u32, bytes: &[u8]) {
        let SimilarityIndex { sampling_bits, features, chunk_lens } = &mut self.0;
        chunk_lens.insert(index, bytes.len());
        for_each_feature(bytes, *sampling_bits, |feature| {
            if features.len() < FEATURES_MAX && features.last() != Some(&(feature, index)) {
                features.push((feature, index));
            }
        });
    }

    pub fn finish(mut self) -> SimilarityIndex {
        self.0.features.sort_unstable();
        self.0.features.dedup();
        self.0
    }
}

impl SimilarityIndex {
    /// Returns the base's chunks that make the best dictionary for these new chunks, within the
    /// limits of a patch.
    pub fn sources_for(&self, chunks: &[&[u8]]) -> Vec<u32> {
        let mut free_bytes = dictionary_bytes_max(chunks.iter().map(|chunk| chunk.len()).sum());
        let mut sources = Vec::new();
        for source in chunks.iter().flat_map(|chunk| self.sources_for_chunk(chunk)) {
            let len = self.chunk_len(source);
            if len <= free_bytes && sources.len() < SOURCES_MAX && !sources.contains(&source) {
                free_bytes -= len;
                sources.push(source);
            }
        }
        sources.sort_unstable();
        sources
    }

    /// Picks the chunk with the most common features, and then those that cover most of the rest.
    fn sources_for_chunk(&self, chunk: &[u8]) -> Vec<u32> {
        let mut uncovered = Vec::new();
        for_each_feature(chunk, self.sampling_bits, |feature| {
            uncovered.extend(self.owners_of(feature))
        });
        let (mut sources, mut best_votes) = (Vec::new(), 0);
        while sources.len() < SOURCES_PER_CHUNK_MAX {
            let mut votes =
                Vec::from_iter(uncovered.iter().copied().flatten().map(|(_, owner)| *owner));
            votes.sort_unstable();
            let Some(winner @ &[source, ..]) = votes.chunk_by(u32::eq).max_by_key(|run| run.len())
            else {
                break;
            };
            best_votes = best_votes.max(winner.len());
            if winner.len() * VOTES_OF_BEST_DIVISOR < best_votes
                || winner.len() * VOTES_OF_OWN_DIVISOR
                    < self.chunk_len(source) >> self.sampling_bits
            {
                break;
            }
            sources.push(source);
            uncovered.retain(|owners| owners.iter().all(|(_, owner)| *owner != source));
        }
        sources
    }

    /// Returns the entries of a feature, unless no chunk or too many have it.
    fn owners_of(&self, feature: u32) -> Option<&[(u32, u32)]> {
        let rest =
            self.features.get(self.features.partition_point(|(other, _)| *other < feature)..)?;
        let count =
            rest.iter().take(OWNERS_MAX + 1).take_while(|(other, _)| *other == feature).count();
        rest.get(..count).filter(|_| (1..=OWNERS_MAX).contains(&count))
    }

    fn chunk_len(&self, index: u32) -> usize {
        self.chunk_lens.get(&index).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::noise;
    use super::*;

    fn index_of(chunks: &[Vec<u8>], total_bytes: u64) -> SimilarityIndex {
        let mut builder = SimilarityIndexBuilder::new(total_bytes);
        (0..).zip(chunks).for_each(|(index, chunk)| builder.add(index, chunk));
        builder.finish()
    }

    #[test]
    fn sources_are_the_chunks_that_share_bytes_at_any_offset() {
        let old = Vec::from_iter((0..20).map(|seed| noise(60_000, seed)));
        let straddling = [&old[11][35_001..], b"new", &old[4][..30_000]].concat();
        // The same holds for the thin samples of a base of 8 GiB.
        for total_bytes in [1_200_000, 8 << 30] {
            let index = index_of(&old, total_bytes);
            assert_eq!(index.sources_for(&[&straddling]), [4, 11]);
            assert!(index.sources_for(&[&noise(60_000, 99)]).is_empty());
        }
    }

    #[test]
    fn many_small_files_each_find_their_predecessor_despite_a_common_header() {
        let file = |stamp: u8, seed| [&noise(500, 0), &[stamp][..], &noise(1500, seed)].concat();
        let index = index_of(&Vec::from_iter((1..=100).map(|seed| file(1, seed))), 200_000);
        let new = [7, 50, 99].map(|seed| file(2, seed));
        assert_eq!(index.sources_for(&new.each_ref().map(Vec::as_slice)), [6, 49, 98]);
    }

    #[test]
    fn index_of_any_base_has_a_bounded_size() {
        for total_bytes in [1 << 30, 8 << 30, 1 << 40] {
            assert!(SimilarityIndexBuilder::new(total_bytes).0.features.capacity() <= FEATURES_MAX);
        }
    }
}
