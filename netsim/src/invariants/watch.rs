//! Rule Watch: a new release is not done before it has been watched for as long as its group asks.

use baton_base::time::Instant;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::rollout::RolloutPhase;

use crate::run::mesh::group;

/// Last time at which the log had a server that was not on the release of the rollout yet.
#[derive(Debug, Default)]
pub(super) struct WatchStart(Option<Instant>);

impl WatchStart {
    /// Checks a change of the log that has happened `now`.
    pub(super) fn follow(
        &mut self,
        now: Instant,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let Some((old, new)) = before.groups().get(&group()).zip(after.groups().get(&group()))
        else {
            return Ok(());
        };
        let Some(rollout) = old.active() else { return Ok(()) };
        if before.pending_members(old, rollout.release).next().is_some() {
            self.0 = Some(now);
        }
        let is_done = new
            .rollouts
            .iter()
            .any(|later| later.id == rollout.id && later.phase == RolloutPhase::Done);
        let is_new = rollout.previous.is_some() && !old.completed.contains(&rollout.release);
        let watched = self.0.map(|it| now.since(it)).unwrap_or_default();
        // The leader's clock may be a little fast.
        if is_done && is_new && !rollout.promoted && watched < old.policy.watch * 9 / 10 {
            return Err(format!("rule Watch: rollout {} is done after {watched:?}", rollout.id));
        }
        Ok(())
    }
}
