//! Patches: chunks that are compressed with similar chunks of an earlier release, the *base*, as
//! zstd's dictionary.
//!
//! A patch covers the chunks of one upload. So it needs little memory however large its file is,
//! and its receiver verifies the result against the manifest at once, as for any other chunks.

mod ranges;
mod signatures;
mod similarity;

use serde::{Deserialize, Serialize};
use zstd::zstd_safe::{CCtx, CParameter, DCtx};

use crate::compression::{self, DecompressError, Effort};
use baton_base::codec;
use baton_base::id::ReleaseId;
pub use ranges::{RangePatch, SourceRange};
pub use signatures::{SignatureIndex, SignatureRequest};
pub use similarity::{SimilarityIndex, SimilarityIndexBuilder};

/// Bytes per second on the wire from which a link sends chunks about as fast as a core makes
/// patches.
pub const FAST_LINK_RATE: u64 = 40_000_000;

/// Maximum number of chunks in a dictionary.
const SOURCES_MAX: usize = 512;

/// Payload of a frame, in the format of [`baton_base::codec`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    pub base: ReleaseId,
    /// Indexes of the base's chunks that make up the dictionary, in its order. They count within
    /// the same part of the release as the patched chunks.
    pub sources: Vec<u32>,
    #[serde(with = "serde_bytes")]
    delta: Vec<u8>,
}

impl Patch {
    /// Returns the encoded patch, or `None` if it saves too little. `dictionary` holds the bytes of
    /// the `sources`.
    pub fn make(
        base: ReleaseId,
        sources: Vec<u32>,
        dictionary: &[u8],
        plain: &[u8],
    ) -> Option<Vec<u8>> {
        let delta = encode_delta(dictionary, plain, Effort::Quick)?;
        let mut payload = codec::encode(&Self { base, sources, delta });
        payload.shrink_to_fit();
        compression::is_worthwhile(payload.len(), plain.len()).then_some(payload)
    }

    /// Decodes a patch for `plain_len` bytes.
    ///
    /// # Errors
    /// It is malformed, or longer than its result.
    pub fn decode(payload: &[u8], plain_len: usize) -> Result<Self, DecompressError> {
        let patch = (payload.len() < plain_len).then(|| codec::decode_large::<Self>(payload).ok());
        patch.flatten().filter(|patch| patch.sources.len() <= SOURCES_MAX).ok_or(DecompressError)
    }

    /// Returns the plain bytes, which the caller must verify. Allocates `plain_len` bytes and a
    /// context of fixed size.
    ///
    /// # Errors
    /// The patch is damaged, or its result has another length.
    pub fn apply(&self, dictionary: &[u8], plain_len: usize) -> Result<Vec<u8>, DecompressError> {
        decode_delta(dictionary, &self.delta, plain_len)
    }
}

fn encode_delta(dictionary: &[u8], plain: &[u8], effort: Effort) -> Option<Vec<u8>> {
    let (mut encoder, mut delta) = (CCtx::try_create()?, Vec::with_capacity(plain.len()));
    encoder.set_parameter(CParameter::CompressionLevel(effort.level())).ok()?;
    encoder.ref_prefix(dictionary).ok()?;
    encoder.compress2(&mut delta, plain).ok().map(|_| delta)
}

fn decode_delta(
    dictionary: &[u8],
    delta: &[u8],
    plain_len: usize,
) -> Result<Vec<u8>, DecompressError> {
    let (mut decoder, mut plain) =
        (DCtx::try_create().ok_or(DecompressError)?, Vec::with_capacity(plain_len));
    decoder.ref_prefix(dictionary).map_err(|_| DecompressError)?;
    let decoded_len = decoder.decompress(&mut plain, delta);
    (decoded_len == Ok(plain_len)).then_some(plain).ok_or(DecompressError)
}

/// Returns the maximum size of the dictionary for `plain_len` bytes. It bounds what a sender can
/// make a receiver read.
pub const fn dictionary_bytes_max(plain_len: usize) -> usize {
    2 * plain_len + 512 * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn noise(len: usize, seed: u8) -> Vec<u8> {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
        bytes
    }

    const BASE: ReleaseId = ReleaseId([1; 32]);

    #[test]
    fn patch_costs_about_what_has_changed() {
        let old = noise(200_000, 1);
        let new = [&old[90_000..120_000], b"an insertion", &old[10_000..40_000]].concat();
        let payload = Patch::make(BASE, vec![7, 9], &old, &new).unwrap();
        assert!(payload.len() < 120, "{}", payload.len());
        let patch = Patch::decode(&payload, new.len()).unwrap();
        assert_eq!((patch.base, &patch.sources[..]), (BASE, &[7, 9][..]));
        assert_eq!(patch.apply(&old, new.len()), Ok(new.clone()));
        assert_eq!(Patch::make(BASE, vec![7], &noise(200_000, 2), &new), None);
    }

    #[test]
    fn patch_with_another_length_or_too_many_sources_is_rejected() {
        let (old, new) = (noise(1000, 1), vec![0; 1 << 20]);
        let patch =
            |sources| Patch::decode(&Patch::make(BASE, sources, &old, &new).unwrap(), new.len());
        for declared_len in [1000, new.len() + 1] {
            assert_eq!(patch(vec![0]).unwrap().apply(&old, declared_len), Err(DecompressError));
        }
        assert_eq!(patch(vec![0; SOURCES_MAX + 1]), Err(DecompressError));
    }

    #[test]
    fn patch_encoding_is_stable() {
        let payload = codec::encode(&Patch { base: BASE, sources: vec![2, 300], delta: vec![9] });
        assert_eq!(
            data_encoding::HEXLOWER.encode(&payload),
            format!("01{}0202fb2c010109", "01".repeat(32))
        );
    }
}
