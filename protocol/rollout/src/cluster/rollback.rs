//! Way back to a release that has served before (rule Way back of `docs/safety.md`). Users may suffer meanwhile, so servers
//! that are down already do not hold it up.

use core::time::Duration;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::cap::has_room;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::group::Group;
use crate::cluster::health::AlarmKind;
use crate::cluster::observations::GuardResult;
use crate::cluster::policy::CapError;
use crate::cluster::rollout::{Rollout, RolloutPhase};
use baton_base::id::{GroupName, NodeId, RolloutId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};

/// Longest `min_healthy` for a release that has served before: enough for a process that dies just after its start.
pub const ROLLBACK_MIN_HEALTHY: Duration = Duration::from_secs(2);

/// Limits that a person has set for one rollback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackLimits {
    /// Number of permits that may be open at once, instead of the group's cap.
    pub max_unavailable: Option<u32>,
    /// Whether the last serving server may go back.
    pub allow_downtime: bool,
}

/// Order that sets the limits of a rollback under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackLimitsCommand {
    /// Group that goes back.
    pub group: GroupName,
    /// Rollout that the order is for. A late order does not affect the next one.
    pub rollout: RolloutId,
    /// Limits to add to the earlier ones.
    pub limits: RollbackLimits,
    /// Person who gave the order.
    pub person: String,
}

/// Rule by which the next server of a group may go back.
#[derive(Clone, Copy, Debug)]
pub struct RollbackRule<'a> {
    group: &'a Group,
    limits: RollbackLimits,
    /// Cap of the group, or 0 if that lets nobody go.
    usual_limit: u32,
    /// Number of permits that may be open at once.
    pub limit: u32,
}

impl RollbackRule<'_> {
    /// Returns whether `node` may restart beside the holders in `disrupted`. `out` has these and all unavailable members.
    pub fn admits(
        self,
        disrupted: &BTreeSet<NodeId>,
        out: &BTreeSet<NodeId>,
        node: NodeId,
    ) -> bool {
        if has_room(self.limit.min(self.usual_limit), out, node) {
            return true;
        }
        let members = self.group.counted().count().max(1);
        let living = members.saturating_sub(out.len().saturating_sub(disrupted.len()));
        let scaled = u32::try_from(self.limit as usize * living / members).unwrap_or(0).max(1);
        has_room(self.limits.max_unavailable.unwrap_or(scaled), disrupted, node)
            && !self.is_indispensable(out, node)
            && !mutant::active(Mutant::RollbackWaitsForDead)
    }

    /// Returns whether no other server is proven to serve, and the users are better off with this one than without.
    pub fn is_indispensable(self, out: &BTreeSet<NodeId>, node: NodeId) -> bool {
        let group = self.group;
        let is_release_failing = group.health.alarms.contains_key(&AlarmKind::ErrorRise)
            || group
                .active()
                .filter(|it| !it.skips_guard) // a person has overruled the guard
                .and_then(|it| it.findings.errors)
                .is_some_and(|it| it.result == GuardResult::Failed);
        let is_seamless =
            group.members.get(&node).is_some_and(|it| it.ports.side_by_side.is_some());
        let is_allowed = self.limits.allow_downtime || group.policy.max_unavailable.allow_downtime;
        !(is_release_failing
            || is_seamless
            || is_allowed
            || mutant::active(Mutant::LastServerTaken))
            && group.counted().all(|other| other == node || out.contains(&other))
    }
}

impl Group {
    /// Returns whether the rollout under way leads to a release that the group has completed before, and is no restart.
    pub fn is_rolling_back(&self) -> bool {
        self.active().is_some_and(|rollout| {
            rollout.is_rolling_back()
                || (!rollout.restart && self.completed.contains(&rollout.release))
        })
    }

    /// Returns whether an earlier rollout has completed the release of this one.
    pub fn is_rollback(&self, rollout: &Rollout) -> bool {
        self.rollouts.iter().any(|earlier| {
            earlier.id < rollout.id
                && earlier.release == rollout.release
                && earlier.phase == RolloutPhase::Done
        })
    }
}

impl ClusterState {
    /// Returns whether the rules of this file hold for a group now.
    pub fn uses_rollback_rule(&self, group: &Group) -> bool {
        self.level >= Level::FOURTH && group.is_rolling_back()
    }

    /// Returns the rule for the permits of a group that goes back.
    pub fn rollback_rule<'a>(&self, group: &'a Group) -> Option<RollbackRule<'a>> {
        let limits = group.active().filter(|_| self.uses_rollback_rule(group))?.limits;
        // A cap that has become impossible since, as a percentage of fewer servers, must not keep the group on a bad release.
        Some(RollbackRule {
            group,
            limits,
            usual_limit: group.limit(self.level).unwrap_or(0),
            limit: limits.max_unavailable.unwrap_or(group.limit(self.level).unwrap_or(1)),
        })
    }

    /// Returns how long a service of the group must be ready now before it counts as available.
    pub fn min_healthy(&self, group: &Group) -> Duration {
        let usual = group.policy.min_healthy;
        if self.uses_rollback_rule(group) { usual.min(ROLLBACK_MIN_HEALTHY) } else { usual }
    }

    pub(super) fn set_rollback_limits(
        &mut self,
        command: &RollbackLimitsCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let RollbackLimitsCommand { group: name, rollout: id, limits, .. } = command;
        if limits.max_unavailable == Some(0) {
            return Err(CapError::Zero.into());
        }
        let group = self.group_mut(name)?;
        let goes_back = group.is_rolling_back();
        let rollout = group.active_mut().filter(|it| it.id == *id && goes_back);
        let rollout = rollout
            .ok_or_else(|| CommandRejection::InvalidState(format!("{name} is not going back")))?;
        rollout.limits.max_unavailable = limits.max_unavailable.or(rollout.limits.max_unavailable);
        rollout.limits.allow_downtime |= limits.allow_downtime;
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::RolloutChanged(*id)])
    }
}
