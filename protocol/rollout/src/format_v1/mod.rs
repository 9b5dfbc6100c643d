//! Decoders for data in format 1 (commit 7cfe56c). The types here are frozen, and convert into the
//! current ones.
//!
//! `baton migrate` converts the replicated state ([`ClusterStateV1`]) and the journals once.

mod state;

use serde::Deserialize;

use crate::agent::journal::{Journal, JournalStep};
use baton_base::codec::{self, DecodeError};
use baton_base::id::{KeyId, ReleaseId};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::key::Signature;

pub use state::ClusterStateV1;

/// Decodes a group's journal in format 1.
pub fn decode_journal(frame: &[u8]) -> Result<Journal, DecodeError> {
    let (installed, step): (Option<ReleaseId>, JournalStep) = codec::decode(frame)?;
    Ok(Journal { installed, step, ..Journal::default() })
}

/// Decodes the header file of a release. Its signatures are dropped, because they carry no
/// credentials.
pub fn decode_unsigned_header(file: &[u8]) -> Result<SignedHeader, DecodeError> {
    codec::decode::<SignedHeaderV1>(file).map(Into::into)
}

#[derive(Deserialize)]
struct SignedHeaderV1 {
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
    _signatures: Vec<(KeyId, Signature)>,
}

impl From<SignedHeaderV1> for SignedHeader {
    fn from(old_header: SignedHeaderV1) -> Self {
        Self { bytes: old_header.bytes, signatures: Vec::new() }
    }
}
