//! View of what a group of plain files has on one server.

use baton_protocol::node::Node;
use baton_rollout::group::state::Group;
use serde::{Deserialize, Serialize};

use super::local_fetch;

/// Plain releases of a group on one server, as of that server's last self-check.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DirectoryView {
    /// Version that the directory shows.
    pub version: String,
    /// Bytes of that version's files.
    pub size_bytes: u64,
    /// Bytes that have come over the network for it. Absent on its seed, and after a restart of the daemon.
    pub bytes_received: Option<u64>,
    /// Number of the group's releases that the server has.
    pub kept_releases: usize,
    /// Bytes of their files. A file that several releases share counts for each.
    pub kept_bytes: u64,
    /// Free bytes on the disk with these releases.
    pub free_bytes: Option<u64>,
    /// Last lines of the last activation command.
    pub activation_output: String,
}

/// Returns the facts that need no I/O; `None` unless this node has a plain release of `group`.
pub fn local_directory(node: &Node, group: &Group) -> Option<DirectoryView> {
    let (cluster, releases) = (node.cluster(), node.agent().release_manager());
    let release = group.members.get(&node.id())?.running.filter(|it| cluster.is_plain(*it))?;
    let header = &cluster.releases().get(&release)?.header;
    let kept = releases.headers().filter(|(signed, other)| {
        other.service == header.service && releases.is_staged(signed.id())
    });
    let sizes = Vec::from_iter(kept.map(|(_, other)| other.size_bytes));
    Some(DirectoryView {
        version: header.version.to_string(),
        size_bytes: header.size_bytes,
        bytes_received: Some(local_fetch(node, release).bytes_received).filter(|it| *it > 0),
        kept_releases: sizes.len(),
        kept_bytes: sizes.iter().sum(),
        ..DirectoryView::default()
    })
}
