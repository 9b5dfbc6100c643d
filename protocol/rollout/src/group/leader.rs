//! Detects servers that have become absent or have returned, and servers that must catch up with
//! their group's release.
//!
//! An absent server is unreachable or cannot write, and no known balancer sends to it. It does not
//! count in its group.

use core::time::Duration;
use std::collections::BTreeSet;

use super::absence::PresenceChange;
use crate::health::leader::status::GroupStatus;
use crate::health::report::ServiceCondition;
use crate::log::command::CatchUp;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_document::policy::absence::ABSENT_AFTER_MIN;
use baton_traffic::balancer::reading::InstanceTraffic;

/// Longest wait for a server that cannot write. A silent server may only be rebooting, and gets the
/// group's whole `absent_after`.
const WRITE_FAULT_WAIT_MAX: Duration = Duration::from_secs(30);

impl GroupStatus<'_> {
    /// Returns the members that the group has waited for long enough.
    pub(crate) fn absence_candidates(self) -> BTreeSet<NodeId> {
        let silent = self.reports.unreachable_members(self.now, self.cluster).into_iter();
        let outages = silent
            .map(|it| (it.node, it.duration))
            .chain(self.reports.write_faults(self.now).map(|(node, _, duration)| (node, duration)));
        let is_due = |(node, duration): &(NodeId, Duration)| {
            self.group.members.contains_key(node)
                && self.absence_delay(*node).is_some_and(|delay| *duration >= delay)
        };
        outages.filter(is_due).map(|(node, _)| node).collect_set()
    }

    /// Returns how long the group waits for a member that is silent or cannot write. The result is
    /// `None` if only an admin can end the wait, as while a balancer may send users to that member.
    pub(crate) fn absence_delay(self, node: NodeId) -> Option<Duration> {
        let is_unused = !self.group.is_watched()
            || self.traffic().is_cut_off(node)
            || mutant::active(Mutant::AbsentWhileUsed);
        // A rollback has its own rule for leaving dead servers behind.
        let has_consent = self.group.has_downtime_consent() && !self.group.is_rolling_back();
        let delay = has_consent.then_some(ABSENT_AFTER_MIN).or(self
            .group
            .document
            .policy
            .absent_after
            .duration())?;
        let has_write_fault =
            self.reports.last_report(node).is_some_and(|it| it.write_fault.is_some());
        is_unused.then_some(if has_write_fault { delay.min(WRITE_FAULT_WAIT_MAX) } else { delay })
    }

    /// Returns the next server that becomes absent from a self.group, or returns to it.
    pub fn next_presence_change(self) -> Option<PresenceChange> {
        let has_traffic = |node| {
            let traffic = self.traffic().to(node).into_iter().flat_map(|it| it.traffic);
            traffic.into_iter().any(|slot_traffic| {
                !matches!(slot_traffic, InstanceTraffic::Nowhere { .. } | InstanceTraffic::Unknown)
            }) && !mutant::active(Mutant::AbsentWhileUsed)
        };
        let presence =
            |node, is_absent| PresenceChange { group: self.name.clone(), node, is_absent };
        let is_back = |node: &NodeId| {
            self.report(*node).is_some_and(|it| it.write_fault.is_none()) || has_traffic(*node)
        };
        if let Some(node) = self.group.absent_members().find(is_back) {
            return Some(presence(node, false));
        }
        let candidates = self.absence_candidates().into_iter();
        let mut dispensable_servers =
            candidates.filter(|node| self.group.counts(*node) && self.group.can_spare_one());
        dispensable_servers.next().map(|node| presence(node, true))
    }

    /// Returns the rollout for outdated servers that need a permit (the permission to go out of
    /// service) to catch up.
    pub fn next_catch_up(self) -> Option<CatchUp> {
        let stable_release = self
            .group
            .stable
            .filter(|_| self.group.is_settled() && self.group.planned_limit().is_ok())?;
        let needs_permit = |node: &NodeId| {
            let (report, member) = (self.report(*node)?, self.group.members.get(node)?);
            let service = report.services.get(self.name)?;
            // With two slots, a server follows its record in the log by itself.
            let switches_by_itself = member.ports.side_by_side.is_some()
                && member.running == Some(stable_release)
                && service.release != Some(stable_release);
            let can_move = match service.condition {
                // The permit would stay open for as long as an admin keeps the server out of the
                // balancer.
                ServiceCondition::Available => self.traffic().reaches(*node),
                ServiceCondition::Unready { .. } | ServiceCondition::Dead { .. } => true,
                _ => false,
            };
            let may_get_permit = self.cluster.permit_in(self.name, *node).is_none()
                && self.reports.can_take_work(self.now, *node);
            let lacks_settings = service.settings.revision != self.group.settings.in_force
                && self.group.settings.is_readable_by(*node)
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
            self.group.counted_members().filter(|it| needs_permit(it) == Some(true)).collect_set();
        (!servers.is_empty()).then(|| CatchUp {
            group: self.name.clone(),
            expected_generation: self.group.generation,
            servers,
        })
    }
}
