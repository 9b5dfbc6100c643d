//! What the users of a service experience, derived from the requests that the balancers count and
//! from failing probes. A watcher is a node that reads a balancer for the leader.

use serde::{Deserialize, Serialize};

use super::outage::{Outage, is_restarting, passes_probe};
use super::reports::HealthReports;
use crate::balancer::leader::traffic::server_name;
use crate::group::state::{Group, MemberState};
use crate::health::report::{ServiceCondition, ServiceReport};
use crate::rollout::state::{Rollout, RolloutPhase};
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId, RevisionId};
use baton_base::mutant;
use baton_base::mutant::Mutant;
use baton_base::slot::{SideBySide, Slot};
use baton_base::time::Instant;
use baton_guard::Deployment;
use baton_guard::requests::history::{CounterId, RequestHistory, RequestObservation, second};
use baton_traffic::balancer::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::reading::{BackendServer, BalancerStatus, InstanceTraffic};

/// Reason why baton must not say that all is well with a group (rule All is well of
/// `docs/safety.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    /// Requests or probes fail, or the service crashes.
    Alarm,
    /// A server without a permit is not known to serve.
    Unavailable,
    /// The rollout is paused.
    Paused,
    /// Servers go to a release that the group has had before.
    GoingBack,
}

impl HealthReports {
    /// Returns why the users of a group may not be served; `None` if the leader sees no such
    /// reason.
    pub fn trouble(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> Option<Trouble> {
        let troubles = [
            (!group.health.alarms.is_empty(), Trouble::Alarm),
            (
                !self
                    .unavailable(now, cluster, name, group)
                    .is_subset(&cluster.disrupted(name, group)),
                Trouble::Unavailable,
            ),
            (
                group
                    .active_rollout()
                    .is_some_and(|rollout| matches!(rollout.phase, RolloutPhase::Paused { .. })),
                Trouble::Paused,
            ),
            (group.is_rolling_back(), Trouble::GoingBack),
        ];
        troubles.into_iter().find_map(|(applies, trouble)| applies.then_some(trouble))
    }

    /// Returns the recent requests of a group, if a balancer counts them.
    pub fn requests(&self, name: &GroupName) -> Option<&RequestHistory> {
        self.requests.get(name).filter(|it| it.is_counted())
    }

    /// Returns what a group's last rollout replaces, or has replaced.
    pub fn baseline(&self, group: &Group, rollout: &Rollout) -> Option<Deployment> {
        let mut baseline = group.deployment(rollout.previous?);
        if rollout.phase == RolloutPhase::Done && rollout.settings.is_some() {
            let replaced = self.requests.get(&rollout.group).and_then(|it| it.replaced_revision);
            baseline.revision = replaced.unwrap_or(RevisionId::UNKNOWN);
        }
        Some(baseline)
    }

    /// Returns the failed probes of a group.
    pub fn outage(&self, name: &GroupName) -> Option<&Outage> {
        self.outages.get(name)
    }

    /// Whether a repair of the service interrupts nothing that works: the service serves nobody, or
    /// stays in the balancers although it fails its probe.
    ///
    /// The last server still has all traffic. It is repaired only in a rollback, if downtime is
    /// allowed, or if its group has no other server.
    pub fn is_repairable(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let may_repair_last_server = cluster.groups().get(name).is_some_and(|group| {
            group.is_rolling_back()
                || group.has_downtime_consent()
                || group.counted_members().count() == 1
        });
        self.serves_nobody(now, cluster, name, node)
            || self.outage(name).is_some_and(|outage| {
                outage.keeps_in_balancer(node) && (outage.is_shared || may_repair_last_server)
            })
    }

    /// Whether a server passes its probe and is not cut off from the balancers. For an unreachable
    /// server, only the balancers decide.
    pub(crate) fn is_serving(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let update = self.traffic(now, cluster, name, node);
        match self.service(now, cluster, name, node) {
            Some(service) => {
                passes_probe(service) && !update.is_some_and(|update| update.is_cut_off())
            }
            None => update.is_some_and(|update| {
                update.traffic.iter().any(|slot| {
                    matches!(slot, InstanceTraffic::Everywhere | InstanceTraffic::Somewhere)
                })
            }),
        }
    }

    /// Whether a rollout is restarting the service, and nothing has failed so far.
    pub(crate) fn is_restarting(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let step = cluster.permit_in(name, node).and_then(|permit| permit.step());
        let condition = self.service(now, cluster, name, node).map(|service| &service.condition);
        step.is_some_and(|step| step.failure.is_none())
            && matches!(condition, Some(ServiceCondition::Moving { .. }))
    }

    /// Whether a balancer of the group runs its own HTTP check, so that baton cannot keep a failing
    /// server in it.
    pub fn has_http_check(&self, now: Instant, cluster: &ClusterState, name: &GroupName) -> bool {
        self.server_lists(now, cluster, name)
            .any(|(_, servers)| servers.values().any(|it| it.has_http_check))
    }

    /// Returns the warnings about balancer configurations that concern a group, each with the
    /// watcher that has reported it.
    pub fn config_warnings<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        (name, group): (&'a GroupName, &'a Group),
    ) -> impl Iterator<Item = (NodeId, &'a BalancerConfigWarning)> {
        group.watchers.iter().flat_map(move |watcher| {
            let warnings = self
                .fresh_report(now, cluster, *watcher)
                .and_then(|it| it.config_warnings.get(name));
            warnings
                .into_iter()
                .flatten()
                .filter(|it| group.is_concerned_by(it))
                .map(|it| (*watcher, it))
        })
    }

    /// Describes a line in a balancer's configuration that keeps the group's requests from being
    /// counted.
    pub fn uncounted_reason(
        &self,
        now: Instant,
        cluster: &ClusterState,
        group: (&GroupName, &Group),
    ) -> Option<String> {
        let hides_requests = |candidate: &BalancerConfigWarning| {
            matches!(candidate.impact, ConfigImpact::Unused | ConfigImpact::Uncounted)
        };
        let (watcher, warning) =
            self.config_warnings(now, cluster, group).find(|(_, it)| hides_requests(it))?;
        Some(format!("on {}, {}", cluster.node_name(watcher), warning.problem))
    }

    /// Returns the members that get traffic on a release other than the one that the group's last
    /// rollout ended on.
    pub fn stale_members(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> Vec<NodeId> {
        let has_ended = group.is_settled();
        let is_stale = |node: &NodeId| {
            self.service(now, cluster, name, *node).is_some_and(|it| it.release != group.stable)
                && self.is_available(now, cluster, name, *node)
        };
        let installed_members = group
            .members
            .iter()
            .filter(|(_, member)| has_ended && member.state != MemberState::New);
        installed_members.map(|(node, _)| *node).filter(is_stale).collect()
    }

    /// Returns the group's servers in the balancer of `watcher`, each with the fresh report of its
    /// service.
    pub fn balancer_entries<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        (name, group): (&'a GroupName, &'a Group),
        watcher: NodeId,
    ) -> impl Iterator<Item = (CounterId, &'a BackendServer, Option<(&'a ServiceReport, Ports)>)>
    {
        let reading =
            self.fresh_report(now, cluster, watcher).and_then(|it| it.balancers.get(name));
        let slots = group
            .members
            .iter()
            .filter(move |(node, _)| group.external_balancer().is_none() || **node == watcher)
            .flat_map(|(node, member)| {
                member.ports.balanced_slots().map(|slot| (*node, member.ports, slot))
            });
        slots.filter_map(move |(node, ports, slot)| {
            let BalancerStatus::Seen(servers) = &reading?.status else { return None };
            let server = servers.get(&server_name(cluster, name, node, slot)?)?;
            let service = self.service(now, cluster, name, node).map(|it| (it, ports));
            Some((CounterId { watcher, node, slot }, server, service))
        })
    }

    /// Counts the requests in the last report of `watcher`.
    pub(crate) fn count_requests(&mut self, now: Instant, cluster: &ClusterState, watcher: NodeId) {
        for (name, group) in
            cluster.groups().iter().filter(|(_, it)| it.watchers.contains(&watcher))
        {
            let mut history = self.requests.remove(name).unwrap_or_default();
            let rollout = group.active_rollout();
            // An undo brings an old revision back. What that has served then says nothing now, as
            // its password may be revoked.
            if let Some(rollout) = rollout.filter(|it| history.timeline.rollout != Some(it.id))
                && rollout.is_settings_only()
                && group.candidate(rollout) != group.deployment(rollout.release)
            {
                history.routes.forget(group.candidate(rollout));
            }
            history.timeline.track_rollout(second(now), rollout.map(|it| it.id));
            history.track_revision(group.settings.in_force);
            for (id, server, service) in self.balancer_entries(now, cluster, (name, group), watcher)
            {
                let Some(count) = server.requests else { continue };
                let deployment = service
                    .and_then(|service| responding_deployment(group, service, id.slot, server));
                let intended = deployment.map(|it| cluster.intended_responses(it.release));
                let observation = RequestObservation {
                    deployment,
                    gets_requests: server.gets_requests,
                    count,
                    routes: server.routes.as_deref(),
                    stalled_requests: server.stalled_requests,
                    reaches_page: service.is_some_and(|(service, _)| !service.visit.lacks_page),
                    intended,
                };
                history.observe(second(now), id, observation);
            }
            self.requests.insert(name.clone(), history);
        }
    }

    pub(crate) fn prune_requests(&mut self, now: Instant, cluster: &ClusterState) {
        self.requests
            .retain(|name, _| cluster.groups().get(name).is_some_and(|it| !it.watchers.is_empty()));
        self.requests.values_mut().for_each(|history| history.prune(second(now)));
    }

    pub(crate) fn update_outages(&mut self, now: Instant, cluster: &ClusterState) {
        let mut previous_outages = core::mem::take(&mut self.outages);
        for (name, group) in cluster.groups() {
            let mut outage =
                previous_outages.remove(name).unwrap_or_else(|| Outage::from_log(group));
            let reports = self.fresh_reports(now, cluster, group.counted_members());
            let services: Vec<_> =
                reports.filter_map(|(node, it)| Some((node, it?.services.get(name)?))).collect();
            outage.update(now, group, &services, self.has_waited_for_reports(now));
            outage.is_last_resort = !outage.partly_failing.is_empty()
                && self.has_waited_for_reports(now)
                && !group.members.keys().any(|node| self.is_serving(now, cluster, name, *node))
                && !mutant::active(Mutant::LastServerLeaves);
            if mutant::active(Mutant::MovingServerCounted) {
                outage.is_last_resort &= !services.iter().any(|(_, it)| is_restarting(it));
            }
            self.outages.insert(name.clone(), outage);
        }
    }
}

/// Returns what responds at a server entry of the balancer; `None` while an instance there is
/// draining or stopping.
pub fn responding_deployment(
    group: &Group,
    (service, ports): (&ServiceReport, Ports),
    slot: Slot,
    server: &BackendServer,
) -> Option<Deployment> {
    let is_in_transition =
        |condition: &ServiceCondition| matches!(condition, ServiceCondition::Moving { .. });
    if ports.has_second_port() && slot != service.slot {
        // No report has the revision of a spare.
        let spare = service.spare.as_ref().filter(|_| server.gets_requests)?;
        return Some(group.deployment_on_server(spare.release, RevisionId::UNKNOWN));
    }
    let shares_socket = ports.side_by_side == Some(SideBySide::Socket);
    let is_spare_stopping =
        shares_socket && service.spare.as_ref().is_some_and(|it| is_in_transition(&it.condition));
    service.deployment(group).filter(|_| {
        !is_spare_stopping && (server.gets_requests || !is_in_transition(&service.condition))
    })
}
