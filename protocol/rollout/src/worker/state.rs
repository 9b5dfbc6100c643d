//! The lease for a group's singleton workers, and the limits that a server applies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use baton_base::id::{GroupName, LogIndex, NodeId};

/// Limits for the workers of one group on this server. By default, all workers run except those
/// marked `once`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerLimits {
    /// Maintenance of the group, in which no worker runs.
    pub maintenance: Option<LogIndex>,
    /// Whether this server's site for the group's files shows the maintenance page.
    pub closes_site: bool,
    /// The group's singleton lease, if this server holds it.
    #[serde(rename = "seat")]
    pub singleton_lease: Option<SingletonLease>,
}

pub type WorkerLimitsByGroup = BTreeMap<GroupName, WorkerLimits>;

/// Right of one server to run the workers with `once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SingletonLease {
    /// Log entry that granted the lease.
    pub id: LogIndex,
    /// Server that holds the lease.
    pub node: NodeId,
    /// Whether the holder must stop the workers. A recall is never undone, so the holder's report
    /// that they have stopped stays true.
    pub is_recalled: bool,
}
