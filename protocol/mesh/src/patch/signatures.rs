//! Finds the bytes that a client shares with a base that only the server has, as rsync does: the
//! server sends a short hash of each block, its *signature*, and the client rolls that hash over
//! its own bytes.
//!
//! A signature has 56 bits, so a false match is rare, and no second hash is needed. It only fails a
//! patch.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{SOURCES_MAX, SourceRange};

const SIGNATURE_BYTES: usize = 7;

/// Smaller blocks would find little more, and their signatures would cost it again.
const BLOCK_BYTES_MIN: u32 = 256;

/// The signatures of so many blocks fit into one response.
const BLOCKS_MAX: u64 = 1 << 18;

/// Any odd number whose bits look random.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Size of the filter that spares most positions a lookup, in bits for each block.
const FILTER_BITS_PER_BLOCK: usize = 32;

/// Asks for the signatures of the whole blocks in some chunks of a base.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SignatureRequest {
    /// Indexes of the chunks.
    chunks: Vec<u32>,
    block_len: u32,
}

impl SignatureRequest {
    /// Chooses the smallest blocks with which the response for `total_bytes` has at most
    /// `response_bytes_max`.
    pub fn new(chunks: Vec<u32>, total_bytes: u64, response_bytes_max: usize) -> Self {
        let blocks_max = ((response_bytes_max / (SIGNATURE_BYTES + 1)) as u64).clamp(1, BLOCKS_MAX);
        let block_len = u32::try_from(total_bytes.div_ceil(blocks_max)).unwrap_or(u32::MAX);
        Self { chunks, block_len: block_len.max(BLOCK_BYTES_MIN) }
    }

    /// Returns the bytes on the wire for the signatures of `total_bytes`, in Base64.
    pub fn cost(&self, total_bytes: u64) -> u64 {
        total_bytes / u64::from(self.block_len) * SIGNATURE_BYTES as u64 * 4 / 3
    }

    /// Returns the signatures, or `None` if the request is over its limits. `lens` are those of the
    /// base's chunks.
    /// A chunk that `read` does not find gets signatures that match nothing.
    pub fn respond(&self, lens: &[u32], read: impl Fn(u32) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
        let is_valid =
            self.block_len >= BLOCK_BYTES_MIN && self.chunks.is_sorted_by(|one, next| one < next);
        is_valid.then_some(())?;
        (self.blocks(lens).nth(BLOCKS_MAX as usize).is_none()).then_some(())?;
        let mut signatures = Vec::new();
        for index in &self.chunks {
            let block_count = (lens.get(*index as usize)? / self.block_len) as usize;
            let end = signatures.len() + block_count * SIGNATURE_BYTES;
            let bytes = (block_count > 0).then(|| read(*index)).flatten().unwrap_or_default();
            for block in bytes.chunks_exact(self.block_len as usize) {
                signatures
                    .extend(signature(hash(block)).to_le_bytes().into_iter().take(SIGNATURE_BYTES));
            }
            signatures.resize(end, 0);
        }
        Some(signatures)
    }

    /// Returns the chunk and the offset of each block.
    fn blocks(&self, lens: &[u32]) -> impl Iterator<Item = (u32, u32)> {
        self.chunks.iter().flat_map(move |index| {
            let block_count = lens.get(*index as usize).map_or(0, |len| len / self.block_len);
            (0..block_count).map(move |block| (*index, block * self.block_len))
        })
    }
}

fn push(hash: u64, byte: u8) -> u64 {
    hash.wrapping_add(u64::from(byte) + 1).wrapping_mul(MULTIPLIER)
}

fn hash(block: &[u8]) -> u64 {
    block.iter().copied().fold(0, push)
}

/// Drops the low bits, which depend only on the low bits of the bytes.
fn signature(hash: u64) -> u64 {
    hash >> (64 - 8 * SIGNATURE_BYTES)
}

/// The blocks of a base, by their signatures.
#[derive(Debug)]
pub struct SignatureIndex {
    block_len: u32,
    /// Each signature with the chunk and the offset of its block, sorted.
    blocks: Vec<(u64, (u32, u32))>,
    /// Has a bit for the highest bits of each signature.
    filter: Vec<u64>,
    filter_shift: u32,
}

impl SignatureIndex {
    /// Reads the response to a request. `lens` are those of the base's chunks.
    pub fn new(request: &SignatureRequest, lens: &[u32], response: &[u8]) -> Self {
        let signatures = response.as_chunks::<SIGNATURE_BYTES>().0.iter();
        let signatures =
            signatures.map(|bytes| bytes.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte)));
        let mut blocks = Vec::from_iter(signatures.zip(request.blocks(lens)));
        blocks.sort_unstable();
        let filter_bits = (blocks.len() * FILTER_BITS_PER_BLOCK).max(64).next_power_of_two();
        let filter_shift = 8 * SIGNATURE_BYTES as u32 - filter_bits.ilog2();
        let mut filter = vec![0_u64; filter_bits / 64];
        for bit in blocks.iter().map(|(signature, _): &(u64, _)| signature >> filter_shift) {
            filter
                .get_mut((bit / 64) as usize)
                .into_iter()
                .for_each(|word| *word |= 1 << (bit % 64));
        }
        Self { block_len: request.block_len, blocks, filter, filter_shift }
    }

    fn find(&self, signature: u64) -> Option<(u32, u32)> {
        let bit = signature >> self.filter_shift;
        let word = self.filter.get((bit / 64) as usize)?;
        (word >> (bit % 64) & 1 == 1).then_some(())?;
        let (found, location) =
            self.blocks.get(self.blocks.partition_point(|(other, _)| *other < signature))?;
        (*found == signature).then_some(*location)
    }

    /// Returns the blocks of the base that occur in `plain`, by their chunk and offset.
    pub fn matches<'a>(&self, plain: &'a [u8]) -> BTreeMap<(u32, u32), &'a [u8]> {
        let (len, mut matches, mut rest) = (self.block_len as usize, BTreeMap::new(), plain);
        let first_weight = MULTIPLIER.wrapping_pow(self.block_len);
        'search: while let Some((first_block, following)) = rest.split_at_checked(len) {
            let (mut hash, mut edges) = (hash(first_block), rest.iter().zip(following));
            for start in 0.. {
                if let Some(location) = self.find(signature(hash)) {
                    let (block, after_block) = rest.split_at(start).1.split_at(len);
                    matches.insert(location, block);
                    rest = after_block;
                    break;
                }
                let Some((leaving, entering)) = edges.next() else { break 'search };
                hash = push(
                    hash.wrapping_sub((u64::from(*leaving) + 1).wrapping_mul(first_weight)),
                    *entering,
                );
            }
        }
        matches
    }

    /// Appends the matching blocks to the dictionary of a patch for `plain`.
    pub fn add_sources(
        &self,
        plain: &[u8],
        sources: &mut Vec<SourceRange>,
        dictionary: &mut Vec<u8>,
    ) {
        let mut chunk_count = 0;
        for ((chunk, offset), bytes) in self.matches(plain) {
            match sources.last_mut().filter(|last| last.chunk == chunk) {
                Some(last) if last.offset + last.len == offset => last.len += self.block_len,
                None if chunk_count == SOURCES_MAX => break,
                last => {
                    chunk_count += usize::from(last.is_none());
                    sources.push(SourceRange { chunk, offset, len: self.block_len });
                }
            }
            dictionary.extend_from_slice(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::RangePatch;
    use super::super::tests::noise;
    use super::*;
    use crate::compression::Effort;

    #[test]
    fn patch_from_signatures_costs_about_the_blocks_that_have_changed() {
        let (old, lens) = (
            [noise(50_000, 1), noise(100, 2), noise(30_000, 3), noise(9000, 4)],
            [50_000, 100, 30_000, 9000],
        );
        let read = |index: u32| old.get(index as usize).filter(|_| index != 3).cloned();
        let request = SignatureRequest::new(vec![0, 1, 2, 3], 89_100, 1 << 20);
        let index = SignatureIndex::new(&request, &lens, &request.respond(&lens, read).unwrap());
        let new = [&old[2][7..], b"an insertion", &old[0][..20_000], &old[0][20_001..]].concat();
        let (mut sources, mut dictionary) = Default::default();
        index.add_sources(&new, &mut sources, &mut dictionary);
        assert_eq!(sources.len(), 3, "{sources:?}");
        let (patch, size) = RangePatch::make(sources, &dictionary, &new, Effort::Quick).unwrap();
        assert!(size < 1000, "{size}");
        assert_eq!(patch.apply(new.len(), read), Ok(new));
        assert!(index.matches(&old[3]).is_empty(), "the server has lost that chunk");
    }

    #[test]
    fn request_for_too_many_or_repeated_blocks_reads_nothing() {
        let lens = [1 << 24; 8];
        for (chunks, block_len) in
            [(vec![0], 0), (vec![0, 0], 256), (vec![0, 1, 2, 3, 4], 256), (vec![8], 256)]
        {
            assert_eq!(SignatureRequest { chunks, block_len }.respond(&lens, |_| panic!()), None);
        }
    }
}
