//! Rule Way back: a rollback does not wait for servers that are down, but does not take down the
//! last serving server.
//!
//! Rule Correction: a deployment replaces only a rollout that is stuck because it has failed.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::id::{NodeId, ReleaseId};
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::health::AlarmKind;
use baton_rollout::cluster::observations::GuardResult;
use baton_rollout::cluster::permit::Permit;
use baton_rollout::cluster::rollout::{Rollout, RolloutPhase};
use baton_rollout::cluster::task::TaskOutcome;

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

fn active_rollback(cluster: &ClusterState) -> Option<(&Group, &Rollout)> {
    let group = cluster.groups().get(&group()).filter(|_| cluster.level() >= Level::FOURTH)?;
    let returns = |rollout: &&Rollout| {
        !rollout.restarts_all() && rollout.target().is_some_and(|it| group.completed.contains(&it))
    };
    Some((group, group.active().filter(returns)?))
}

pub(super) fn is_rolling_back(cluster: &ClusterState) -> bool {
    active_rollback(cluster).is_some()
}

/// Returns the number of permits that a rollback may have at least, whatever the policy says.
pub(super) fn limit(cluster: &ClusterState) -> u32 {
    active_rollback(cluster).map_or(0, |(_, it)| it.limits.max_unavailable.unwrap_or(1))
}

impl RollbackHistory {
    /// Records a state of the log that is current, or was current until now.
    pub(super) fn record(&mut self, now: Instant, cluster: &ClusterState) {
        let Some((group, rollout)) = active_rollback(cluster) else { return };
        self.last_rollback_at = Some(now);
        self.targets.extend(rollout.target());
        let is_allowed = rollout.limits.allow_downtime
            || group.policy.max_unavailable.allow_downtime
            || group.health.alarms.contains_key(&AlarmKind::ErrorRise)
            || rollout.findings.errors.is_some_and(|it| it.result == GuardResult::Failed);
        if is_allowed {
            self.downtime_allowed_at = Some(now);
        }
    }
}

impl InvariantChecker {
    /// Whether a holder may still act for a rollback.
    pub(super) fn rolled_back_recently(&self) -> bool {
        self.rollbacks
            .last_rollback_at
            .is_some_and(|it| self.now.since(it) <= ROLLBACK_GRACE_PERIOD)
    }

    /// Checks a permit of a rollback whose holder goes down although `out` already uses up the cap.
    /// Returns `None` for any other permit.
    pub(super) fn check_rollback_permit(
        &self,
        permit: &Permit,
        out: &BTreeSet<NodeId>,
    ) -> Option<Result<(), String>> {
        let is_recent = |time: Option<Instant>| {
            time.is_some_and(|it| self.now.since(it) <= ROLLBACK_GRACE_PERIOD)
        };
        permit.step().filter(|_| self.rolled_back_recently())?;
        let member = self.newest.groups().get(&group())?.members.get(&permit.node);
        let is_last = self.counted_since.keys().all(|node| out.contains(node))
            && member.is_some_and(|it| it.ports.side_by_side.is_none());
        Some(match is_last && !is_recent(self.rollbacks.downtime_allowed_at) {
            true => {
                Err(format!("rule Way back: permit {} takes the last serving server", permit.id))
            }
            false => Ok(()),
        })
    }

    /// Returns how long a release must be ready to be proven. A holder may still believe in a
    /// rollback that has ended.
    pub(super) fn min_healthy(&self, release: Option<ReleaseId>) -> Duration {
        let usual =
            self.newest.groups().get(&group()).map(|it| it.policy.min_healthy).unwrap_or_default();
        let is_short = is_rolling_back(&self.newest)
            || release.is_some_and(|it| self.rollbacks.targets.contains(&it));
        if is_short { usual.min(SHORT_PROOF_DURATION) } else { usual }
    }
}

/// Whether a rollback has no permit, although two servers serve and one of them could roll back.
pub(super) fn is_stuck(world: &World, _: &Group) -> bool {
    let cluster = world.checker.newest();
    let Some((group, rollout)) = active_rollback(cluster).filter(|(_, it)| it.may_start()) else {
        return false;
    };
    let serves = |machine: &&SimulatedHost| {
        machine.daemon.is_some() && machine.service.serves() && group.counts(machine.config.node)
    };
    let serving = || world.hosts.iter().filter(serves);
    let is_read =
        world.shape.balancer.as_ref().is_some_and(|it| world.hosts[it.host].daemon.is_some());
    (is_read || cluster.level() >= Level::FIFTH)
        && !cluster.permits().values().any(super::site::is_for_service)
        && serving().count() > 1
        && serving().any(|it| it.service.release() != rollout.target())
}

/// Checks a rollout that one entry has replaced with another.
pub(super) fn check_correction(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    let [old, new] =
        [before, after].map(|cluster| cluster.groups().get(&group()).and_then(Group::active));
    let Some((old, _)) = old
        .zip(new)
        .filter(|(old, new)| old.id != new.id && after.applied() == before.applied().next())
    else {
        return Ok(());
    };
    let stands_still = matches!(
        old.phase,
        RolloutPhase::Blocked { .. } | RolloutPhase::Paused { ordered: false, .. }
    );
    let has_open_task = before
        .permits()
        .values()
        .any(|permit| permit.task().is_some_and(|run| run.group == group()))
        || old.tasks.iter().any(|task| matches!(task.outcome, Some(TaskOutcome::Unknown { .. })));
    match (stands_still || old.catches_up) && !has_open_task {
        true => Ok(()),
        false => Err(format!("rule Correction: a deployment replaces {old:?}")),
    }
}
