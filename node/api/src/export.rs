//! Snapshot of the mesh that the daemon exports for a backup archive.

use baton_base::codec;
use baton_base::time::Instant;
use baton_protocol::node::Node;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use super::view::{self, AuditView, GroupView, NodeView, PastRolloutView, ReleaseView};
use crate::wall_clock::unix_time;

pub const ARCHIVE_VERSION: u32 = 1;

/// Mesh at one moment, as a daemon hands it out for an archive.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Export {
    /// Description for people and their tools.
    pub index: ArchiveIndex,
    /// Replicated state as the daemon stores it, in Base64.
    pub state: String,
    /// Ids of the releases that a group runs, rolls out or can go back to.
    pub kept: Vec<String>,
}

/// Description of the mesh in an archive.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Index"))]
pub struct ArchiveIndex {
    /// Version of the archive's layout.
    pub archive_version: u32,
    /// Time of the export, in seconds since 1970.
    pub exported_at: u64,
    /// BLAKE3 hash of the file `state`.
    pub state_blake3: String,
    /// Members.
    pub nodes: Vec<NodeView>,
    /// Groups with their policies.
    pub groups: Vec<GroupView>,
    /// Last rollouts of each group, the latest first.
    pub history: Vec<PastRolloutView>,
    /// Audit log, the oldest entry first.
    pub audit: Vec<AuditView>,
    /// Releases that the mesh knows. The archive has the files of those that are kept.
    pub releases: Vec<ReleaseView>,
}

impl Export {
    /// Takes a snapshot of this node's view of the mesh.
    pub fn from_node(node: &Node, now: Instant) -> Self {
        let (cluster, state) = (node.cluster(), codec::encode(node.cluster()));
        let retained_releases =
            cluster.groups().values().flat_map(|group| group.retained_releases());
        let index = ArchiveIndex {
            archive_version: ARCHIVE_VERSION,
            exported_at: unix_time().as_secs(),
            state_blake3: blake3::hash(&state).to_string(),
            nodes: view::nodes(node),
            groups: view::groups(node, now),
            history: cluster
                .groups()
                .keys()
                .filter_map(|name| view::past_rollouts(node, name))
                .flatten()
                .collect(),
            audit: view::audit(node),
            releases: view::releases(node),
        };
        Self {
            index,
            state: BASE64.encode(&state),
            kept: retained_releases.map(|id| id.to_string()).collect(),
        }
    }
}
