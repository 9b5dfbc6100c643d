//! Canary strategy: rolling, but in each stage the updated servers get only the stage's share of the users.
//!
//! Every server computes its own weight from the log (`fleet::canary`). The leader checks that the balancers follow.

use std::collections::BTreeSet;

use super::{RolloutEvaluation, RolloutProgress};
use crate::fleet::command::Decision;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};

impl RolloutEvaluation<'_> {
    /// Returns the decision that is due now. The members in `behind` do not run the release yet.
    pub(super) fn canary(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        if self.wrong_share(behind).is_none() {
            return self.rolling(progress, behind);
        }
        // Time at another share proves nothing about this stage. A failed gate counts at any share.
        progress.stop_soaking();
        match self.failed_gate() {
            Some(verdict) => Some(self.verdict(verdict)),
            None => self.with_block(progress, behind, self.decision()),
        }
    }

    /// Returns why the release would not get its share of the users, or does not get it yet.
    pub(super) fn wrong_share(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let Self { now, fleet, evidence, name, group, rollout } = self;
        let stage = group.stage_on_trial().filter(|_| !behind.is_empty())?;
        let obstacle = evidence.share_obstacle(now, fleet, name, group);
        let obstacle = obstacle.or_else(|| evidence.blindness(now, fleet, name, group));
        if obstacle.is_some() {
            return obstacle.filter(|_| !mutant::active(Mutant::ShareUnchecked));
        }
        let soaks = fleet.is_stage_complete(group) && !rollout.promoted;
        if !soaks || mutant::active(Mutant::ShareUnseen) {
            return None;
        }
        // A server in maintenance says nothing about the release.
        let is_canary =
            |node: &NodeId| !behind.contains(node) && fleet.permit_in(name, *node).is_none();
        let mut canaries = group.counted().filter(is_canary);
        canaries.find_map(|node| evidence.other_weight(now, fleet, name, node, stage.weight))
    }
}
