//! View of the audit log.

use baton_protocol::node::Node;
use serde::{Deserialize, Serialize};

/// Entry of the audit log.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AuditView {
    /// Index in the replicated log.
    pub index: u64,
    /// Seconds since 1970, by the leader's clock.
    pub at: u64,
    /// Node that acted.
    pub node: String,
    /// Person who acted, if any.
    pub person: Option<String>,
    /// Key that has signed the order, if it needed one.
    pub key: Option<String>,
    /// Description.
    pub what: String,
    /// Why the action was refused, if it was.
    pub refused: Option<String>,
}

/// Returns the audit log, oldest entry first.
pub fn audit(node: &Node) -> Vec<AuditView> {
    let cluster = node.cluster();
    let entries = cluster.audit().tail().map(|entry| AuditView {
        index: entry.index.0,
        at: entry.at.0,
        node: cluster.node_name(entry.by),
        person: entry.person.clone(),
        key: entry.key.as_ref().map(ToString::to_string),
        what: entry.description.clone(),
        refused: entry.rejection.as_ref().map(crate::with_current_names),
    });
    entries.collect()
}
