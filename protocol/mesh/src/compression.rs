//! Compresses chunks for the wire, with zstd. Hashes always refer to the plain bytes, so
//! compression changes no id, and nothing that is stored.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// How hard the compressor works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// zstd's default, for a link that waits for the compressor.
    Quick,
    /// Saves 7 % more of real artifacts, and takes four times as long. That time is free while
    /// earlier bytes still wait for the link.
    Thorough,
}

impl Effort {
    pub const fn with_time_to_spare(has_time: bool) -> Self {
        if has_time { Self::Thorough } else { Self::Quick }
    }

    pub(crate) const fn level(self) -> i32 {
        match self {
            Self::Quick => 3,
            Self::Thorough => 9,
        }
    }
}

/// Compression must save this fraction of the bytes, to be worth the receivers' time.
const SAVING_MIN_DIVISOR: usize = 64;

/// The test for randomness reads this many windows, spread evenly over the bytes.
const SAMPLE_WINDOWS: usize = 64;
const SAMPLE_WINDOW_BYTES: usize = 32;

/// The chi-squared value of random bytes has a mean of 255 and a standard deviation of 23.
const CHI_SQUARED_OF_RANDOM_MAX: usize = 350;

/// A payload that is invalid, or that does not decode to the expected length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the data is damaged, or has another size than declared")]
pub struct DecompressError;

/// Form in which bytes travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encoding {
    Plain,
    Zstd,
    /// A [`Patch`](crate::patch::Patch), which only a node with its base can decode.
    Patch,
}

impl Encoding {
    /// Returns the plain bytes of a payload.
    ///
    /// # Errors
    /// They do not have `plain_len` bytes, or see [`decompress`].
    pub fn decode(
        self,
        payload: &[u8],
        plain_len: usize,
    ) -> Result<Cow<'_, [u8]>, DecompressError> {
        match self {
            Self::Plain if payload.len() == plain_len => Ok(Cow::Borrowed(payload)),
            Self::Plain | Self::Patch => Err(DecompressError),
            Self::Zstd => decompress(payload, plain_len).map(Cow::Owned),
        }
    }
}

/// Returns the compressed bytes, or `None` if compression saves too little.
pub fn compress(plain: &[u8], effort: Effort) -> Option<Vec<u8>> {
    if looks_random(plain) {
        return None;
    }
    let mut compressed = zstd::bulk::compress(plain, effort.level()).ok()?;
    // The result may stay in a cache, which counts only its length.
    compressed.shrink_to_fit();
    is_worthwhile(compressed.len(), plain.len()).then_some(compressed)
}

pub(crate) fn is_worthwhile(encoded_len: usize, plain_len: usize) -> bool {
    encoded_len < plain_len - plain_len / SAVING_MIN_DIVISOR
}

/// Decodes bytes that must have exactly `plain_len` bytes when plain. It allocates that much and a
/// context of fixed size, whatever the input declares.
///
/// # Errors
/// The input is damaged, or decodes to another length. Input that is longer than its result is
/// rejected too, because a node would forward the padding to all its neighbors.
pub fn decompress(compressed: &[u8], plain_len: usize) -> Result<Vec<u8>, DecompressError> {
    let mut plain = Vec::with_capacity(plain_len);
    let decoded_len = zstd::bulk::Decompressor::new()
        .and_then(|mut decoder| decoder.decompress_to_buffer(compressed, &mut plain));
    let is_valid = decoded_len.is_ok_and(|len| len == plain_len) && compressed.len() < plain_len;
    is_valid.then_some(plain).ok_or(DecompressError)
}

/// Tests whether all byte values are about equally frequent in a sample, as in archives, images and
/// encrypted data. This costs a small fraction of an attempt to compress them.
pub fn looks_random(bytes: &[u8]) -> bool {
    let stride = bytes.len() / SAMPLE_WINDOWS;
    if stride < SAMPLE_WINDOW_BYTES {
        return false;
    }
    let mut counts = [0_usize; 256];
    for section in bytes.chunks_exact(stride).take(SAMPLE_WINDOWS) {
        for byte in section.iter().take(SAMPLE_WINDOW_BYTES) {
            counts[usize::from(*byte)] += 1;
        }
    }
    let expected = SAMPLE_WINDOWS * SAMPLE_WINDOW_BYTES / counts.len();
    let squares: usize = counts.iter().map(|count| count.abs_diff(expected).pow(2)).sum();
    squares / expected <= CHI_SQUARED_OF_RANDOM_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noise(len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes
    }

    #[test]
    fn text_is_compressed_and_random_bytes_are_not() {
        let text = "{\"kind\": \"order\"}\n".repeat(3000).into_bytes();
        let compressed = compress(&text, Effort::Quick).unwrap();
        assert!(compressed.len() < 1000);
        assert_eq!(decompress(&compressed, text.len()), Ok(text));
        assert!(looks_random(&noise(65_536)));
        assert_eq!(
            [0, 10, 1000, 65_536].map(|len| compress(&noise(len), Effort::Quick)),
            [const { None }; 4]
        );
    }

    #[test]
    fn archive_with_plain_names_between_compressed_entries_is_compressed() {
        let name =
            b"PK\x03\x04\0\0\0\0\0\0\0\0org/example/codegen/languages/AbstractJavaCodegen.class";
        let entries = noise(65_536);
        let archive = Vec::from_iter(entries.chunks(700).flat_map(|entry| [name, entry].concat()));
        assert!(compress(&archive, Effort::Quick).is_some());
    }

    #[test]
    fn frame_with_another_length_than_declared_is_rejected() {
        let bomb = compress(&vec![0; 16 << 20], Effort::Quick).unwrap();
        for declared_len in [0, 65_536, (16 << 20) - 1, (16 << 20) + 1] {
            assert_eq!(decompress(&bomb, declared_len), Err(DecompressError));
        }
        assert_eq!(decompress(&bomb[..bomb.len() - 1], 16 << 20), Err(DecompressError));
    }

    #[test]
    fn frame_that_is_padded_beyond_its_plain_length_is_rejected() {
        let skippable_frame = [&[0x50, 0x2a, 0x4d, 0x18, 200, 0, 0, 0][..], &[0; 200]].concat();
        let padded = [compress(&[0; 100], Effort::Quick).unwrap(), skippable_frame].concat();
        assert_eq!(decompress(&padded, 100), Err(DecompressError));
    }
}
