//! Invariant: a rollback does not wait for servers that are down, but does not take down the last
//! serving server (rule Way back).
//!
//! Invariant: a deployment replaces only a rollout that is stuck because it has failed (rule
//! Correction).
//!
//! A permit is the leader's permission for one server, its holder, to go down. The cap is the
//! number of servers that may be down at once.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::id::{NodeId, ReleaseId};
use baton_base::time::Instant;
use baton_guard::alarm::AlarmKind;
use baton_guard::record::GuardResult;
use baton_rollout::group::state::Group;
use baton_rollout::permit::state::Permit;
use baton_rollout::rollout::state::{Rollout, RolloutPhase};
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::TaskOutcome;

use super::InvariantChecker;
use crate::engine::world::World;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Time for which a release that has served before must be ready to be proven.
const SHORT_PROOF_DURATION: Duration = Duration::from_secs(2);
/// Time after the end of a rollback in which a holder may still act on one of its `Begin` entries,
/// or one of its decisions may still enter the log.
const ROLLBACK_GRACE_PERIOD: Duration = Duration::from_secs(20);

/// Last times at which the group was rolling back, and at which its last server was allowed to go
/// down.
#[derive(Debug, Default)]
pub(super) struct RollbackHistory {
    last_rollback_at: Option<Instant>,
    downtime_allowed_at: Option<Instant>,
    /// Releases to which the group has rolled back.
    targets: BTreeSet<ReleaseId>,
}

/// Returns the active rollout if it goes back to a release that the group has completed before.
fn active_rollback(cluster: &ClusterState) -> Option<(&Group, &Rollout)> {
    let group = cluster.groups().get(&group())?;
    let goes_back = |rollout: &&Rollout| {
        !rollout.restarts_all() && rollout.target().is_some_and(|it| group.completed.contains(&it))
    };
    Some((group, group.active_rollout().filter(goes_back)?))
}

pub(super) fn is_rolling_back(cluster: &ClusterState) -> bool {
    active_rollback(cluster).is_some()
}

/// Returns the number of permits that a rollback may always have, whatever the policy says. Returns
/// 0 without a rollback.
pub(super) fn limit(cluster: &ClusterState) -> u32 {
    active_rollback(cluster).map_or(0, |(_, it)| it.limits.max_unavailable.unwrap_or(1))
}

impl RollbackHistory {
    /// Records a state of the log that is current, or was current until now.
    pub(super) fn record(&mut self, now: Instant, cluster: &ClusterState) {
        let Some((group, rollout)) = active_rollback(cluster) else { return };
        self.last_rollback_at = Some(now);
        self.targets.extend(rollout.target());
        let is_downtime_allowed = rollout.limits.allow_downtime
            || group.document.policy.allow_downtime
            || group.health.alarms.contains_key(&AlarmKind::ErrorRise)
            || rollout.observations.error_record.is_some_and(|it| it.result == GuardResult::Failed);
        if is_downtime_allowed {
            self.downtime_allowed_at = Some(now);
        }
    }
}

impl InvariantChecker {
    /// Whether a holder may still act for a rollback.
    pub(super) fn rolled_back_recently(&self) -> bool {
        self.rollbacks
            .last_rollback_at
            .is_some_and(|rollback_at| self.now.since(rollback_at) <= ROLLBACK_GRACE_PERIOD)
    }

    /// Checks a permit of a rollback whose holder goes down although `unavailable_nodes` already
    /// uses up the cap. Returns `None` for any other permit.
    pub(super) fn check_rollback_permit(
        &self,
        permit: &Permit,
        unavailable_nodes: &BTreeSet<NodeId>,
    ) -> Option<Result<(), String>> {
        let is_recent = |time: Option<Instant>| {
            time.is_some_and(|at| self.now.since(at) <= ROLLBACK_GRACE_PERIOD)
        };
        permit.step().filter(|_| self.rolled_back_recently())?;
        let member = self.newest_state.groups().get(&group())?.members.get(&permit.node);
        let is_last_server = self.counted_since.keys().all(|node| unavailable_nodes.contains(node))
            && member.is_some_and(|it| it.ports.side_by_side.is_none());
        Some(match is_last_server && !is_recent(self.rollbacks.downtime_allowed_at) {
            true => {
                Err(format!("rule Way back: permit {} takes the last serving server", permit.id))
            }
            false => Ok(()),
        })
    }

    /// Returns how long a release must be ready to be proven. A holder may still believe in a
    /// rollback that has ended.
    pub(super) fn min_healthy(&self, release: Option<ReleaseId>) -> Duration {
        let policy_duration = self
            .newest_state
            .groups()
            .get(&group())
            .map(|it| it.document.policy.min_healthy)
            .unwrap_or_default();
        let has_short_proof = is_rolling_back(&self.newest_state)
            || release.is_some_and(|it| self.rollbacks.targets.contains(&it));
        if has_short_proof { policy_duration.min(SHORT_PROOF_DURATION) } else { policy_duration }
    }
}

/// Whether a rollback has no permit, although two servers serve and one of them could roll back.
pub(super) fn is_stuck(world: &World, _: &Group) -> bool {
    let cluster = world.checker.newest_state();
    let Some((group, rollout)) = active_rollback(cluster).filter(|(_, it)| it.may_start()) else {
        return false;
    };
    let serves = |machine: &&SimulatedHost| {
        machine.daemon.is_some() && machine.service.serves() && group.counts(machine.config.node)
    };
    let serving = || world.hosts.iter().filter(serves);
    !cluster.permits().values().any(super::site::is_for_service)
        && serving().count() > 1
        && serving().any(|it| it.service.release() != rollout.target())
}

/// Checks a rollout that one entry has replaced with another.
pub(super) fn check_correction(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    let [rollout_before, rollout_after] = [before, after]
        .map(|cluster| cluster.groups().get(&group()).and_then(Group::active_rollout));
    let Some((rollout_before, _)) =
        rollout_before.zip(rollout_after).filter(|(rollout_before, rollout_after)| {
            rollout_before.id != rollout_after.id && after.applied() == before.applied().next()
        })
    else {
        return Ok(());
    };
    let is_stuck_by_failure = matches!(
        rollout_before.phase,
        RolloutPhase::Blocked { .. } | RolloutPhase::Paused { is_manual: false, .. }
    );
    let has_open_task = before
        .permits()
        .values()
        .any(|permit| permit.task().is_some_and(|run| run.group == group()))
        || rollout_before
            .tasks
            .iter()
            .any(|task| matches!(task.outcome, Some(TaskOutcome::Unknown { .. })));
    match (is_stuck_by_failure || rollout_before.is_catch_up) && !has_open_task {
        true => Ok(()),
        false => Err(format!("rule Correction: a deployment replaces {rollout_before:?}")),
    }
}
