//! Canary strategy: like rolling, but in each stage the updated servers get only that stage's share
//! of the traffic.
//!
//! Every server computes its own weight from the log (`rollout::canary`). The leader checks that
//! the balancers apply it.

use std::collections::BTreeSet;

use super::{RolloutEvaluation, RolloutProgress};
use crate::log::command::Decision;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_problem::fix::Explanation;

impl RolloutEvaluation<'_> {
    /// Returns the decision that is due now. The members in `behind` do not run the release yet.
    pub(super) fn canary(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        if self.traffic_share_blocker(behind).is_none() {
            return self.rolling(progress, behind);
        }
        // Time with a wrong traffic share proves nothing about this stage. A failed gate counts at
        // any share.
        progress.stop_soaking();
        match self.failed_gate() {
            Some(verdict) => Some(self.decision_with(verdict)),
            None => self.decide_or_block(progress, behind, self.empty_decision()),
        }
    }

    /// Returns why the release cannot get its share of the traffic, or does not get it yet.
    pub(super) fn traffic_share_blocker(self, behind: &BTreeSet<NodeId>) -> Option<Explanation> {
        let Self { cluster, name, group, rollout, .. } = self;
        let stage = group.active_canary_stage().filter(|_| !behind.is_empty())?;
        let blocker = self.status().traffic_share_blocker();
        let blocker = blocker.or_else(|| self.status().traffic().read_problem());
        if blocker.is_some() {
            return blocker.filter(|_| !mutant::active(Mutant::ShareUnchecked));
        }
        let is_soaking = cluster.is_stage_complete(group) && !rollout.promoted;
        if !is_soaking || mutant::active(Mutant::ShareUnseen) {
            return None;
        }
        // A server in maintenance says nothing about the release.
        let is_canary =
            |node: &NodeId| !behind.contains(node) && cluster.permit_in(name, *node).is_none();
        let mut canaries = group.counted_members().filter(is_canary);
        canaries.find_map(|node| self.status().traffic().weight_mismatch(node, stage.weight))
    }
}
