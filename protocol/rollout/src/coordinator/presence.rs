//! Servers that come and go: which are absent or back, which serve a stale release, and which have left.

use core::time::Duration;
use std::collections::BTreeSet;

use super::evidence::Evidence;
use crate::agent::balancer::Traffic;
use crate::agent::report::Condition;
use crate::fleet::Fleet;
use crate::fleet::absence::{ABSENT_AFTER_MIN, Presence};
use crate::fleet::convergence::CatchUp;
use crate::fleet::group::Group;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Time for which a server that has left stays in the roster, so that it hears of its own entry.
pub(super) const FAREWELL: Duration = Duration::from_secs(3);

impl Evidence {
    /// Returns the members that have been silent for the group's `absent_after`, and to which every balancer is seen to send
    /// nothing. Without a reading, there are none. A person's consent to downtime shortens the silence, and needs no balancer.
    pub(super) fn missing(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, group): (&GroupName, &Group),
    ) -> BTreeSet<NodeId> {
        // The way back leaves dead servers behind by its own rule.
        let has_consent = group.has_consent(fleet.level()) && !group.is_going_back();
        let after = has_consent.then_some(ABSENT_AFTER_MIN).or(group.policy.absent_after.time());
        let Some(after) = after else { return BTreeSet::new() };
        let silent = self.silent(now, fleet).into_iter().filter(|it| it.length >= after);
        let is_unused = |node: &NodeId| {
            self.is_cut_off(now, fleet, name, *node)
                || (has_consent && !group.is_watched())
                || mutant::active(Mutant::AbsentWhileUsed)
        };
        silent
            .map(|it| it.node)
            .filter(|it| group.members.contains_key(it))
            .filter(is_unused)
            .collect_set()
    }

    /// Returns the next server that leaves the count of a group, or returns to it.
    pub(super) fn presence(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, group): (&GroupName, &Group),
    ) -> Option<Presence> {
        let has_users = |node| {
            let traffic =
                self.traffic(now, fleet, name, node).into_iter().flat_map(|it| it.traffic);
            traffic.into_iter().any(|it| !matches!(it, Traffic::Nowhere { .. } | Traffic::Unknown))
                && !mutant::active(Mutant::AbsentWhileUsed)
        };
        let presence = |node, is_absent| Presence { group: name.clone(), node, is_absent };
        let is_back = |node: &NodeId| self.fresh(now, fleet, *node).is_some() || has_users(*node);
        if let Some(node) = group.absent().find(is_back) {
            return Some(presence(node, false));
        }
        let missing = self.missing(now, fleet, (name, group)).into_iter();
        let mut spared = missing.filter(|node| group.counts(*node) && group.can_spare_one());
        spared.next().map(|node| presence(node, true))
    }

    /// Returns the rollout for servers that need a permit to catch up.
    pub(super) fn catch_up(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, group): (&GroupName, &Group),
    ) -> Option<CatchUp> {
        let stable = group
            .stable
            .filter(|_| group.is_settled() && group.planned_limit(fleet.level()).is_ok())?;
        let needs_permit = |node: &NodeId| {
            let (report, member) = (self.fresh(now, fleet, *node)?, group.members.get(node)?);
            let service = report.services.get(name)?;
            // With two slots, a server follows its record in the log by itself.
            let follows = member.ports.side_by_side.is_some()
                && member.running == Some(stable)
                && service.release != Some(stable);
            let can_move = match service.condition {
                // The permit would stay open for as long as a person keeps the server out of the balancer.
                Condition::Available => self.is_sent_to(now, fleet, name, *node),
                Condition::Unready { .. } | Condition::Dead { .. } => true,
                _ => false,
            };
            let is_free = fleet.permit_in(name, *node).is_none() && !self.is_double(now, *node);
            let lacks_settings = service.settings.revision != group.settings.in_force
                && group.settings.is_open_to(*node)
                && !mutant::active(Mutant::StaleSettingsStay);
            let is_other =
                service.release.is_some_and(|release| release != stable || lacks_settings);
            Some(is_other && !follows && can_move && is_free && report.staged.contains(&stable))
        };
        let servers = group.counted().filter(|it| needs_permit(it) == Some(true)).collect_set();
        (!servers.is_empty()).then(|| CatchUp {
            group: name.clone(),
            expected: group.generation,
            servers,
        })
    }
}
