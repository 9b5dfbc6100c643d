//! Rule Follow: followers roll out a push only once, never after a later push, and not before the
//! preceding group (such as staging) runs it. `run::source` checks that the latest push gets its
//! rollout.

use baton_base::time::Instant;
use baton_rollout::cluster::ClusterState;

use crate::host::follower::FOLLOWER;
use crate::run::mesh::group;

/// Pushes of a run.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    /// Commit of each push, and the time from which it may be deployed, oldest first. A force push
    /// repeats a commit.
    due: Vec<(String, Instant)>,
    /// Indexes of the pushes that have had a rollout, in rollout order. The log itself forgets old
    /// rollouts.
    rolled_out: Vec<usize>,
}

impl Pushes {
    /// Records the next push, which may be deployed from `due` on.
    pub(crate) fn expect(&mut self, commit: String, due: Instant) {
        self.due.push((commit, due));
    }

    pub(crate) fn has_latest_had_rollout(&self) -> bool {
        self.rolled_out.last().is_some_and(|last| last + 1 == self.due.len())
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
            let of_commit = self.due.iter().enumerate().filter(|(_, (id, _))| id == commit);
            let Some((push, _)) = of_commit.rev().find(|(_, (_, due))| *due <= now) else {
                return Err(format!(
                    "rule Follow: {commit} is rolled out before the first group runs it"
                ));
            };
            if self.rolled_out.contains(&push) {
                return Err(format!("rule Follow: {commit} is rolled out a second time"));
            }
            if self.rolled_out.last().is_some_and(|last| push < *last) {
                return Err(format!("rule Follow: {commit} is rolled out over a later push"));
            }
            self.rolled_out.push(push);
        }
        Ok(())
    }
}
