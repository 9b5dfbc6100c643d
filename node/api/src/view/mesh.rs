//! Views of the mesh as a whole (`baton status`) and of its members.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::time::Instant;
use baton_leader::connectivity::LinkMap;
use baton_mesh::diagnosis::{ConnectionEvidence, ConnectionFailure, TargetState, diagnose};
use baton_mesh::trust::certificate::{MemberRole, ServerRights};
use baton_protocol::node::Node;
use baton_rollout::group::state::Group;
use baton_rollout::health::report::WriteFault;
use baton_rollout::member::state::Member;
use baton_rollout::state::ClusterState;
use serde::{Deserialize, Serialize};

use super::distribution::{ReleaseDistribution, active_distributions};
use super::group::{GroupView, groups, is_quarantined};
use super::level::{LevelView, level};
use super::maintenance::{MaintenanceView, maintenance};
use super::notice::StatusMessage;
use super::site::SiteRecord;
use crate::health::{FollowerState, LocalSetup, LostFollower};
use crate::problems::Problem;

/// The mesh, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Status"))]
pub struct MeshStatus {
    /// Name of the mesh; `None` until the node has joined it.
    pub mesh: Option<String>,
    /// This node's id.
    pub id: String,
    /// Name of this node in the mesh; `None` until it is a member.
    pub node: Option<String>,
    /// Whether this node has left the mesh. It may not hear of its removal afterwards.
    pub has_left: bool,
    /// Number of members.
    pub members: usize,
    /// Number of members to which this node is connected, itself included.
    pub connected: usize,
    /// Leader of the log.
    pub leader: Option<String>,
    /// Whether this server is migrated, and waits for the others.
    #[serde(default)]
    pub awaits_migration: bool,
    /// Voters of the log.
    pub voters: Vec<String>,
    /// Member that has founded the mesh, unless it has left.
    pub founder: Option<String>,
    /// Number of further voters that can be lost without losing the quorum, with the voters that answer and the links that exist.
    pub voters_to_spare: usize,
    /// Pairs of running members that lastingly have no connection to each other.
    pub missing_links: Vec<[String; 2]>,
    /// Nodes that report under two incarnations, as from a cloned or a restored disk. They get no permit. Only
    /// the leader knows them.
    pub there_twice: Option<Vec<String>>,
    /// Addresses of nodes that this node fails to reach.
    pub unreachable: Vec<UnreachableView>,
    /// Reason why the mesh did not admit this node when it last asked.
    pub refused: Option<String>,
    /// Reasons why this node may not take part in some groups of its configuration.
    pub refused_groups: Vec<String>,
    /// Removed groups, each with the servers that have not stopped its service yet.
    pub uncleared: BTreeMap<String, BTreeSet<String>>,
    /// Index of the last log entry that this node has applied.
    pub applied: u64,
    /// Log index above which a takeover of the mesh by one server begins.
    pub log_floor: u64,
    /// Level of the mesh; `None` if the daemon is older than levels.
    pub level: Option<LevelView>,
    /// Servers in maintenance, or waiting for it.
    pub maintenance: Vec<MaintenanceView>,
    /// Sources that this node follows.
    pub followers: Vec<FollowerState>,
    /// Members that do not answer the leader; `None` if no leader has told.
    pub silent: Option<Vec<String>>,
    /// Releases that servers are fetching.
    pub spreading: Vec<ReleaseDistribution>,
    /// Destinations to which this node fails to send notifications, each with the error.
    pub undelivered: Vec<String>,
    /// Words on what is full, while this node cannot write its state.
    pub full_disk: Option<String>,
    /// Servers that cannot write their state, each with the cause.
    #[serde(default)]
    pub write_faults: BTreeMap<String, WriteFault>,
    /// Last regular visit of each group's site.
    pub sites: BTreeMap<String, SiteRecord>,
    /// Followers that are gone with their servers.
    pub lost_followers: Vec<LostFollower>,
    /// Last known setup of each server that has one of its own.
    pub local_setups: BTreeMap<String, LocalSetup>,
    /// Problems of the whole mesh, the most urgent first.
    pub problems: Vec<Problem>,
    /// Problems, activities and advice, in this order. All is well if there is no problem.
    pub notices: Vec<StatusMessage>,
    /// The groups.
    pub groups: Vec<GroupView>,
}

impl MeshStatus {
    /// Describes the outage that a reboot of `node` would cause, if `node` runs the only known
    /// balancer of some group.
    pub fn outage_without(&self, node: &str) -> Option<String> {
        let groups = self.groups.iter().filter(|group| group.watchers == [node]);
        let names: Vec<_> = groups.map(|group| group.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "{node} is the only load balancer of {} that baton knows, so all requests fail until {node} has booted",
                names.join(", ")
            )
        })
    }

    pub fn group(&self, name: &GroupName) -> Option<&GroupView> {
        self.groups.iter().find(|group| group.name == name.as_str())
    }
}

/// Address at which no node is reached.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct UnreachableView {
    /// `host:port`.
    pub address: String,
    /// Node that has the address, if known.
    pub node: Option<String>,
    /// `failure`, in words.
    pub reason: String,
    /// How the last attempt has failed.
    pub failure: Option<ConnectionFailure>,
}

impl UnreachableView {
    /// Describes the attempt with its possible causes.
    pub fn explain(&self, target: TargetState) -> String {
        let Some(failure) = self.failure else { return self.to_string() };
        let evidence = ConnectionEvidence::new(&self.address, failure);
        format!("{self}: {}", diagnose(&ConnectionEvidence { target, ..evidence }))
    }
}

impl fmt::Display for UnreachableView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, node, reason, .. } = self;
        match node {
            Some(node) => write!(f, "cannot reach {node} at {address}: {reason}"),
            None => write!(f, "cannot reach {address}: {reason}"),
        }
    }
}

/// A member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeView {
    /// Name of the node.
    pub name: String,
    /// Id of the node.
    pub id: String,
    /// Role of the node.
    pub role: MemberRole,
    /// Failure domain of the node.
    pub zone: Option<String>,
    /// Addresses of the node.
    pub addresses: Vec<String>,
    /// Groups in which the node may take part.
    pub rights: ServerRights,
    /// Whether the node votes.
    pub votes: bool,
    /// Whether this node is connected to it, or is it.
    pub connected: bool,
    /// Groups whose services the node runs.
    pub groups: Vec<String>,
    /// Groups in which a person has quarantined the node.
    pub quarantined_in: Vec<String>,
    /// Maintenance of the node, with the command that ends it.
    pub maintenance: Option<String>,
}

pub fn status(local_node: &Node, now: Instant) -> MeshStatus {
    let cluster = local_node.cluster();
    let duplicated_nodes = local_node.coordinator().map(|coordinator| {
        let is_duplicated = |node: &&NodeId| coordinator.reports().is_duplicated(now, **node);
        cluster
            .members()
            .keys()
            .filter(is_duplicated)
            .map(|node| cluster.node_name(*node))
            .collect()
    });
    let voter_nodes = Vec::from_iter(cluster.voters().voters.values().copied());
    let voters = Vec::from_iter(voter_nodes.iter().map(|node| cluster.node_name(*node)));
    let no_links = LinkMap::default();
    let links = local_node.coordinator().map_or(&no_links, |leader| leader.links());
    let mut missing_links =
        Vec::from_iter(links.missing_links(now).map(|pair| pair.map(|it| cluster.node_name(it))));
    missing_links.iter_mut().for_each(|pair| pair.sort());
    missing_links.sort();
    let reported_faults =
        local_node.coordinator().into_iter().flat_map(|leader| leader.reports().write_faults(now));
    let silent: Option<Vec<String>> = local_node.coordinator().map(|leader| {
        let outages = leader.reports().unreachable_members(now, cluster).into_iter();
        outages.map(|it| cluster.node_name(it.node)).collect_set().into_iter().collect()
    });
    let silent_voters = silent.iter().flatten().filter(|name| voters.contains(name)).count();
    let voters_to_spare = match local_node.leader() {
        Some(_) => links.voters_to_spare(now, &voter_nodes).saturating_sub(silent_voters),
        None => 0,
    };
    MeshStatus {
        mesh: cluster.mesh().map(|(_, name)| name.to_string()),
        id: local_node.id().to_string(),
        node: cluster.members().get(&local_node.id()).map(|member| member.name.to_string()),
        members: cluster.members().len(),
        connected: local_node.connected().count() + 1,
        leader: local_node.leader().map(|node| cluster.node_name(node)),
        awaits_migration: cluster.awaits_new_log(),
        voters_to_spare,
        missing_links,
        voters,
        founder: cluster.founder().map(|node| cluster.node_name(node)),
        there_twice: duplicated_nodes,
        unreachable: Vec::new(),
        refused: None,
        refused_groups: local_node
            .group_rejections()
            .iter()
            .map(crate::with_current_names)
            .collect(),
        uncleared: cluster
            .pending_group_removals()
            .map(|(name, still_stopping)| {
                (
                    name.to_string(),
                    still_stopping.iter().map(|it| cluster.node_name(*it)).collect_set(),
                )
            })
            .collect_map(),
        applied: cluster.applied().0,
        has_left: cluster.has_left(local_node.id()),
        log_floor: local_node.takeover_index_floor().0,
        level: Some(level(local_node, now)),
        maintenance: maintenance(local_node, now),
        followers: Vec::new(),
        silent,
        spreading: active_distributions(local_node, now),
        undelivered: Vec::new(),
        full_disk: (local_node.write_fault() == Some(&WriteFault::Full))
            .then(|| "the disk or the quota of the data directory is full".to_owned()),
        write_faults: reported_faults
            .map(|(node, fault, _)| (node, fault))
            .chain(local_node.write_fault().map(|fault| (local_node.id(), fault)))
            .map(|(node, fault)| (cluster.node_name(node), fault.clone()))
            .collect_map(),
        sites: BTreeMap::new(),
        lost_followers: Vec::new(),
        local_setups: BTreeMap::new(),
        problems: Vec::new(),
        notices: Vec::new(),
        groups: groups(local_node, now),
    }
}

/// Takes the addresses that this node failed to dial, each with the reason. Returns the ones whose
/// node is not connected in another way.
pub fn unreachable_addresses(
    local_node: &Node,
    failed_dials: Vec<(String, ConnectionFailure)>,
) -> Vec<UnreachableView> {
    let (cluster, connected): (_, BTreeSet<_>) =
        (local_node.cluster(), local_node.connected().collect_set());
    let owner = |address: &str| {
        let has_address =
            |member: &Member| member.addresses.iter().any(|it| it.as_str() == address);
        cluster.members().iter().find(|(_, member)| has_address(member)).map(|(node, _)| *node)
    };
    let view = |(address, failure): (String, ConnectionFailure)| {
        let owner = owner(&address);
        // An address of an unknown node matters only while this node has no connection at all.
        let should_report = match owner {
            Some(node) => node != local_node.id() && !connected.contains(&node),
            None => connected.is_empty(),
        };
        let node = owner.map(|node| cluster.node_name(node));
        should_report.then_some(UnreachableView {
            address,
            node,
            reason: failure.to_string(),
            failure: Some(failure),
        })
    };
    failed_dials.into_iter().filter_map(view).collect()
}

pub fn nodes(local_node: &Node) -> Vec<NodeView> {
    let cluster = local_node.cluster();
    let connected = local_node.connected().collect_set();
    let view = |(node, member): (&NodeId, &Member)| NodeView {
        name: member.name.to_string(),
        id: node.to_string(),
        role: member.role,
        zone: member.zone.as_ref().map(ToString::to_string),
        addresses: member.addresses.iter().map(ToString::to_string).collect(),
        rights: member.rights.clone(),
        votes: cluster.is_voter(*node),
        connected: *node == local_node.id() || connected.contains(node),
        groups: groups_with(cluster, |group| group.members.contains_key(node)),
        quarantined_in: groups_with(cluster, |group| is_quarantined(group, *node)),
        maintenance: cluster.describe_maintenance(*node),
    };
    let mut nodes: Vec<_> = cluster.members().iter().map(view).collect();
    nodes.sort_by(|a, b| super::format::compare_names(&a.name, &b.name));
    nodes
}

fn groups_with(cluster: &ClusterState, condition: impl Fn(&Group) -> bool) -> Vec<String> {
    let groups = cluster.groups().iter().filter(|(_, group)| condition(group));
    groups.map(|(name, _)| name.to_string()).collect()
}
