//! The leader's view of one group at one moment: which of its servers are proven to serve, and why
//! the others are not.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::reports::HealthReports;
use crate::group::state::{Group, MemberState};
use crate::health::report::{HealthReport, ServiceCondition, ServiceReport};
use crate::rollout::state::RolloutPhase;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::text;
use baton_base::time::Instant;
use baton_traffic::balancer::reading::{InstanceTraffic, TrafficUpdate};

#[derive(Clone, Copy, Debug)]
pub struct GroupStatus<'a> {
    pub now: Instant,
    pub cluster: &'a ClusterState,
    pub reports: &'a HealthReports,
    pub name: &'a GroupName,
    pub group: &'a Group,
}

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
    pub fn group<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        name: &GroupName,
    ) -> Option<GroupStatus<'a>> {
        let (name, group) = cluster.groups().get_key_value(name)?;
        Some(GroupStatus { now, cluster, reports: self, name, group })
    }

    pub fn groups<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
    ) -> impl Iterator<Item = GroupStatus<'a>> {
        let groups = cluster.groups().iter();
        groups.map(move |(name, group)| GroupStatus { now, cluster, reports: self, name, group })
    }
}

impl<'a> GroupStatus<'a> {
    /// Returns the report of `node`, unless it is too old.
    pub fn report(self, node: NodeId) -> Option<&'a HealthReport> {
        self.reports.fresh_report(self.now, self.cluster, node)
    }

    pub fn service(self, node: NodeId) -> Option<&'a ServiceReport> {
        self.report(node)?.services.get(self.name)
    }

    pub fn condition(self, node: NodeId) -> Option<&'a ServiceCondition> {
        Some(&self.service(node)?.condition)
    }

    /// Whether `node` reports its service as available.
    pub fn is_ready(self, node: NodeId) -> bool {
        self.condition(node).is_some_and(ServiceCondition::is_available)
    }

    /// Whether `node` is proven available: by its own report, and by the balancers if any node
    /// reads them.
    pub fn is_available(self, node: NodeId) -> bool {
        self.is_ready(node) && self.traffic().reaches(node)
    }

    /// Whether users reach a ready service on `node` through each readable balancer. This is only
    /// for display: a permit needs stronger proof.
    pub fn is_in_use(self, node: NodeId) -> bool {
        self.is_available(node) || self.is_ready(node) && self.traffic().seems_to_reach(node)
    }

    /// Whether the service is proven to serve nobody, so that a repair takes nothing away. It is
    /// dead, or it is not ready and every balancer is seen to send it nothing.
    pub fn serves_nobody(self, node: NodeId) -> bool {
        match self.condition(node) {
            Some(ServiceCondition::Dead { .. }) => true,
            Some(ServiceCondition::Unready { .. }) => {
                self.traffic().effective(node).is_some_and(TrafficUpdate::is_cut_off)
            }
            _ => false,
        }
    }

    /// Whether a repair of the service interrupts nothing that works: the service serves nobody, or
    /// stays in the balancers although it fails its probe.
    ///
    /// The last server still has all traffic. It is repaired only in a rollback, if downtime is
    /// allowed, or if its group has no other server.
    pub fn is_repairable(self, node: NodeId) -> bool {
        let may_repair_last_server = self.group.is_rolling_back()
            || self.group.has_downtime_consent()
            || self.group.counted_members().count() == 1;
        self.serves_nobody(node)
            || self.outage().is_some_and(|outage| {
                outage.keeps_in_balancer(node) && (outage.is_shared || may_repair_last_server)
            })
    }

    /// Describes why no balancer is seen to send traffic to a service that is ready.
    pub fn balancer_problem(self, node: NodeId) -> Option<String> {
        let is_ready = self.is_ready(node) && !self.cluster.is_in_maintenance(node);
        is_ready.then(|| self.traffic().describe_missing_traffic(node))?
    }

    /// Whether `node` is proven to run `release` and to serve.
    pub fn serves(self, node: NodeId, release: ReleaseId) -> bool {
        self.service(node).is_some_and(|service| {
            service.condition.is_available() && service.release == Some(release)
        })
    }

    /// Whether the fresh report of `node` says that it can change to `release` just by switching
    /// files.
    pub fn can_switch_files_to(self, node: NodeId, release: ReleaseId) -> bool {
        self.service(node).is_some_and(|report| report.files.file_switch_target == Some(release))
    }

    /// Returns the members that are not proven available. The rule that limits how many
    /// servers may be out of service calls this set U.
    pub fn unavailable(self) -> BTreeSet<NodeId> {
        if mutant::active(Mutant::CapOverLiveOnly) {
            return BTreeSet::new();
        }
        let traffic = self.traffic();
        let is_proven = |node: NodeId, report: Option<&HealthReport>| match report {
            // A server that does not respond must count as unavailable, because it cannot be told
            // from one that has failed.
            None => mutant::active(Mutant::SilenceIsConsent),
            Some(report) => {
                report
                    .services
                    .get(self.name)
                    .is_some_and(|service| service.condition.is_available())
                    && traffic.reaches(node)
            }
        };
        let reports =
            self.reports.fresh_reports(self.now, self.cluster, self.group.counted_members());
        reports
            .filter(|(node, report)| !is_proven(*node, *report))
            .map(|(node, _)| node)
            .collect_set()
    }

    /// Describes why `node` is not available.
    pub fn describe_unavailability(self, node: NodeId) -> String {
        if self.reports.is_duplicated(self.now, node) {
            return "there twice, from a cloned or restored disk: stop one of them".to_owned();
        }
        let maintenance = self.cluster.describe_maintenance(node);
        maintenance.unwrap_or_else(|| self.describe_service(node))
    }

    /// Like [`Self::describe_unavailability`], but names the balancer if that does not send to a
    /// service that is ready.
    pub fn unavailability_reason(self, node: NodeId) -> String {
        let reason =
            self.balancer_problem(node).unwrap_or_else(|| self.describe_unavailability(node));
        let cause = self.listener_fault(node).map(|it| format!(": {it}"));
        text::shorten(&(reason + &cause.unwrap_or_default()), REASON_BYTES_MAX)
    }

    /// Describes why the service of `node` is not available, regardless of any
    /// maintenance.
    pub fn describe_service(self, node: NodeId) -> String {
        if self.report(node).is_none() {
            return "silent".to_owned();
        }
        let service = self.service(node);
        service.map_or(&ServiceCondition::Absent, |service| &service.condition).describe()
    }

    /// Whether a server passes its probe and is not cut off from the balancers. For an unreachable
    /// server, only the balancers decide.
    pub fn is_serving(self, node: NodeId) -> bool {
        let update = self.traffic().to(node);
        match self.service(node) {
            Some(service) => {
                service.condition.passes_probe()
                    && !update.is_some_and(|update| update.is_cut_off())
            }
            None => update.is_some_and(|update| {
                update.traffic.iter().any(|slot| {
                    matches!(slot, InstanceTraffic::Everywhere | InstanceTraffic::Somewhere)
                })
            }),
        }
    }

    /// Whether a rollout is restarting the service, and nothing has failed so far.
    pub fn is_restarting(self, node: NodeId) -> bool {
        let step = self.cluster.permit_in(self.name, node).and_then(|permit| permit.step());
        let condition = self.service(node).map(|service| &service.condition);
        step.is_some_and(|step| step.failure.is_none())
            && matches!(condition, Some(ServiceCondition::Moving { .. }))
    }

    /// Returns why the users of a group may not be served; `None` if the leader sees no such
    /// reason.
    pub fn trouble(self) -> Option<Trouble> {
        let troubles = [
            (!self.group.health.alarms.is_empty(), Trouble::Alarm),
            (
                !self.unavailable().is_subset(&self.cluster.disrupted(self.name, self.group)),
                Trouble::Unavailable,
            ),
            (
                self.group
                    .active_rollout()
                    .is_some_and(|rollout| matches!(rollout.phase, RolloutPhase::Paused { .. })),
                Trouble::Paused,
            ),
            (self.group.is_rolling_back(), Trouble::GoingBack),
        ];
        troubles.into_iter().find_map(|(applies, trouble)| applies.then_some(trouble))
    }

    /// Returns the members that get traffic on a release other than the one that the group's last
    /// rollout ended on.
    pub fn stale_members(self) -> Vec<NodeId> {
        let has_ended = self.group.is_settled();
        let is_stale = |node: &NodeId| {
            self.service(*node).is_some_and(|it| it.release != self.group.stable)
                && self.is_available(*node)
        };
        let installed_members = self
            .group
            .members
            .iter()
            .filter(|(_, member)| has_ended && member.state != MemberState::New);
        installed_members.map(|(node, _)| *node).filter(is_stale).collect()
    }
}
