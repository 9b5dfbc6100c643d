//! The rules of a rollback to a release that has served before (rule Way back of `docs/safety.md`).
//!
//! Users may be suffering while it runs, so servers that are already down do not hold it up. Each
//! server that restarts holds a permit, and the group's cap limits the number of open permits.

use core::time::Duration;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::state::{RollbackLimits, Rollout, RolloutPhase};
use crate::group::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::permit::state::has_room;
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId, ReleaseId, RolloutId};
use baton_base::mutant::{self, Mutant};
use baton_document::policy::cap::CapError;
use baton_guard::alarm::AlarmKind;
use baton_guard::record::GuardResult;

/// Upper bound on `min_healthy` during a rollback. It is long enough to catch a process that dies
/// just after its start.
pub const ROLLBACK_MIN_HEALTHY: Duration = Duration::from_secs(2);

/// Command that sets the limits of a running rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackLimitsCommand {
    pub group: GroupName,
    /// Rollout that the command is for, so that a late command does not affect the next one.
    pub rollout: RolloutId,
    /// Limits to add to the earlier ones.
    pub limits: RollbackLimits,
    pub person: String,
}

/// Decides whether the next server of a group may roll back.
#[derive(Clone, Copy, Debug)]
pub struct RollbackRule<'a> {
    group: &'a Group,
    limits: RollbackLimits,
    /// The group's cap, or 0 if that lets no server go out of service.
    usual_limit: u32,
    /// Number of permits that may be open at once.
    pub limit: u32,
}

impl RollbackRule<'_> {
    /// Returns whether `node` may restart in addition to the holders in `disrupted`.
    /// `out_of_service` holds these and all unavailable members.
    pub fn admits(
        self,
        disrupted: &BTreeSet<NodeId>,
        out_of_service: &BTreeSet<NodeId>,
        node: NodeId,
    ) -> bool {
        if has_room(self.limit.min(self.usual_limit), out_of_service, node) {
            return true;
        }
        // Servers that are down without a permit do not use up the limit. Instead, the limit
        // shrinks in proportion to them.
        let member_count = self.group.counted_members().count().max(1);
        let living_count =
            member_count.saturating_sub(out_of_service.len().saturating_sub(disrupted.len()));
        let scaled_limit =
            u32::try_from(self.limit as usize * living_count / member_count).unwrap_or(0).max(1);
        has_room(self.limits.max_unavailable.unwrap_or(scaled_limit), disrupted, node)
            && !self.is_indispensable(out_of_service, node)
            && !mutant::active(Mutant::RollbackWaitsForDead)
    }

    /// Returns whether `node` must keep running: no other server is proven to serve, and users are
    /// better off with it than without it.
    pub fn is_indispensable(self, out_of_service: &BTreeSet<NodeId>, node: NodeId) -> bool {
        let group = self.group;
        let is_release_failing = group.health.alarms.contains_key(&AlarmKind::ErrorRise)
            || group
                .active_rollout()
                .filter(|it| !it.skips_error_guard) // a person has overruled the guard
                .and_then(|it| it.observations.error_record)
                .is_some_and(|it| it.result == GuardResult::Failed);
        let can_run_side_by_side =
            group.members.get(&node).is_some_and(|it| it.ports.side_by_side.is_some());
        let is_downtime_allowed =
            self.limits.allow_downtime || group.document.policy.allow_downtime;
        !(is_release_failing
            || can_run_side_by_side
            || is_downtime_allowed
            || mutant::active(Mutant::LastServerTaken))
            && group.counted_members().all(|other| other == node || out_of_service.contains(&other))
    }
}

impl Group {
    /// Returns whether the active rollout leads to a release that the group has completed before,
    /// and is not a restart.
    pub fn is_rolling_back(&self) -> bool {
        self.active_rollout().is_some_and(|rollout| {
            rollout.is_rolling_back()
                || (!rollout.is_restart && self.completed.contains(&rollout.release))
        })
    }

    /// Returns whether an earlier rollout has already completed the release of `rollout`.
    pub fn is_rollback(&self, rollout: &Rollout) -> bool {
        self.rollouts.iter().any(|earlier| {
            earlier.id < rollout.id
                && earlier.release == rollout.release
                && earlier.phase == RolloutPhase::Done
        })
    }

    /// Returns the release that `rollout` was ordered to take away, if it leads to one that the
    /// group had before. That may be the release of an aborted rollout.
    pub fn rolls_back_from(&self, rollout: &Rollout) -> Option<ReleaseId> {
        let earlier = || self.rollouts.iter().rev().filter(|it| it.id < rollout.id);
        let mut aborted = earlier().take_while(|it| it.phase == RolloutPhase::Aborted);
        let was_completed = earlier().any(|it| it.shows_completed(rollout.release));
        let left = rollout
            .previous
            .or_else(|| Some(aborted.find(|it| it.release != rollout.release)?.release));
        left.filter(|_| was_completed && !rollout.is_restart && !rollout.is_catch_up)
    }

    /// Returns the release that was in service before the stable one first was. The group has rolled
    /// back from all later ones.
    pub fn release_before_stable(&self) -> Option<ReleaseId> {
        let mut completed = self.rollouts.iter().filter(|it| it.phase == RolloutPhase::Done);
        let previous = completed.find(|it| Some(it.release) == self.stable)?.previous?;
        self.rollback_candidates().find(|release| *release == previous)
    }
}

impl ClusterState {
    /// Returns the rule for the group's permits, if it is rolling back.
    pub fn rollback_rule<'a>(&self, group: &'a Group) -> Option<RollbackRule<'a>> {
        let limits = group.active_rollout().filter(|_| group.is_rolling_back())?.limits;
        // The cap may have become impossible, as a percentage of fewer servers. That must not keep
        // the group on a bad release.
        Some(RollbackRule {
            group,
            limits,
            usual_limit: group.limit().unwrap_or(0),
            limit: limits.max_unavailable.unwrap_or(group.limit().unwrap_or(1)),
        })
    }

    /// Returns how long a service of the group must be ready now before it counts as available.
    pub fn min_healthy(&self, group: &Group) -> Duration {
        let configured_time = group.document.policy.min_healthy;
        // The first server of a judged rollback needs the time in which the error guard sees it.
        let is_on_trial = self.is_judged_rollback(group)
            && group.active_rollout().is_some_and(|rollout| {
                group.members.values().all(|member| member.running != Some(rollout.release))
            });
        if group.is_rolling_back() && !is_on_trial {
            configured_time.min(ROLLBACK_MIN_HEALTHY)
        } else {
            configured_time
        }
    }

    pub(crate) fn set_rollback_limits(
        &mut self,
        command: &RollbackLimitsCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let RollbackLimitsCommand { group: name, rollout: id, limits, .. } = command;
        if limits.max_unavailable == Some(0) {
            return Err(CapError::Zero.into());
        }
        let group = self.group_mut(name)?;
        let is_rolling_back = group.is_rolling_back();
        let rollout = group.active_rollout_mut().filter(|it| it.id == *id && is_rolling_back);
        let rollout = rollout
            .ok_or_else(|| CommandRejection::InvalidState(format!("{name} is not going back")))?;
        rollout.limits.max_unavailable = limits.max_unavailable.or(rollout.limits.max_unavailable);
        rollout.limits.allow_downtime |= limits.allow_downtime;
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::RolloutChanged(*id)])
    }
}
