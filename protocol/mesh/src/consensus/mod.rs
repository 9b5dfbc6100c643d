//! The replicated Raft log and its voters: a facade over raft-rs.
//!
//! A voter is a node's Raft instance. Only this module uses raft-rs. [`Voter`] is a sans-I/O state
//! machine like the others in this crate; [`Input`] and [`Output`] describe what it does. Three
//! rules hold throughout:
//!
//! - A voter sends nothing that a crash could undo: messages wait in the outbox for their
//!   [`Output::Persist`].
//! - Bytes from a peer never reach the parser of raft-rs, and no peer can send on behalf of
//!   another.
//! - A panic in raft-rs stops the voter, not the node.

mod backoff;
mod config;
mod disk_records;
mod election;
mod entry;
mod event;
mod leader;
mod message;
mod message_streams;
mod outbox;
mod peers;
mod raft_types;
mod ready;
mod removed_voter;
mod snapshot;
mod storage;
mod stored_log;
mod takeover;
#[cfg(test)]
mod tests;
mod voter;
mod voter_addresses;
mod voter_set;

pub use config::{
    ACTIVITY_TIMEOUT, ELECTION_TICKS, HEARTBEAT_TICKS, SNAPSHOT_BYTES_MAX, TICK, VoterConfig,
};
pub use disk_records::{DurableVoterState, RestoreError};
pub use entry::LogEntry;
pub use event::{
    CommittedEntry, DropReason, Input, Output, ProposalRejection, ReplicationProgress, VoterRole,
};
pub use message::{SnapshotMeta, VoterMessage, VoterPromise};
pub use removed_voter::RemovedVoter;
pub use stored_log::StoredLog;
pub use takeover::TakeoverStart;
pub use voter::Voter;
pub use voter_set::{VoterChangeError, VoterSet};
