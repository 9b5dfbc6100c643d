//! Detects servers that have become absent or have returned, and servers that must catch up with
//! their group's release.
//!
//! An absent server is unreachable or cannot write, and no known balancer sends to it. It does not
//! count in its group.

use core::time::Duration;
use std::collections::BTreeSet;

use super::absence::PresenceChange;
use super::state::Group;
use crate::health::leader::reports::HealthReports;
use crate::health::report::ServiceCondition;
use crate::log::command::CatchUp;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant;
use baton_base::mutant::Mutant;
use baton_base::time::Instant;
use baton_document::policy::absence::ABSENT_AFTER_MIN;
use baton_traffic::balancer::reading::InstanceTraffic;

/// How long a server that has left stays in the member list, so that it receives the log entry
/// about its departure.
pub(crate) const DEPARTURE_DELAY: Duration = Duration::from_secs(3);

/// Longest wait for a server that cannot write. A silent server may only be rebooting, and gets the
/// group's whole `absent_after`.
const WRITE_FAULT_WAIT_MAX: Duration = Duration::from_secs(30);

impl HealthReports {
    /// Returns the members that the group has waited for long enough.
    pub(crate) fn absence_candidates(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> BTreeSet<NodeId> {
        let silent = self.unreachable_members(now, cluster).into_iter();
        let outages = silent
            .map(|it| (it.node, it.duration))
            .chain(self.write_faults(now).map(|(node, _, duration)| (node, duration)));
        let is_due = |(node, duration): &(NodeId, Duration)| {
            group.members.contains_key(node)
                && self
                    .absence_delay(now, cluster, (name, group), *node)
                    .is_some_and(|delay| *duration >= delay)
        };
        outages.filter(is_due).map(|(node, _)| node).collect_set()
    }

    /// Returns how long the group waits for a member that is silent or cannot write. The result is
    /// `None` if only an admin can end the wait, as while a balancer may send users to that member.
    pub(crate) fn absence_delay(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
        node: NodeId,
    ) -> Option<Duration> {
        let is_unused = !group.is_watched()
            || self.is_cut_off(now, cluster, name, node)
            || mutant::active(Mutant::AbsentWhileUsed);
        // A rollback has its own rule for leaving dead servers behind.
        let has_consent = group.has_downtime_consent() && !group.is_rolling_back();
        let delay =
            has_consent.then_some(ABSENT_AFTER_MIN).or(group.policy.absent_after.duration())?;
        let has_write_fault = self.last_report(node).is_some_and(|it| it.write_fault.is_some());
        is_unused.then_some(if has_write_fault { delay.min(WRITE_FAULT_WAIT_MAX) } else { delay })
    }

    /// Returns the next server that becomes absent from a group, or returns to it.
    pub(crate) fn next_presence_change(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> Option<PresenceChange> {
        let has_traffic = |node| {
            let traffic =
                self.traffic(now, cluster, name, node).into_iter().flat_map(|it| it.traffic);
            traffic.into_iter().any(|slot_traffic| {
                !matches!(slot_traffic, InstanceTraffic::Nowhere { .. } | InstanceTraffic::Unknown)
            }) && !mutant::active(Mutant::AbsentWhileUsed)
        };
        let presence = |node, is_absent| PresenceChange { group: name.clone(), node, is_absent };
        let is_back = |node: &NodeId| {
            self.fresh_report(now, cluster, *node).is_some_and(|it| it.write_fault.is_none())
                || has_traffic(*node)
        };
        if let Some(node) = group.absent_members().find(is_back) {
            return Some(presence(node, false));
        }
        let candidates = self.absence_candidates(now, cluster, (name, group)).into_iter();
        let mut dispensable_servers =
            candidates.filter(|node| group.counts(*node) && group.can_spare_one());
        dispensable_servers.next().map(|node| presence(node, true))
    }

    /// Returns the rollout for outdated servers that need a permit (the permission to go out of
    /// service) to catch up.
    pub(crate) fn next_catch_up(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> Option<CatchUp> {
        let stable_release =
            group.stable.filter(|_| group.is_settled() && group.planned_limit().is_ok())?;
        let needs_permit = |node: &NodeId| {
            let (report, member) =
                (self.fresh_report(now, cluster, *node)?, group.members.get(node)?);
            let service = report.services.get(name)?;
            // With two slots, a server follows its record in the log by itself.
            let switches_by_itself = member.ports.side_by_side.is_some()
                && member.running == Some(stable_release)
                && service.release != Some(stable_release);
            let can_move = match service.condition {
                // The permit would stay open for as long as an admin keeps the server out of the
                // balancer.
                ServiceCondition::Available => self.receives_traffic(now, cluster, name, *node),
                ServiceCondition::Unready { .. } | ServiceCondition::Dead { .. } => true,
                _ => false,
            };
            let may_get_permit =
                cluster.permit_in(name, *node).is_none() && self.can_take_work(now, *node);
            let lacks_settings = service.settings.revision != group.settings.in_force
                && group.settings.is_readable_by(*node)
                && !mutant::active(Mutant::StaleSettingsStay);
            let is_outdated = service.release.map_or(member.has_activation, |release| {
                release != stable_release || lacks_settings
            });
            Some(
                is_outdated
                    && !switches_by_itself
                    && can_move
                    && may_get_permit
                    && report.staged.contains(&stable_release),
            )
        };
        let servers =
            group.counted_members().filter(|it| needs_permit(it) == Some(true)).collect_set();
        (!servers.is_empty()).then(|| CatchUp {
            group: name.clone(),
            expected_generation: group.generation,
            servers,
        })
    }
}
