//! Rolling strategy: the servers of a stage restart on the release, each under a permit from the
//! leader. The group's cap limits how many do so at once.

use std::collections::BTreeSet;

use super::{RolloutEvaluation, RolloutProgress};
use crate::log::command::Decision;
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
            return self.decide_or_block(progress, behind, self.run_task());
        }
        let server_count = self.group.counted_members().count();
        let updated_count = server_count - behind.len();
        let quota = self.group.stage_quota(self.rollout.stage);
        let is_last_stage =
            behind.is_empty() || self.rollout.stage + 1 >= self.group.active_policy().stages.len();
        if updated_count >= quota && self.permits().next().is_none() {
            if !is_last_stage {
                return self.soak(progress, behind);
            }
            if server_count > 0 && behind.is_empty() && !self.awaits_new_members(progress) {
                return self.finish(progress);
            }
        }
        progress.stop_soaking(); // the stage has further servers
        // A server that was removed during its update is not among the members that must be
        // updated.
        let in_progress = self.permits().filter(|permit| self.group.counts(permit.node)).count();
        let count_max =
            quota.saturating_sub(updated_count + in_progress).min(self.starts_allowed(progress));
        let decision = self.grant_permits(behind, self.rollout.release, count_max);
        self.decide_or_block(progress, behind, decision)
    }

    /// Returns how many servers may start the release now, given its results on earlier servers.
    ///
    /// The first server goes alone. No server follows while another one is overdue or is not
    /// prepared for the release.
    pub(super) fn starts_allowed(self, progress: &RolloutProgress) -> usize {
        let is_one_overdue = progress.start_times.overdue(self.now).next().is_some();
        if is_one_overdue
            || self.awaits_real_site()
            || self.missing_preparation().is_some()
            || self.cluster.is_first_server_in_progress(self.name, self.rollout.id)
        {
            return 0;
        }
        if self.group.awaits_first_proof() { 1 } else { usize::MAX }
    }
}
