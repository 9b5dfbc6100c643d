//! Rules Way back and Correction: a rollback goes past servers that are down, but leaves the last serving one alone, and a
//! deployment replaces only a rollout that stands still because it has failed.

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

use super::Judge;
use crate::engine::world::World;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Proof of a release that has served before.
const SHORT_PROOF: Duration = Duration::from_secs(2);
/// Time for which a holder may still act on a `Begin`, or the log get a decision, from before the end of a rollback.
const ACTS_WITHIN: Duration = Duration::from_secs(20);

/// Last times at which the group was going back, and at which its last server was allowed to.
#[derive(Debug, Default)]
pub(super) struct Rollbacks {
    went_back: Option<Instant>,
    allowed_downtime: Option<Instant>,
    /// Releases to which the group has gone back.
    targets: BTreeSet<ReleaseId>,
}

fn rollback(cluster: &ClusterState) -> Option<(&Group, &Rollout)> {
    let group = cluster.groups().get(&group()).filter(|_| cluster.level() >= Level::FOURTH)?;
    let returns = |it: &&Rollout| {
        !it.restarts_all() && it.target().is_some_and(|it| group.completed.contains(&it))
    };
    Some((group, group.active().filter(returns)?))
}

pub(super) fn goes_back(cluster: &ClusterState) -> bool {
    rollback(cluster).is_some()
}

/// Returns the number of permits that a rollback may have at least, whatever the policy says.
pub(super) fn limit(cluster: &ClusterState) -> u32 {
    rollback(cluster).map_or(0, |(_, it)| it.limits.max_unavailable.unwrap_or(1))
}

impl Rollbacks {
    /// Notes a state of the log that holds now, or has held until now.
    pub(super) fn note(&mut self, now: Instant, cluster: &ClusterState) {
        let Some((group, rollout)) = rollback(cluster) else { return };
        self.went_back = Some(now);
        self.targets.extend(rollout.target());
        let is_allowed = rollout.limits.allow_downtime
            || group.policy.max_unavailable.allow_downtime
            || group.health.alarms.contains_key(&AlarmKind::ErrorRise)
            || rollout.findings.errors.is_some_and(|it| it.result == GuardResult::Failed);
        if is_allowed {
            self.allowed_downtime = Some(now);
        }
    }
}

impl Judge {
    /// Whether a holder may still act for a rollback.
    pub(super) fn has_gone_back(&self) -> bool {
        self.rollbacks.went_back.is_some_and(|it| self.now.since(it) <= ACTS_WITHIN)
    }

    /// Judges a permit of a rollback whose holder goes while the cap is used up by `out`; `None` for any other permit.
    pub(super) fn check_way_back(
        &self,
        permit: &Permit,
        out: &BTreeSet<NodeId>,
    ) -> Option<Result<(), String>> {
        let is_recent =
            |time: Option<Instant>| time.is_some_and(|it| self.now.since(it) <= ACTS_WITHIN);
        permit.step().filter(|_| self.has_gone_back())?;
        let member = self.newest.groups().get(&group())?.members.get(&permit.node);
        let is_last = self.counted_since.keys().all(|node| out.contains(node))
            && member.is_some_and(|it| it.ports.side_by_side.is_none());
        Some(match is_last && !is_recent(self.rollbacks.allowed_downtime) {
            true => {
                Err(format!("rule Way back: permit {} takes the last serving server", permit.id))
            }
            false => Ok(()),
        })
    }

    /// Returns how long a release must be ready to be proven. A holder may still believe in a rollback that has ended.
    pub(super) fn min_healthy(&self, release: Option<ReleaseId>) -> Duration {
        let usual =
            self.newest.groups().get(&group()).map(|it| it.policy.min_healthy).unwrap_or_default();
        let is_short = goes_back(&self.newest)
            || release.is_some_and(|it| self.rollbacks.targets.contains(&it));
        if is_short { usual.min(SHORT_PROOF) } else { usual }
    }
}

/// Whether a rollback has no permit, although two servers serve and one of them could go back.
pub(super) fn is_stuck(world: &World, _: &Group) -> bool {
    let cluster = world.judge.newest();
    let Some((group, rollout)) = rollback(cluster).filter(|(_, it)| it.may_start()) else {
        return false;
    };
    let serves = |it: &&SimulatedHost| {
        it.daemon.is_some() && it.service.serves() && group.counts(it.config.node)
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
    let has_open_task =
        before.permits().values().any(|it| it.task().is_some_and(|run| run.group == group()))
            || old.tasks.iter().any(|it| matches!(it.outcome, Some(TaskOutcome::Unknown { .. })));
    match (stands_still || old.catches_up) && !has_open_task {
        true => Ok(()),
        false => Err(format!("rule Correction: a deployment replaces {old:?}")),
    }
}
