//! Content-addressed chunks, the unit in which all large data is transferred.

use serde::{Deserialize, Serialize};

use baton_base::id::ChunkHash;

/// Reference to a chunk, as manifests use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkRef {
    /// Hash of the chunk's bytes.
    pub hash: ChunkHash,
    /// Length in bytes.
    pub len: u32,
}

impl ChunkRef {
    /// Returns the reference to a chunk of these bytes, which must be less than 4 GiB.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let hash = ChunkHash(*blake3::hash(bytes).as_bytes());
        Self { hash, len: u32::try_from(bytes.len()).unwrap_or(u32::MAX) }
    }

    /// Returns whether `bytes` are the content of this chunk.
    pub fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.len as usize && blake3::hash(bytes).as_bytes() == &self.hash.0
    }
}

/// Indexes of chunks that travel together. The set is never empty, and lies within
/// [`SPAN_MAX`](Self::SPAN_MAX) consecutive indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkSet {
    first: u32,
    /// Bit `n` stands for the index `first + n`, so bit 0 is always set.
    mask: u128,
}

impl ChunkSet {
    pub const SPAN_MAX: u32 = u128::BITS;

    pub const fn single(index: u32) -> Self {
        Self { first: index, mask: 1 }
    }

    /// Collects ascending indexes, and leaves out those beyond the span. Returns `None` if there
    /// are no indexes.
    pub fn from_indexes(indexes: impl IntoIterator<Item = u32>) -> Option<Self> {
        let mut indexes = indexes.into_iter();
        let first = indexes.next()?;
        let bits = indexes.filter_map(|index| 1_u128.checked_shl(index.checked_sub(first)?));
        Some(Self { first, mask: bits.fold(1, |mask, bit| mask | bit) })
    }

    /// Reverses [`Self::first`] and [`Self::mask`]. Returns `None` for values that no set has.
    pub fn from_mask(first: u32, mask: u128) -> Option<Self> {
        first.checked_add(mask.checked_ilog2()?)?;
        (mask & 1 == 1).then_some(Self { first, mask })
    }

    pub const fn first(self) -> u32 {
        self.first
    }

    pub const fn mask(self) -> u128 {
        self.mask
    }

    /// Returns the indexes in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u32> {
        let without_lowest_bit = |bits: &u128| Some(bits & (bits - 1)).filter(|rest| *rest != 0);
        core::iter::successors(Some(self.mask), without_lowest_bit)
            .map(move |bits| self.first + bits.trailing_zeros())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_set_holds_the_indexes_within_its_span() {
        let set = ChunkSet::from_indexes([5, 6, 70, 132, 133]).unwrap();
        assert_eq!(Vec::from_iter(set.iter()), [5, 6, 70, 132]);
        assert_eq!(ChunkSet::from_mask(set.first(), set.mask()), Some(set));
        assert_eq!(ChunkSet::from_indexes([]), None);
        for (first, mask) in [(0, 0), (0, 0b10), (u32::MAX, 0b11)] {
            assert_eq!(ChunkSet::from_mask(first, mask), None);
        }
    }
}
