//! Handles balancers whose state the leader cannot read (rule Dead balancer of `docs/safety.md`). A
//! watcher is a node that reads a balancer for the leader.
//!
//! An unreadable balancer may still send traffic, so a forward rollout waits for it. A rollback
//! ignores it after a timeout, because users may be getting errors in the meantime.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::group::state::Group;
use crate::health::leader::reports::HealthReports;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant;
use baton_base::mutant::Mutant;
use baton_base::time::Instant;
use baton_problem::fix::{Explanation, Fix, explain};
use baton_traffic::balancer::reading::{BalancerStatus, InstanceTraffic, TrafficUpdate};

/// How long a balancer must be unreadable before a rollback ignores it. A restart of its node takes
/// less.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(10);

impl HealthReports {
    /// Returns the watchers of shared balancers that have reported no fresh server list.
    pub fn unreadable_watchers(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> BTreeSet<NodeId> {
        group
            .shared_watchers()
            .filter(|watcher| self.server_list(now, cluster, name, *watcher).is_none())
            .collect_set()
    }

    /// Returns the unreadable watchers that report no fault, and had a reading a moment ago.
    pub fn late_watchers(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> Vec<NodeId> {
        let is_late = |node: &NodeId| {
            let status =
                self.last_report(*node).and_then(|it| it.balancers.get(name)).map(|it| &it.status);
            !matches!(status, Some(BalancerStatus::Unreadable { .. }))
                && self
                    .last_read_at(*node, name)
                    .is_some_and(|at| now.since(at) < UNREADABLE_TIMEOUT)
        };
        self.unreadable_watchers(now, cluster, (name, group)).into_iter().filter(is_late).collect()
    }

    /// Whether a balancer may still list a former port, and its server list will probably arrive
    /// soon, as after an election.
    pub(crate) fn awaits_ports(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
    ) -> bool {
        let was_read_recently = |node| {
            self.last_read_at(node, name).is_some_and(|at| now.since(at) < UNREADABLE_TIMEOUT)
        };
        cluster.groups().get(name).is_some_and(|group| {
            !group.settings.edits.former_ports.is_empty()
                && self
                    .unreadable_watchers(now, cluster, (name, group))
                    .into_iter()
                    .any(was_read_recently)
        })
    }

    /// Describes why the local nginx of a reachable server cannot be read. That makes this server
    /// unavailable, but blocks no other server.
    pub fn local_nginx_problem(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<Explanation> {
        let group = cluster.groups().get(name)?;
        let external_balancer = group
            .external_balancer()
            .filter(|_| self.server_list(now, cluster, name, node).is_none())?;
        self.fresh_report(now, cluster, node)?;
        Some(match group.watchers.contains(&node) {
            true => self.describe_unreadable(now, cluster, name, node),
            false => explain(format!("{} has no nginx for {name} yet", cluster.node_name(node)))
                .suggest(
                    ". To set it up: ",
                    Fix::create_group(name).option("--behind", external_balancer.to_flag_value()),
                ),
        })
    }

    /// Returns the watchers whose unreadable balancers the current rollback ignores.
    pub fn ignored_watchers(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
    ) -> BTreeSet<NodeId> {
        let is_exempt = |group: &&Group| {
            !group.watchers.is_empty()
                && (group.is_rolling_back() || mutant::active(Mutant::SilentBalancerPassed))
                && !mutant::active(Mutant::RollbackWaitsForBalancer)
        };
        let Some(group) = cluster.groups().get(name).filter(is_exempt) else {
            return BTreeSet::new();
        };
        let mut unreadable_watchers = self.unreadable_watchers(now, cluster, (name, group));
        unreadable_watchers.extend(
            group.watchers.iter().filter(|watcher| {
                self.local_nginx_problem(now, cluster, name, **watcher).is_some()
            }),
        );
        unreadable_watchers.retain(|node| {
            self.last_read_at(*node, name).is_some_and(|at| now.since(at) >= UNREADABLE_TIMEOUT)
        });
        unreadable_watchers
    }

    /// Returns the traffic to `node` from the balancers that are not ignored; `None` if there are
    /// none.
    pub(crate) fn effective_traffic(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<TrafficUpdate> {
        self.traffic_without(now, cluster, (name, node), &self.ignored_watchers(now, cluster, name))
    }

    /// Returns the traffic update to send to `node`. An ignored balancer may still send traffic, so
    /// the update confirms no drain, and each drain waits for its fixed time.
    pub(crate) fn traffic_to_report(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<TrafficUpdate> {
        let ignored_watchers = self.ignored_watchers(now, cluster, name);
        let update = self.traffic_without(now, cluster, (name, node), &ignored_watchers);
        if !cluster.groups().get(name)?.watchers_of(node).any(|it| ignored_watchers.contains(&it)) {
            return update;
        }
        let nowhere_to_unknown = |traffic| {
            if matches!(traffic, InstanceTraffic::Nowhere { .. }) {
                InstanceTraffic::Unknown
            } else {
                traffic
            }
        };
        let all_unreadable = TrafficUpdate {
            traffic: [InstanceTraffic::Unread(()); 2],
            round: self.round(),
            agent_check: Default::default(),
        };
        Some(update.map_or(all_unreadable, |readable_update| TrafficUpdate {
            traffic: readable_update.traffic.map(nowhere_to_unknown),
            ..readable_update
        }))
    }

    /// Whether users reach a ready service on `node` through each readable balancer. This is only
    /// for display: a permit needs stronger proof.
    pub fn is_in_use(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
        node: NodeId,
    ) -> bool {
        let is_ready =
            || self.service(now, cluster, name, node).is_some_and(|it| it.condition.is_available());
        let readable_traffic = || {
            self.traffic_without(
                now,
                cluster,
                (name, node),
                &self.unreadable_watchers(now, cluster, (name, group)),
            )
        };
        self.is_available(now, cluster, name, node)
            || is_ready()
                && readable_traffic().is_some_and(|update| {
                    update.for_slot(self.active_slot(name, node)) == InstanceTraffic::Everywhere
                })
    }

    /// Describes the first problem in reading the balancers of `group`.
    pub fn read_problem(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        group: &Group,
    ) -> Option<Explanation> {
        let node = *self.unreadable_watchers(now, cluster, (name, group)).first()?;
        Some(self.describe_unreadable(now, cluster, name, node))
    }

    /// Like [`Self::read_problem`], but only for the balancers that block the current rollout.
    pub(crate) fn blocking_balancer(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> Option<Explanation> {
        let blocking_watchers = &self.unreadable_watchers(now, cluster, (name, group))
            - &self.ignored_watchers(now, cluster, name);
        Some(self.describe_unreadable(now, cluster, name, *blocking_watchers.first()?))
    }

    /// Describes why the leader has no server list from `node`, with the fix.
    pub fn describe_unreadable(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Explanation {
        let node_name = cluster.node_name(node);
        let Some(report) = self.fresh_report(now, cluster, node) else {
            let reason = explain(format!(
                "{node_name}, which watches the balancer of {name}, is silent: bring it back, or "
            ));
            return reason.suggest("if its balancer is off, too: ", Fix::server_off(node_name));
        };
        let cause = match report.balancers.get(name).map(|reading| &reading.status) {
            Some(BalancerStatus::Unreadable { reason }) => reason,
            _ => "it has no recent reading",
        };
        explain(format!("{node_name} cannot read its balancer for {name}: {cause}"))
    }
}
