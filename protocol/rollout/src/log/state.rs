//! What the cluster state remembers of past commands.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use baton_base::id::{KeyName, LogIndex, MaintenanceId, NodeId, RolloutId};
use baton_base::time::UnixTime;

/// Last entries of the audit log, and the hash over all entries since the mesh was founded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditLog {
    pub(crate) head_hash: [u8; 32],
    pub(crate) tail: VecDeque<Arc<AuditEntry>>,
}

/// A command from an admin or a node, as the audit log records it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Index of the command in the log.
    pub index: LogIndex,
    /// Time by the leader's wall clock.
    pub at: UnixTime,
    /// Node that sent the command.
    pub by: NodeId,
    /// Name of the admin who submitted the command, if any. The name is not verified.
    pub person: Option<String>,
    /// Operator key that signed the command.
    pub key: Option<KeyName>,
    /// Description of the command.
    pub description: String,
    /// Reason for the rejection, if the command was rejected.
    pub rejection: Option<String>,
    /// Hash over the previous entry's hash and the hash of the signed command.
    pub hash: [u8; 32],
}

/// The most recent operator commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandHistory {
    pub(crate) commands: VecDeque<PastCommand>,
    /// Index of the last command that was dropped from the history.
    pub(crate) last_evicted_index: LogIndex,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PastCommand {
    pub(crate) index: LogIndex,
    pub(crate) hash: [u8; 32],
    pub(crate) result: PastCommandResult,
}

/// As much of a command's result as is needed to respond to a duplicate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PastCommandResult {
    Done,
    Rollout(RolloutId),
    Maintenance(MaintenanceId, NodeId),
    Refused,
}
