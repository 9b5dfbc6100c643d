//! Detects servers that have become absent or have returned, and servers that must catch up with
//! their group's release.
//!
//! An absent server is unreachable and gets no traffic, so it does not count in its group.

use core::time::Duration;
use std::collections::BTreeSet;

use super::health_reports::HealthReports;
use crate::agent::balancer::InstanceTraffic;
use crate::agent::report::ServiceCondition;
use crate::cluster::ClusterState;
use crate::cluster::absence::{ABSENT_AFTER_MIN, PresenceChange};
use crate::cluster::convergence::CatchUp;
use crate::cluster::group::Group;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// How long a server that has left stays in the member list, so that it receives the log entry
/// about its departure.
pub(super) const DEPARTURE_DELAY: Duration = Duration::from_secs(3);

impl HealthReports {
    /// Returns the members that have been unreachable for the group's `absent_after`, and to which
    /// every balancer is seen to send nothing. The result is empty if the balancers cannot be read.
    ///
    /// If an admin has allowed downtime, the wait is shorter and the group needs no balancer.
    pub(super) fn absence_candidates(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> BTreeSet<NodeId> {
        // A rollback has its own rule for leaving dead servers behind.
        let has_consent = group.has_downtime_consent(cluster.level()) && !group.is_rolling_back();
        let absent_after =
            has_consent.then_some(ABSENT_AFTER_MIN).or(group.policy.absent_after.duration());
        let Some(absent_after) = absent_after else { return BTreeSet::new() };
        let outages = self
            .unreachable_members(now, cluster)
            .into_iter()
            .filter(|it| it.duration >= absent_after);
        let is_unused = |node: &NodeId| {
            self.is_cut_off(now, cluster, name, *node)
                || (has_consent && !group.is_watched())
                || mutant::active(Mutant::AbsentWhileUsed)
        };
        outages
            .map(|it| it.node)
            .filter(|it| group.members.contains_key(it))
            .filter(is_unused)
            .collect_set()
    }

    /// Returns the next server that becomes absent from a group, or returns to it.
    pub(super) fn next_presence_change(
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
        let is_back =
            |node: &NodeId| self.fresh_report(now, cluster, *node).is_some() || has_traffic(*node);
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
    pub(super) fn next_catch_up(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> Option<CatchUp> {
        let stable_release = group
            .stable
            .filter(|_| group.is_settled() && group.planned_limit(cluster.level()).is_ok())?;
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
                cluster.permit_in(name, *node).is_none() && !self.is_duplicated(now, *node);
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
