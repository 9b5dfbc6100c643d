//! Wire format of the chunks of one upload. The fuzzer includes this file directly, so it must not
//! use anything else in this crate.
//!
//! ```text
//! length: u32 | release id | kind: u8 | first chunk: u32 | mask of chunks: u128 | payload
//! ```
//! Numbers are little-endian. Bit 0 of the kind is set for content, and clear for the manifest. A
//! single plain chunk has no other bit and no mask.

use std::sync::Arc;

use baton_base::id::ReleaseId;
use baton_mesh::chunk::ChunkSet;
use baton_mesh::compression::Encoding;
use baton_mesh::swarm::{ObjectId, ReleasePart};

/// Bytes that every frame has after its length: the release id, the kind, and the first chunk.
pub(super) const BULK_HEADER_BYTES: usize = 32 + 1 + 4;
pub(super) const MASK_BYTES: usize = size_of::<u128>();

/// Bits of the kind.
const IS_CONTENT: u8 = 1;
const HAS_MASK: u8 = 2;
const IS_ZSTD: u8 = 4;
const IS_PATCH: u8 = 8;

/// Chunks as sent over the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BulkFrame {
    pub object: ObjectId,
    pub chunks: ChunkSet,
    pub encoding: Encoding,
    /// The chunks one after the other, in this encoding. Shared between the frames to several
    /// receivers.
    pub payload: Arc<Vec<u8>>,
}

impl BulkFrame {
    /// Returns the number of bytes between the fixed part of a header and the payload.
    pub(super) fn mask_len(header: &[u8]) -> usize {
        let has_mask = header.get(32).is_some_and(|kind| kind & HAS_MASK != 0);
        if has_mask { MASK_BYTES } else { 0 }
    }

    /// Decodes the header that follows the length of a frame, with its mask; `None` if it is
    /// invalid.
    pub(super) fn decode(header: &[u8], payload: Vec<u8>) -> Option<Self> {
        let (release, rest) = header.split_first_chunk::<32>()?;
        let (kind, rest) = rest.split_first()?;
        let (first, mask) = rest.split_first_chunk::<4>()?;
        let read_mask = || Some(u128::from_le_bytes(mask.try_into().ok()?));
        let (encoding, mask) = match kind & !IS_CONTENT {
            0 => (Encoding::Plain, 1),
            HAS_MASK => (Encoding::Plain, read_mask()?),
            bits if bits == HAS_MASK | IS_ZSTD => (Encoding::Zstd, read_mask()?),
            bits if bits == HAS_MASK | IS_PATCH => (Encoding::Patch, read_mask()?),
            _ => return None,
        };
        let part =
            if kind & IS_CONTENT == 0 { ReleasePart::Manifest } else { ReleasePart::Content };
        Some(Self {
            object: ObjectId { release: ReleaseId(*release), part },
            chunks: ChunkSet::from_mask(u32::from_le_bytes(*first), mask)?,
            encoding,
            payload: Arc::new(payload),
        })
    }

    /// Returns the bytes before the payload, beginning with the length of the frame.
    pub(super) fn header(&self) -> Vec<u8> {
        let (encoding_bits, mask_len) = match (self.encoding, self.chunks.mask()) {
            (Encoding::Plain, 1) => (0, 0),
            (Encoding::Plain, _) => (HAS_MASK, MASK_BYTES),
            (Encoding::Zstd, _) => (HAS_MASK | IS_ZSTD, MASK_BYTES),
            (Encoding::Patch, _) => (HAS_MASK | IS_PATCH, MASK_BYTES),
        };
        let length = BULK_HEADER_BYTES + mask_len + self.payload.len();
        let mut header = u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes().to_vec();
        header.extend_from_slice(&self.object.release.0);
        header.push(encoding_bits | u8::from(self.object.part == ReleasePart::Content));
        header.extend_from_slice(&self.chunks.first().to_le_bytes());
        header.extend(self.chunks.mask().to_le_bytes().iter().take(mask_len));
        header
    }

    /// Returns the size of the payload.
    pub fn wire_bytes(&self) -> u32 {
        u32::try_from(self.payload.len()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_header_encoding_is_stable() {
        let object = ObjectId { release: ReleaseId([7; 32]), part: ReleasePart::Content };
        let (release, zeros) = ("07".repeat(32), "00".repeat(15));
        for (indexes, encoding, golden) in [
            (&[300][..], Encoding::Plain, format!("2f000000{release}012c010000")),
            (&[300, 302], Encoding::Plain, format!("3f000000{release}032c01000005{zeros}")),
            (&[300], Encoding::Zstd, format!("3f000000{release}072c01000001{zeros}")),
            (&[300], Encoding::Patch, format!("3f000000{release}0b2c01000001{zeros}")),
        ] {
            let chunks = ChunkSet::from_indexes(indexes.iter().copied()).unwrap();
            let frame = BulkFrame { object, chunks, encoding, payload: vec![1; 10].into() };
            let header = frame.header();
            assert_eq!(data_encoding::HEXLOWER.encode(&header), golden);
            assert_eq!(4 + BULK_HEADER_BYTES + BulkFrame::mask_len(&header[4..]), header.len());
            assert_eq!(BulkFrame::decode(&header[4..], frame.payload.to_vec()), Some(frame));
        }
    }
}
