//! Timing constants and limits of the consensus, and the configuration of a voter.

use core::time::Duration;

use super::raft_types::RaftConfig;
use baton_base::id::VoterId;
use baton_base::limits::LOG_TAIL_ENTRIES;

/// Duration of one tick of the raft-rs clock.
pub const TICK: Duration = Duration::from_millis(100);

/// Ticks without a message from the leader after which a voter may start an election. The actual
/// timeout is random, between one and two times this value (1 s to 2 s). A leader that hears from
/// no quorum for this long steps down. Both grow among slow voters: see `backoff`.
pub const ELECTION_TICKS: usize = 10;

/// Ticks between two heartbeats of a leader. Five fit into the shortest election timeout, so that a
/// few late ones cause no election.
pub const HEARTBEAT_TICKS: usize = 2;

/// Ticks through which a follower sleeps while it hears from its leader. The next heartbeat comes
/// earlier, so the follower of an idle mesh needs no timer.
pub const CALM_TICKS: u32 = 2 * HEARTBEAT_TICKS as u32;

/// Maximum number of missed ticks that are replayed after a late wake-up. More would only start one
/// election after another before the waiting messages are read.
pub const TICKS_PER_WAKE_MAX: u64 = ELECTION_TICKS as u64;

/// Time without a message after which a voter does not count as recently active.
pub const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(2);

/// Ticks that a follower has to fetch a snapshot before the leader offers one again. Without this
/// limit, a lost offer would leave the follower stuck forever.
pub const SNAPSHOT_TIMEOUT_TICKS: u32 = 300;

/// Bytes of commands in one append message. A single larger command is still sent.
pub const APPEND_BYTES: u64 = 256 * 1024;

/// Entries in one append message. More cannot fit into [`APPEND_BYTES`], because raft-rs counts at
/// least four bytes for each.
pub const APPEND_ENTRIES_MAX: usize = 64 * 1024;

/// Maximum number of unacknowledged append messages to one voter.
pub const APPENDS_IN_FLIGHT: usize = 64;

/// Bytes of proposals that wait on a leader to be committed.
pub const UNCOMMITTED_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Maximum number of proposals whose outcome is still open.
pub const PROPOSALS_MAX: usize = 1_024;

/// How far the term of a message may exceed the receiver's own term. Elections raise the term by a
/// few at a time. One message with the highest term would prevent every later election.
pub const TERM_STEP_MAX: u64 = 1 << 32;

/// Bytes of the largest snapshot that a node fetches.
pub const SNAPSHOT_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Number of messages and batches that may wait for the disk before a voter ignores new messages.
/// Otherwise a hanging disk would fill the memory with responses.
pub const OUTBOX_MAX: usize = 4_096;

/// Voters and learners in one membership.
pub const MEMBERS_MAX: usize = 64;

/// Maximum number of voter addresses remembered, past members included. A voter that was offline
/// then recognizes its successors, and a removed voter still gets a response.
pub const VOTER_ADDRESSES_MAX: usize = 256;

/// A leader takes no more proposals if its log is this many times longer than `snapshot_interval`.
pub const LOG_GROWTH_FACTOR_MAX: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterConfig {
    /// Seed of the election timeouts. Two voters may share it, because their ids are mixed in.
    pub seed: u64,
    /// Entries between two snapshots.
    pub snapshot_interval: u64,
    /// Entries kept before a snapshot, so that a voter that is slightly behind needs no snapshot.
    pub retained_entries: u64,
}

impl VoterConfig {
    /// Uses the default snapshot interval.
    pub fn new(seed: u64) -> Self {
        Self::with_snapshot_interval(seed, LOG_TAIL_ENTRIES)
    }

    /// Takes a snapshot every `snapshot_interval` entries, and keeps a quarter as many before it.
    pub fn with_snapshot_interval(seed: u64, snapshot_interval: usize) -> Self {
        let snapshot_interval = snapshot_interval as u64;
        Self { seed, snapshot_interval, retained_entries: snapshot_interval / 4 }
    }

    /// Returns the number of entries in memory at which a leader takes no more proposals.
    pub(super) fn log_entries_max(&self) -> u64 {
        self.snapshot_interval
            .saturating_mul(LOG_GROWTH_FACTOR_MAX)
            .saturating_add(self.retained_entries)
    }

    /// Converts to the configuration of raft-rs. Pre-vote and the quorum check keep an isolated
    /// voter from disturbing the others. Reads use no leases, because each permission to disrupt a
    /// server is itself a log entry.
    pub(super) fn to_raft(&self, id: VoterId, applied_index: u64) -> RaftConfig {
        RaftConfig {
            id: id.0,
            applied: applied_index,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            max_size_per_msg: APPEND_BYTES,
            max_inflight_msgs: APPENDS_IN_FLIGHT,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: UNCOMMITTED_BYTES_MAX,
            check_quorum: true,
            pre_vote: true,
            ..RaftConfig::default()
        }
    }
}
