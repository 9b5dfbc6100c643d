//! Decoders for data in format 1 (commit 7cfe56c). The types here are frozen, and convert into the
//! current ones.
//!
//! `baton migrate` converts the replicated state, the tail of the log and the journals once.

mod command;
mod state;

use serde::Deserialize;

use crate::log::apply::AppliedEntry;
use crate::permit::journal::{Journal, JournalStep};
use crate::state::ClusterState;
use baton_base::codec::{self, DecodeError};
use baton_base::id::{KeyId, LogIndex, ReleaseId};
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::key::Signature;

/// Decodes a state, and applies those of the `entries` that follow it. The releases of the result
/// are unsigned.
pub fn replay(
    state: &[u8],
    entries: Vec<(LogIndex, CommittedEntry)>,
) -> Result<(ClusterState, Vec<AppliedEntry>), DecodeError> {
    let state: state::ClusterStateV1 = codec::decode_large(state)?;
    let (mut publishers, mut tail) = (state.publishers.clone(), Vec::new());
    let mut cluster = state.convert();
    for (index, entry) in entries {
        match entry {
            _ if index != cluster.applied().next() => {}
            CommittedEntry::Command(bytes) => {
                tail.push(command::apply(&mut cluster, &mut publishers, index, &bytes)?);
            }
            entry => tail.push(cluster.apply(index, &entry)),
        }
    }
    cluster.withdraw_all_tokens();
    Ok((cluster, tail))
}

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
    signatures: Vec<(KeyId, Signature)>,
}

impl From<SignedHeaderV1> for SignedHeader {
    fn from(old_header: SignedHeaderV1) -> Self {
        Self { bytes: old_header.bytes, signatures: Vec::new() }
    }
}
