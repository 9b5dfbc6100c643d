//! Wire format of one chunk. The fuzzer includes this file directly, so it must not use anything
//! else in this crate.

use std::sync::Arc;

use baton_base::id::ReleaseId;

/// Bytes of a bulk frame before the chunk: the release ID, the part (0 for the manifest, 1 for the
/// content), and the index.
pub(super) const BULK_HEADER_BYTES: usize = 32 + 1 + 4;

/// Chunk as sent over the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BulkFrame {
    pub release: ReleaseId,
    /// Whether the chunk is a piece of the manifest.
    pub is_manifest_piece: bool,
    /// Index of the chunk within the manifest or the content.
    pub index: u32,
    /// Shared between the frames to several receivers.
    pub bytes: Arc<Vec<u8>>,
}

impl BulkFrame {
    /// Decodes the header that follows the length of a frame; `None` if it is too short.
    pub(super) fn decode(header: &[u8], bytes: Vec<u8>) -> Option<Self> {
        let (release, rest) = header.split_first_chunk::<32>()?;
        let (part, rest) = rest.split_first()?;
        let (index, _) = rest.split_first_chunk::<4>()?;
        let (release, bytes) = (ReleaseId(*release), Arc::new(bytes));
        Some(Self {
            release,
            is_manifest_piece: *part == 0,
            index: u32::from_le_bytes(*index),
            bytes,
        })
    }

    /// Returns the bytes before the chunk, beginning with the length of the frame.
    pub(super) fn header(&self) -> Vec<u8> {
        let length = BULK_HEADER_BYTES + self.bytes.len();
        let mut header = u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes().to_vec();
        header.extend_from_slice(&self.release.0);
        header.push(u8::from(!self.is_manifest_piece));
        header.extend_from_slice(&self.index.to_le_bytes());
        header
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_header_encoding_is_stable() {
        let frame = BulkFrame {
            release: ReleaseId([7; 32]),
            is_manifest_piece: false,
            index: 300,
            bytes: vec![1; 10].into(),
        };
        let header = frame.header();
        let golden = format!("2f000000{}012c010000", "07".repeat(32));
        assert_eq!(data_encoding::HEXLOWER.encode(&header), golden);
        assert_eq!(BulkFrame::decode(&header[4..], frame.bytes.to_vec()), Some(frame));
    }
}
