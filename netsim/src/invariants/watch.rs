//! Invariant: the rollout of a new release is not marked as done until its watch period is over
//! (rule Watch). The watch period (`policy.watch`) is the time for which baton keeps observing the
//! release after the last server has moved to it.

use baton_base::time::Instant;
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::state::ClusterState;

use crate::run::mesh::group;

/// Start of the watch period: the last time at which the log showed a server that did not run the
/// rollout's release yet.
#[derive(Debug, Default)]
pub(super) struct WatchPeriodStart(Option<Instant>);

impl WatchPeriodStart {
    /// Checks the change of the cluster state from `before` to `after`, which happens at `now`.
    pub(super) fn check_transition(
        &mut self,
        now: Instant,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let Some((group_before, group_after)) =
            before.groups().get(&group()).zip(after.groups().get(&group()))
        else {
            return Ok(());
        };
        let Some(rollout) = group_before.active_rollout() else { return Ok(()) };
        if before.pending_members(group_before, rollout.release).next().is_some() {
            self.0 = Some(now);
        }
        let is_done = group_after.rollouts.iter().any(|rollout_after| {
            rollout_after.id == rollout.id && rollout_after.phase == RolloutPhase::Done
        });
        // A group's first release, and a release that it has completed before, need no watch
        // period.
        let is_new_release =
            rollout.previous.is_some() && !group_before.completed.contains(&rollout.release);
        let watched_for = self.0.map(|start| now.since(start)).unwrap_or_default();
        // An admin's promotion skips the watch period. Allow 10 % less time, because the leader's
        // clock may be a little fast.
        if is_done
            && is_new_release
            && !rollout.promoted
            && watched_for < group_before.document.policy.watch * 9 / 10
        {
            return Err(format!(
                "rule Watch: rollout {} is done after {watched_for:?}",
                rollout.id
            ));
        }
        Ok(())
    }
}
