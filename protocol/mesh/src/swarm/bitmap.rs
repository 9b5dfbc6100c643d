//! Set of indexes, one bit each, such as the chunks of an object that a node has.

use serde::{Deserialize, Serialize};

use super::CHUNKS_MAX;

const WORD_BITS: u32 = 64;

/// Reason why bytes are not a valid bitmap.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BitmapError {
    /// The bitmap covers more chunks than an object may have.
    #[error("a bitmap of {0} bits; at most {CHUNKS_MAX} are read")]
    TooLong(u32),
    /// The number of bytes does not match the length, or bits beyond the length are set.
    #[error("a bitmap of {bits} bits in {bytes} bytes")]
    Size {
        /// Length that the bitmap claims, in bits.
        bits: u32,
        /// Number of bytes that were received.
        bytes: usize,
    },
}

/// Set of numbers below [`len`](Bitmap::len). A decoded set has at most [`CHUNKS_MAX`] bits.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(try_from = "PackedBitmap", into = "PackedBitmap")]
#[debug("{ones}/{len}")]
pub struct Bitmap {
    len: u32,
    ones: u32,
    words: Vec<u64>,
}

/// Wire format of a bitmap. The two most common cases, empty and full, take only a few bytes.
#[derive(Clone, Serialize, Deserialize)]
enum PackedBitmap {
    Empty(u32),
    Full(u32),
    Some {
        len: u32,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
}

impl Bitmap {
    /// Creates the empty set of numbers below `len`.
    pub fn empty(len: u32) -> Self {
        Self { len, ones: 0, words: vec![0; words_for(len)] }
    }

    /// Creates the set of all numbers below `len`.
    pub fn full(len: u32) -> Self {
        let mut words = vec![u64::MAX; words_for(len)];
        let bits_in_last_word = len % WORD_BITS;
        if let Some(last) = words.last_mut().filter(|_| bits_in_last_word != 0) {
            *last = (1 << bits_in_last_word) - 1;
        }
        Self { len, ones: len, words }
    }

    /// Returns the upper bound of the numbers, not their count.
    pub fn len(&self) -> u32 {
        self.len
    }

    /// Returns whether the upper bound is 0, so that the set can hold no number.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns how many numbers are in the set.
    pub fn count(&self) -> u32 {
        self.ones
    }

    /// Returns whether every number is in the set; true for an object without chunks.
    pub fn is_full(&self) -> bool {
        self.ones == self.len
    }

    /// Returns whether `index` is in the set; false if it is out of range.
    pub fn contains(&self, index: u32) -> bool {
        let word = self.words.get((index / WORD_BITS) as usize).copied().unwrap_or(0);
        word >> (index % WORD_BITS) & 1 == 1
    }

    /// Adds `index`. Returns false if it was in the set or is out of range.
    pub fn insert(&mut self, index: u32) -> bool {
        if index >= self.len || self.contains(index) {
            return false;
        }
        if let Some(word) = self.words.get_mut((index / WORD_BITS) as usize) {
            *word |= 1 << (index % WORD_BITS);
            self.ones += 1;
        }
        true
    }

    /// Removes `index`. Returns true if it was in the set.
    pub fn remove(&mut self, index: u32) -> bool {
        if !self.contains(index) {
            return false;
        }
        if let Some(word) = self.words.get_mut((index / WORD_BITS) as usize) {
            *word &= !(1 << (index % WORD_BITS));
            self.ones -= 1;
        }
        true
    }

    /// Returns the numbers in the set, ascending. Takes one step per word and per number.
    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.words.iter().zip(0u32..).flat_map(|(&word, word_index)| {
            let clear_lowest_bit = |remaining_bits: &u64| {
                Some(remaining_bits & (remaining_bits - 1))
                    .filter(|&remaining_bits| remaining_bits != 0)
            };
            core::iter::successors(Some(word).filter(|&word| word != 0), clear_lowest_bit)
                .map(move |remaining_bits| word_index * WORD_BITS + remaining_bits.trailing_zeros())
        })
    }
}

fn words_for(len: u32) -> usize {
    len.div_ceil(WORD_BITS) as usize
}

impl From<Bitmap> for PackedBitmap {
    fn from(bitmap: Bitmap) -> Self {
        let len = bitmap.len;
        if bitmap.ones == 0 {
            return Self::Empty(len);
        }
        if bitmap.is_full() {
            return Self::Full(len);
        }
        let mut bytes: Vec<u8> = bitmap.words.iter().flat_map(|word| word.to_le_bytes()).collect();
        bytes.truncate(len.div_ceil(8) as usize);
        Self::Some { len, bytes }
    }
}

impl TryFrom<PackedBitmap> for Bitmap {
    type Error = BitmapError;

    fn try_from(packed: PackedBitmap) -> Result<Self, BitmapError> {
        let (PackedBitmap::Empty(len) | PackedBitmap::Full(len) | PackedBitmap::Some { len, .. }) =
            packed;
        if len > CHUNKS_MAX {
            return Err(BitmapError::TooLong(len));
        }
        match packed {
            PackedBitmap::Empty(len) => Ok(Self::empty(len)),
            PackedBitmap::Full(len) => Ok(Self::full(len)),
            PackedBitmap::Some { len, bytes } => unpack(len, &bytes),
        }
    }
}

fn unpack(len: u32, bytes: &[u8]) -> Result<Bitmap, BitmapError> {
    let mut words = vec![0u64; words_for(len)];
    for (word, part) in words.iter_mut().zip(bytes.chunks(8)) {
        let mut word_bytes = [0; 8];
        word_bytes.iter_mut().zip(part).for_each(|(to, from)| *to = *from);
        *word = u64::from_le_bytes(word_bytes);
    }
    let ones = words.iter().map(|word| word.count_ones()).sum();
    let has_bits_beyond_len = words
        .last()
        .is_some_and(|last| !len.is_multiple_of(WORD_BITS) && last >> (len % WORD_BITS) != 0);
    if bytes.len() != len.div_ceil(8) as usize || has_bits_beyond_len {
        return Err(BitmapError::Size { bits: len, bytes: bytes.len() });
    }
    Ok(Bitmap { len, ones, words })
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_base::codec;

    #[test]
    fn insert_and_remove_report_whether_the_set_changed() {
        let mut set = Bitmap::empty(70);
        assert!(set.insert(0) && set.insert(69) && set.insert(64));
        assert!(!set.insert(69) && !set.insert(70));
        assert_eq!((set.iter().collect::<Vec<_>>(), set.count()), (vec![0, 64, 69], 3));
        assert!(set.remove(64) && !set.remove(64) && !set.remove(900));
        assert_eq!((set.contains(64), set.contains(69), set.count()), (false, true, 2));
    }

    #[test]
    fn empty_full_and_partial_bitmaps_round_trip() {
        for len in [0, 1, 63, 64, 65, 1000] {
            let mut some = Bitmap::empty(len);
            some.insert(len / 2);
            for set in [Bitmap::empty(len), Bitmap::full(len), some] {
                assert_eq!(codec::decode::<Bitmap>(&codec::encode(&set)), Ok(set));
            }
        }
        assert!(Bitmap::full(65).is_full() && Bitmap::full(65).iter().count() == 65);
        assert!(codec::encode(&Bitmap::full(CHUNKS_MAX)).len() < 10);
    }

    #[test]
    fn inconsistent_sizes_are_rejected() {
        for packed in [
            PackedBitmap::Full(CHUNKS_MAX + 1),
            PackedBitmap::Empty(u32::MAX),
            PackedBitmap::Some { len: 9, bytes: vec![1] },
            PackedBitmap::Some { len: 9, bytes: vec![1, 2] },
            PackedBitmap::Some { len: 9, bytes: vec![1, 1, 0] },
        ] {
            assert!(codec::decode::<Bitmap>(&codec::encode(&packed)).is_err());
        }
    }
}
