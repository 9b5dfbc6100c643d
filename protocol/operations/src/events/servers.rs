//! Events about servers: membership, maintenance and reachability.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::event::{EventKind, MonitorEvent};
use super::observer::MemberReachability;
use baton_base::collect::CollectTree as _;
use baton_base::id::{MaintenanceId, NodeId};
use baton_base::time::UnixTime;
use baton_problem::fix::Fix;
use baton_rollout::health::leader::reports::MemberOutage;
use baton_rollout::maintenance::state::WorkState;
use baton_rollout::state::ClusterState;

/// Minimum outage after which a server in maintenance counts as lost. A reboot is expected, unless
/// it never ends.
const MAINTENANCE_LOST_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Servers, as they were seen last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObservedServers {
    members: BTreeSet<NodeId>,
    maintenance: BTreeMap<MaintenanceId, ObservedMaintenance>,
    /// Lost servers, each with the id of its outage.
    lost: BTreeMap<NodeId, u64>,
    is_leaderless: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ObservedMaintenance {
    node: NodeId,
    has_failed: bool,
}

/// Creates an event about a server. `occasion` distinguishes it from the server's other events of
/// this kind. `message` follows the server's name.
fn server_event(
    (cluster, node): (&ClusterState, NodeId),
    (kind, occasion): (EventKind, u64),
    now: UnixTime,
    message: &str,
) -> MonitorEvent {
    let (name, occasion) = (cluster.node_name(node), format!("{}/{occasion}", node.short()));
    let event = MonitorEvent::new(kind, &occasion, now, format!("{name} {message}"));
    MonitorEvent { server: Some(name), ..event }
}

impl ObservedServers {
    pub(super) fn observe_members(
        &mut self,
        cluster: &ClusterState,
        now: UnixTime,
    ) -> Vec<MonitorEvent> {
        if self.members.iter().eq(cluster.members().keys()) {
            return Vec::new();
        }
        let previous_members =
            core::mem::replace(&mut self.members, cluster.members().keys().copied().collect_set());
        self.lost.retain(|node, _| cluster.members().contains_key(node));
        let removed = previous_members.difference(&self.members).map(|node| {
            server_event(
                (cluster, *node),
                (EventKind::ServerRemoved, 0),
                now,
                "was removed from the mesh",
            )
        });
        let joined = self.members.difference(&previous_members).map(|node| {
            server_event((cluster, *node), (EventKind::ServerJoined, 0), now, "has joined the mesh")
        });
        removed.chain(joined).collect()
    }

    pub(super) fn observe_maintenance(
        &mut self,
        cluster: &ClusterState,
        now: UnixTime,
    ) -> Vec<MonitorEvent> {
        let maintenance_event = |node, kind, id: MaintenanceId, message: &str| {
            server_event((cluster, node), (kind, id.0.0), now, message)
        };
        let mut events = Vec::new();
        self.maintenance.retain(|id, ObservedMaintenance { node, .. }| {
            let is_ongoing = cluster.maintenance_of(*node).is_some_and(|it| it.id == *id);
            if !is_ongoing {
                let message = "is no longer in maintenance";
                events.push(maintenance_event(*node, EventKind::MaintenanceEnded, *id, message));
            }
            is_ongoing
        });
        for permit in cluster.permits().values() {
            let (node, Some(maintenance)) = (permit.node, permit.maintenance()) else { continue };
            let observed = self.maintenance.entry(maintenance.id).or_insert_with(|| {
                let message =
                    format!("is in maintenance for {} ({})", maintenance.person, maintenance.work);
                events.push(maintenance_event(
                    node,
                    EventKind::MaintenanceStarted,
                    maintenance.id,
                    &message,
                ));
                ObservedMaintenance { node, has_failed: false }
            });
            if matches!(maintenance.state, WorkState::Failed { .. }) && !observed.has_failed {
                observed.has_failed = true;
                let message = "stays out of service, as its maintenance has failed";
                let failure_event =
                    maintenance_event(node, EventKind::MaintenanceFailed, maintenance.id, message);
                events.push(MonitorEvent {
                    detail: cluster.describe_maintenance(node),
                    ..failure_event
                });
            }
        }
        events
    }

    pub(super) fn observe_outages(
        &mut self,
        cluster: &ClusterState,
        outages: &[MemberOutage],
        lost_timeout: Duration,
        now: UnixTime,
    ) -> Vec<MonitorEvent> {
        let mut events = Vec::new();
        // A new leader measures every outage from its election. So a lost server stays lost,
        // however short its outage seems.
        let still_unreachable = outages.iter().map(|it| it.node).collect_set();
        self.lost.retain(|node, occasion| {
            let back_event = (EventKind::ServerBack, *occasion);
            if !still_unreachable.contains(node) {
                events.push(server_event((cluster, *node), back_event, now, "answers again"));
            }
            still_unreachable.contains(node)
        });
        for MemberOutage { node, outage_id: occasion, duration: length } in outages {
            let limit = match cluster.is_in_maintenance(*node) {
                true => lost_timeout.max(MAINTENANCE_LOST_TIMEOUT),
                false => lost_timeout,
            };
            if *length < limit || self.lost.contains_key(node) || !self.members.contains(node) {
                continue;
            }
            self.lost.insert(*node, *occasion);
            let lost_event =
                server_event((cluster, *node), (EventKind::ServerLost, *occasion), now, "is lost");
            let detail = format!(
                "it has not answered for {} s. Its services may still run. To find the cause: {}",
                length.as_secs(),
                Fix::doctor()
            );
            events.push(MonitorEvent { detail: Some(detail), ..lost_event });
        }
        events
    }

    pub(super) fn observe_leader(
        &mut self,
        observer: (&ClusterState, NodeId),
        reachability: &MemberReachability,
        lost_timeout: Duration,
        now: UnixTime,
    ) -> Option<MonitorEvent> {
        match reachability {
            MemberReachability::NoLeader { duration: length, missing_voters: missing }
                if !self.is_leaderless && *length >= lost_timeout =>
            {
                self.is_leaderless = true;
                let lost_event = server_event(
                    observer,
                    (EventKind::QuorumLost, now.0),
                    now,
                    "reaches no leader",
                );
                let missing_names: Vec<_> =
                    missing.iter().map(|node| observer.0.node_name(*node)).collect();
                let missing_list = if missing_names.is_empty() {
                    "none".to_owned()
                } else {
                    missing_names.join(", ")
                };
                let detail = format!(
                    "services keep running, but nothing can be deployed or rolled back from \
                     there. Voters without a connection: {missing_list}. To find the cause: {}",
                    Fix::doctor()
                );
                Some(MonitorEvent { detail: Some(detail), ..lost_event })
            }
            MemberReachability::Known(_) if self.is_leaderless => {
                self.is_leaderless = false;
                Some(server_event(
                    observer,
                    (EventKind::QuorumBack, now.0),
                    now,
                    "reaches a leader again",
                ))
            }
            MemberReachability::NoLeader { .. } | MemberReachability::Known(_) => None,
        }
    }
}
