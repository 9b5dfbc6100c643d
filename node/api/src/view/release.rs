//! Views of releases, of their transfer to this node, and of seeding: turning a directory into a
//! release. A release is staged on a node once it is complete, verified and synced there.

use std::collections::BTreeMap;
use std::path::PathBuf;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, ReleaseId};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{ObjectId, ReleasePart};
use baton_protocol::node::Node;
use baton_release::header::Header;
use baton_release::origin::Origin;
use serde::{Deserialize, Serialize};

/// A release.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ReleaseView {
    /// Id of the release.
    pub id: String,
    /// Service of the release.
    pub service: String,
    /// Version of the release.
    pub version: String,
    /// Sequence number within the service.
    pub sequence: u64,
    /// Bytes of its files.
    pub size_bytes: u64,
    /// Number of its files.
    pub files: u64,
    /// Whether the release is staged on this node.
    pub staged_here: bool,
    /// Nodes on which the release is staged; known to the leader alone.
    pub held_by: Option<Vec<String>>,
    /// Whether the log has the release.
    pub registered: bool,
    /// Commit from which the release was made, if known.
    pub origin: Option<Origin>,
    /// Exact version of each tool of `[runtime]` with which it was built.
    pub runtimes: BTreeMap<String, String>,
}

/// State of `baton release scrub` on one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServerScrub {
    /// Name of the server.
    pub server: String,
    /// Whether the server is still reading files.
    pub is_running: bool,
    /// Its releases, or none if it has not answered. A `damage` is repaired if the release is `staged`.
    pub releases: Option<Vec<ReleaseTransferView>>,
}

/// Transfer progress of one release on this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Transfer"))]
pub struct ReleaseTransferView {
    /// Id of the release.
    pub release: String,
    /// Service of the release.
    pub service: String,
    /// Version of the release, if this node has its header.
    pub version: Option<String>,
    /// Size of its chunks and its manifest in bytes.
    pub bytes_total: u64,
    /// Bytes that are here.
    pub bytes_have: u64,
    /// Bytes that came over the network and were new.
    pub bytes_received: u64,
    /// The same bytes by the name of their sender.
    pub senders: BTreeMap<String, u64>,
    /// Bytes that were received again.
    pub bytes_duplicate: u64,
    /// Bytes sent to other nodes.
    pub bytes_sent: u64,
    /// Bytes of `bytes_received` and `bytes_duplicate` that compression and patches have kept off the wire.
    pub bytes_saved_receiving: u64,
    /// Bytes of `bytes_sent` that compression and patches have kept off the wire.
    pub bytes_saved_sending: u64,
    /// Whether the release is complete, verified and synced.
    pub staged: bool,
    /// Whether its files are being checked, prepared or synced.
    pub waits_for_disk: bool,
    /// Damage that the last check has found. It is repaired if the release is staged.
    pub damage: Option<String>,
    /// Reason why the release is not staged, if something is wrong.
    pub trouble: Option<String>,
}

/// Release that a person has asked this node to fetch.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Fetch"))]
pub struct FetchProgress {
    /// Progress so far.
    pub transfer: ReleaseTransferView,
    /// Directory with the files of the release, once it is staged.
    pub directory: Option<PathBuf>,
}

/// Release that was seeded.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "SeededView"))]
pub struct SeedResult {
    /// Id of the release.
    pub release: String,
    /// Service of the release.
    pub service: String,
    /// Version of the release.
    pub version: String,
    /// Bytes of its files.
    pub size_bytes: u64,
    /// Number of its files.
    pub files: u64,
    /// Whether the release was already here, so that nothing was done.
    pub known: bool,
    /// Whether the release is registered in the log. Without a quorum it still spreads, but cannot be rolled
    /// out yet.
    pub registered: bool,
    /// Why the release is not registered.
    pub obstacle: Option<String>,
    /// Path of a `tar.gz` in the release that shares almost nothing with that of the release before.
    pub recompressed_archive: Option<String>,
}

impl SeedResult {
    /// Returns a line about how to make the next update smaller, if there is a way.
    pub fn hint(&self) -> Option<String> {
        self.recompressed_archive.as_ref().map(|path| format!(
            "{} travels whole, because it is compressed as one stream. For smaller updates, deploy its files unpacked, or compress it with gzip --rsyncable",
            path.escape_debug()
        ))
    }
}

/// Directory that is being made into a release on this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "SeedView"))]
pub struct SeedProgress {
    /// Path of the directory.
    pub source: String,
    /// Earlier name of `source`.
    pub directory: String,
    /// Files that are done.
    pub files_done: u64,
    /// Files in all.
    pub files: u64,
    /// Bytes that are done.
    pub bytes_done: u64,
    /// Bytes in all.
    pub bytes: u64,
}

/// Returns the releases in the log and those that only this node knows.
pub fn releases(local_node: &Node) -> Vec<ReleaseView> {
    let cluster = local_node.cluster();
    let release_manager = local_node.agent().release_manager();
    let local_headers =
        release_manager.headers().map(|(signed, header)| (signed.id(), header.clone()));
    let registered_headers =
        cluster.releases().iter().map(|(id, release)| (*id, release.header.clone()));
    let headers = local_headers.chain(registered_headers).collect_map();
    let held_by = |release| {
        let holders = local_node.coordinator()?.reports().nodes_with_release(release);
        let mut names: Vec<_> = holders.map(|node| cluster.node_name(node)).collect();
        names.sort();
        Some(names)
    };
    let view = |(id, header): (ReleaseId, Header)| ReleaseView {
        id: id.to_string(),
        service: header.service.to_string(),
        version: header.version.to_string(),
        sequence: header.sequence.0,
        size_bytes: header.size_bytes,
        files: header.file_count,
        staged_here: release_manager.is_staged(id),
        held_by: held_by(id),
        registered: cluster.releases().contains_key(&id),
        origin: header.origin,
        runtimes: header.build.map(|it| it.runtimes).unwrap_or_default(),
    };
    let mut releases: Vec<_> = headers.into_iter().map(view).collect();
    releases.sort_by(|a, b| (&a.service, a.sequence).cmp(&(&b.service, b.sequence)));
    releases
}

/// Returns the transfer progress of each release on this node.
pub fn transfers(local_node: &Node) -> Vec<ReleaseTransferView> {
    let release_manager = local_node.agent().release_manager();
    let errors = release_manager.errors().collect_map();
    let view = |(signed, header): (&SignedHeader, &Header)| {
        let release = signed.id();
        let mut transfer = ReleaseTransferView {
            release: release.to_string(),
            service: header.service.to_string(),
            version: Some(header.version.to_string()),
            staged: release_manager.is_staged(release),
            waits_for_disk: release_manager.waits_for_disk(release),
            damage: release_manager.damage(release).map(str::to_owned),
            trouble: errors.get(&release).cloned(),
            ..ReleaseTransferView::default()
        };
        let parts =
            [ReleasePart::Manifest, ReleasePart::Content].map(|part| ObjectId { release, part });
        for progress in parts.into_iter().filter_map(|object| local_node.swarm().progress(object)) {
            transfer.bytes_total += progress.bytes_total;
            transfer.bytes_have += progress.bytes_have;
            transfer.bytes_duplicate += progress.bytes_duplicate;
            transfer.bytes_sent += progress.bytes_sent;
            transfer.bytes_saved_receiving += progress.bytes_saved_receiving;
            transfer.bytes_saved_sending += progress.bytes_saved_sending;
            for (node, bytes) in &progress.bytes_received {
                transfer.bytes_received += bytes;
                *transfer.senders.entry(local_node.cluster().node_name(*node)).or_default() +=
                    bytes;
            }
        }
        transfer
    };
    release_manager.headers().map(view).collect()
}

/// Size of a release, and of one copy of it on its way between the servers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RolloutTransfer {
    /// Bytes that this node has sent as the seed, or else has received, after compression and patches.
    pub bytes_sent: u64,
    /// Bytes of the release's files.
    pub bytes_total: u64,
}

/// Returns the transfer of a rollout's release, unless an earlier rollout of the group had it.
pub fn rollout_transfer(
    local_node: &Node,
    group: &GroupName,
    rollout_id: &str,
) -> Option<RolloutTransfer> {
    let rollouts = &local_node.cluster().groups().get(group)?.rollouts;
    let release = rollouts.iter().find(|rollout| rollout.id.to_string() == rollout_id)?.release;
    let is_first = rollouts.iter().filter(|rollout| rollout.release == release).count() == 1;
    let bytes_sent = wire_bytes(local_node, release)?;
    let bytes_total = local_node.cluster().releases().get(&release)?.header.size_bytes;
    (is_first && bytes_sent > 0).then_some(RolloutTransfer { bytes_sent, bytes_total })
}

/// Returns the bytes of one copy of a release that this node has sent as its seed, or else received.
fn wire_bytes(local_node: &Node, release: ReleaseId) -> Option<u64> {
    let of_part = |part| local_node.swarm().wire_bytes(ObjectId { release, part });
    Some(
        of_part(ReleasePart::Manifest)?
            + of_part(ReleasePart::Content)?
            + local_node.portion_wire_bytes(release),
    )
}

/// State of a release on a server that is to fetch it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum FetchState {
    /// The server does not answer.
    #[default]
    Silent,
    /// The server has not begun.
    Waiting,
    /// The server is fetching the release.
    Fetching,
    /// The last attempt has failed. The server tries again.
    Failed,
    /// The release is complete, verified and synced.
    Verified,
}

/// Progress of a release on one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServerFetch {
    /// Name of the server.
    pub server: String,
    /// Groups for which it fetches the release.
    pub groups: Vec<GroupName>,
    /// State of the release there.
    pub state: FetchState,
    /// Share of the release that is there.
    pub percent: u64,
    /// Bytes that have come over the network, after compression and patches.
    pub bytes_received: u64,
    /// Cause of a failure.
    pub error: Option<String>,
}

/// Returns the progress of a release on this node, without its name and groups.
pub fn local_fetch(local_node: &Node, release: ReleaseId) -> ServerFetch {
    let transfer = transfers(local_node).into_iter().find(|it| it.release == release.to_string());
    let Some(transfer) = transfer else {
        return ServerFetch { state: FetchState::Waiting, ..ServerFetch::default() };
    };
    let content = local_node.swarm().progress(ObjectId { release, part: ReleasePart::Content });
    let (state, percent) = match (transfer.staged, &transfer.trouble) {
        (true, _) => (FetchState::Verified, 100),
        (false, Some(_)) => (FetchState::Failed, 0),
        (false, None) => (
            FetchState::Fetching,
            content.map_or(0, |it| it.bytes_have * 100 / it.bytes_total.max(1)),
        ),
    };
    let bytes_received = wire_bytes(local_node, release).filter(|_| transfer.bytes_received > 0);
    ServerFetch {
        state,
        percent,
        bytes_received: bytes_received.unwrap_or_default(),
        error: transfer.trouble,
        ..ServerFetch::default()
    }
}

/// Finds a release by its version or id, or by the start of a commit that only one version has.
pub fn find_release(local_node: &Node, group: &GroupName, text: &str) -> Option<ReleaseId> {
    let cluster = local_node.cluster();
    let service = cluster.groups().get(group).and_then(|group| group.service.clone());
    let version = baton_base::id::Version::parse_lenient(text).ok();
    let is_for_service =
        |header: &Header| service.as_ref().is_none_or(|service| *service == header.service);
    let releases = || cluster.releases().iter().map(|(id, release)| (*id, &release.header));
    let exact = releases().find(|(id, header)| {
        id.to_string() == text
            || (is_for_service(header) && Some(&header.version) == version.as_ref())
    });
    let mut abbreviated = releases()
        .filter(|(_, header)| is_for_service(header) && header.version.is_abbreviated_by(text));
    exact.or_else(|| abbreviated.next().filter(|_| abbreviated.next().is_none())).map(|(id, _)| id)
}
