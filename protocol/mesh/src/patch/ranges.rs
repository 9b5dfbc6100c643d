//! The patch of an upload. Its dictionary may have parts of chunks, because a client that knows its
//! base only by [signatures](super::signatures) has no other bytes of it.

use serde::{Deserialize, Serialize};

use super::{SOURCES_MAX, decode_delta, dictionary_bytes_max, encode_delta};
use crate::chunk::ChunkRef;
use crate::compression::{self, DecompressError, Effort};
use baton_base::codec;

/// Bytes of one chunk of the base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRange {
    /// Index of the chunk in the base.
    pub chunk: u32,
    pub offset: u32,
    pub len: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RangePatch {
    /// Parts of the dictionary, in its order.
    sources: Vec<SourceRange>,
    #[serde(with = "serde_bytes")]
    delta: Vec<u8>,
    /// Hash and length of the result. Two different blocks can have the same signature.
    result: ChunkRef,
}

impl RangePatch {
    /// Returns the patch and its size, or `None` if it saves too little, or if a receiver would
    /// refuse it.
    /// `dictionary` holds the bytes of the `sources`.
    pub fn make(
        sources: Vec<SourceRange>,
        dictionary: &[u8],
        plain: &[u8],
        effort: Effort,
    ) -> Option<(Self, usize)> {
        let delta = encode_delta(dictionary, plain, effort)?;
        let patch = Self { sources, delta, result: ChunkRef::from_bytes(plain) };
        let size = codec::encode(&patch).len();
        (patch.is_within_limits(plain.len()) && compression::is_worthwhile(size, plain.len()))
            .then_some((patch, size))
    }

    fn runs(&self) -> impl Iterator<Item = &[SourceRange]> {
        self.sources.chunk_by(|one, next| one.chunk == next.chunk)
    }

    /// Bounds what a sender can make a receiver read and allocate. Similar chunks and matching
    /// blocks each get the room of a whole dictionary.
    fn is_within_limits(&self, plain_len: usize) -> bool {
        let dictionary_len: u64 = self.sources.iter().map(|range| u64::from(range.len)).sum();
        self.result.len as usize == plain_len
            && self.runs().count() <= 2 * SOURCES_MAX
            && dictionary_len <= 2 * dictionary_bytes_max(plain_len) as u64
    }

    /// Returns the `plain_len` bytes from which the patch was made. `read` returns a chunk of the
    /// base.
    ///
    /// # Errors
    /// The patch is damaged or over its limits, or the base has other bytes than its sender
    /// assumed.
    pub fn apply(
        &self,
        plain_len: usize,
        read: impl Fn(u32) -> Option<Vec<u8>>,
    ) -> Result<Vec<u8>, DecompressError> {
        if !self.is_within_limits(plain_len) {
            return Err(DecompressError);
        }
        let mut dictionary = Vec::new();
        for run in self.runs() {
            let chunk = run.first().and_then(|range| read(range.chunk)).ok_or(DecompressError)?;
            for SourceRange { offset, len, .. } in run {
                let bytes =
                    chunk.get(*offset as usize..).and_then(|rest| rest.get(..*len as usize));
                dictionary.extend_from_slice(bytes.ok_or(DecompressError)?);
            }
        }
        let plain = decode_delta(&dictionary, &self.delta, plain_len)?;
        self.result.matches(&plain).then_some(plain).ok_or(DecompressError)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::noise;
    use super::*;

    #[test]
    fn patch_needs_its_own_base_its_own_length_and_few_sources() {
        let old = noise(10_000, 1);
        let (new, range) =
            ([b"new", &old[100..5100]].concat(), SourceRange { chunk: 3, offset: 100, len: 5000 });
        let (mut patch, size) =
            RangePatch::make(vec![range], &old[100..5100], &new, Effort::Quick).unwrap();
        assert!(size < 100, "{size}");
        let read = |index| (index == 3).then(|| old.clone());
        assert_eq!(patch.apply(new.len(), read).as_ref(), Ok(&new));
        assert_eq!(patch.apply(new.len(), |_| Some(noise(10_000, 2))), Err(DecompressError));
        assert_eq!(patch.apply(new.len(), |_| Some(noise(5099, 1))), Err(DecompressError));
        assert_eq!(patch.apply(new.len() + 1, read), Err(DecompressError));
        let scattered = (0..2000).map(|chunk| SourceRange { chunk, offset: 0, len: 1 });
        for sources in [vec![range; 1000], scattered.collect()] {
            patch.sources = sources;
            assert_eq!(patch.apply(new.len(), |_| panic!("nothing is read")), Err(DecompressError));
        }
    }
}
