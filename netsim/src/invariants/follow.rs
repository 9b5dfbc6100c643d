//! Invariant: `baton follow` rolls out a push only once, never after a later push, and not before
//! the preceding group (such as staging) runs it (rule Follow). `run::source` checks that the
//! latest push gets its rollout.

use baton_base::time::Instant;
use baton_rollout::state::ClusterState;

use crate::host::follower::FOLLOWER;
use crate::run::mesh::group;

/// Pushes of a run.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    /// Commit of each push, and the time from which it may be deployed, oldest first. A force push
    /// repeats a commit.
    pushes: Vec<(String, Instant)>,
    /// Indexes of the pushes that have had a rollout, in rollout order. The log itself forgets old
    /// rollouts.
    rolled_out: Vec<usize>,
}

impl Pushes {
    /// Records the next push, which may be deployed from `deployable_at` on.
    pub(crate) fn record_push(&mut self, commit: String, deployable_at: Instant) {
        self.pushes.push((commit, deployable_at));
    }

    pub(crate) fn has_latest_had_rollout(&self) -> bool {
        self.rolled_out.last().is_some_and(|last| last + 1 == self.pushes.len())
    }

    /// Checks the rollouts that have begun between two states of the log.
    pub(super) fn check(
        &mut self,
        now: Instant,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let Some(group) = after.groups().get(&group()) else { return Ok(()) };
        let is_new = |id| id > before.applied();
        for rollout in group.rollouts.iter().filter(|it| is_new(it.id.0) && it.person == FOLLOWER) {
            let release = after.releases().get(&rollout.release);
            let Some(origin) = release.and_then(|it| it.header.origin.as_ref()) else { continue };
            let commit = &origin.commit;
            let pushes_of_commit =
                self.pushes.iter().enumerate().filter(|(_, (id, _))| id == commit);
            let Some((push_index, _)) =
                pushes_of_commit.rev().find(|(_, (_, deployable_at))| *deployable_at <= now)
            else {
                return Err(format!(
                    "rule Follow: {commit} is rolled out before the first group runs it"
                ));
            };
            if self.rolled_out.contains(&push_index) {
                return Err(format!("rule Follow: {commit} is rolled out a second time"));
            }
            if self.rolled_out.last().is_some_and(|last| push_index < *last) {
                return Err(format!("rule Follow: {commit} is rolled out over a later push"));
            }
            self.rolled_out.push(push_index);
        }
        Ok(())
    }
}
