//! Data of the first format, that of commit 7cfe56c. The types here are frozen, and convert into the present ones.
//!
//! The replicated state ([`ClusterStateV1`]) and the journals are converted once, by `baton migrate`.

mod state;

use serde::Deserialize;

use crate::agent::journal::{Journal, JournalStep};
use baton_base::codec::{self, DecodeError};
use baton_base::id::{KeyId, ReleaseId};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::key::Signature;

pub use state::ClusterStateV1;

/// Reads the journal of a group.
///
/// # Errors
/// The bytes are no journal of the first format.
pub fn decode_journal(frame: &[u8]) -> Result<Journal, DecodeError> {
    let (installed, step): (Option<ReleaseId>, JournalStep) = codec::decode(frame)?;
    Ok(Journal { installed, step, ..Journal::default() })
}

/// Reads the file with the header of a release. Its signatures have no credentials, and are dropped.
///
/// # Errors
/// The bytes are no such file.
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
    fn from(first: SignedHeaderV1) -> Self {
        Self { bytes: first.bytes, signatures: Vec::new() }
    }
}
