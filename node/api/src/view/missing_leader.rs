//! Says which server reaches no leader, and which voters it lacks. On a laptop, "this server" could be
//! any of them.

use std::fmt;

use baton_base::collect::CollectTree as _;
use baton_base::text::list_names;
use baton_protocol::node::Node;
use serde::{Deserialize, Serialize};

/// A server that reaches no leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MissingLeader {
    /// Its name.
    pub server: String,
    /// Voters to which it has no connection.
    pub unreached_voters: Vec<String>,
}

impl MissingLeader {
    pub(super) fn find(node: &Node) -> Option<Self> {
        let cluster = node.cluster();
        let reached = node.connected().chain([node.id()]).collect_set();
        let voters = cluster.voters().voters.values().filter(|it| !reached.contains(it));
        node.leader().is_none().then(|| Self {
            server: cluster.node_name(node.id()),
            unreached_voters: Vec::from_iter(voters.map(|it| cluster.node_name(*it)).collect_set()),
        })
    }
}

impl fmt::Display for MissingLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} reaches no leader", self.server)?;
        match &self.unreached_voters[..] {
            [] => Ok(()),
            [voter] => write!(f, " (it has no connection to the voter {voter})"),
            voters => write!(f, " (it has no connection to the voters {})", list_names(voters)),
        }
    }
}
