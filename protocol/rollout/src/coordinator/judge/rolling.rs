//! Rolling strategy: the servers of a stage restart on the release, as many at once as the cap allows.

use std::collections::BTreeSet;

use super::{RolloutEvaluation, RolloutProgress};
use crate::fleet::command::Decision;
use baton_base::id::NodeId;
use baton_spec::task::TaskTime;

impl RolloutEvaluation<'_> {
    /// Returns the decision that is due now. The members in `behind` do not run the release yet.
    pub(super) fn rolling(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        if self.awaits_task(TaskTime::Before) {
            return self.with_block(progress, behind, self.run_task());
        }
        let total = self.group.counted().count();
        let arrived = total - behind.len();
        let quota = self.group.quota(self.rollout.stage);
        let last_stage =
            behind.is_empty() || self.rollout.stage + 1 >= self.group.policy.stages.len();
        if arrived >= quota && self.permits().next().is_none() {
            if !last_stage {
                return self.soak(progress, behind);
            }
            if total > 0 && behind.is_empty() && !self.awaits_newcomers(progress) {
                return self.finish(progress);
            }
        }
        progress.stop_soaking(); // the stage has further servers
        // A removed holder is not among the members that are to arrive.
        let on_their_way = self.permits().filter(|permit| self.group.counts(permit.node)).count();
        let wanted = quota.saturating_sub(arrived + on_their_way).min(self.followers(progress));
        let decision = self.grants(behind, self.rollout.release, wanted);
        self.with_block(progress, behind, decision)
    }

    /// Returns how many servers may start the release now, by its results on earlier ones. The first server goes alone,
    /// and none follows while another one is overdue, or lacks the static files of the release.
    pub(super) fn followers(self, progress: &RolloutProgress) -> usize {
        let is_one_overdue = progress.starts.overdue(self.now).next().is_some();
        if is_one_overdue
            || self.awaits_real_site()
            || self.missing_assets().is_some()
            || self.fleet.first_is_on_its_way(self.name, self.rollout.id)
        {
            return 0;
        }
        if self.group.awaits_first_proof() { 1 } else { usize::MAX }
    }
}
