//! Data that a node keeps across restarts: a small key-value store, written in atomic batches.
//!
//! A state machine that may send a message only after some data is on disk emits a [`WriteBatch`]
//! with a [`WriteToken`]. It holds the message back until the driver (the daemon or the simulator)
//! confirms that token. Each stored value is read once, at startup.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::{GroupName, LogIndex};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DiskKey {
    /// Hard state of the consensus: term, vote and commit index.
    HardState,
    /// Snapshot of the consensus: its log index and the cluster state at that index.
    Snapshot,
    /// Entry of the consensus log.
    Entry(LogIndex),
    /// Identity of the voter (the node's Raft instance) that this disk belongs to, if any.
    Voter,
    /// Cluster state of a node that is not a voter, with its log index.
    ClusterState,
    /// Journal of the agent for one group: what it has done and its next planned step.
    Journal(GroupName),
    /// Incarnation of the node: the number of the daemon's current run, incremented at each start.
    Incarnation,
    /// Peers that the node has met, so that it finds the mesh again without its bootstrap
    /// addresses.
    AddressBook,
    /// Permit (the leader's permission) for the maintenance during which the node's services are,
    /// or may be, withdrawn from their balancers.
    Maintenance,
    /// Operator commands to remove servers that are not in the log yet.
    Removals,
    /// Last takeover: one server started a new log after the majority of the voters was lost.
    Takeover,
    /// Id of this node, if a voter has reported that the log has removed it.
    Removed,
}

/// Value stored under a key. Shared, because it may be large.
pub type DiskValue = Arc<[u8]>;

/// Change to one key: a new value, or `None` to delete it.
pub type Write = (DiskKey, Option<DiskValue>);

/// Identifies a batch until it is confirmed. The tokens of one machine are confirmed in order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct WriteToken(pub u64);

/// Changes that become durable together or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteBatch {
    /// Token to confirm once the batch is synced.
    pub token: WriteToken,
    /// Changes, in order. A later change to the same key wins.
    pub writes: Vec<Write>,
}
