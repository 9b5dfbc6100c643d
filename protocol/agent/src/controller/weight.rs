//! Weight of the service in its balancers: full, unless the service is a canary.

use super::output::ServiceAction;
use super::spare::SpareState;
use super::{ControllerContext, ServiceController};
use baton_base::mutant::{self, Mutant};
use baton_rollout::rollout::canary::CanaryStage;
use baton_traffic::balancer::weight::Weight;

impl ServiceController {
    /// Continues with the weight from the previous run of the daemon. The log on this node's disk
    /// may be older than the rollout.
    pub(super) fn restore_weight(&mut self) {
        if !mutant::active(Mutant::WeightForgotten) {
            self.set_weight(self.journal.weight);
        }
    }

    /// Passes on the weight that follows from the log, once the log has confirmed this run of the
    /// daemon.
    pub(super) fn update_weights(&mut self, context: ControllerContext<'_>) {
        if context.incarnation.is_some() {
            self.set_weight(self.assigned_weight());
            if let Some(spare_weight) =
                self.spare_weight_beside_canary().filter(|it| *it != self.spare.weight)
            {
                self.spare.weight = spare_weight;
                self.outputs.push_back(self.spare.action(ServiceAction::SetWeight(spare_weight)));
            }
        }
    }

    /// While a canary runs in the active slot, returns the weight with which the spare serves this
    /// server's remaining users.
    pub(super) fn spare_weight_beside_canary(&self) -> Option<Weight> {
        let spare_runs_stable_release = |stage: &CanaryStage| {
            self.spare.process.release() == Some(stage.stable) && !self.spare.process.is_failing()
        };
        let spare_weight = self.assignment.canary.filter(spare_runs_stable_release)?.stable_weight;
        spare_weight.filter(|_| {
            self.spare_state == SpareState::InUse && self.assigned_weight() < Weight::FULL
        })
    }

    /// Returns the weight of the release that runs, or is about to.
    pub(super) fn assigned_weight(&self) -> Weight {
        let stage = self.assignment.canary.filter(|_| !mutant::active(Mutant::WeightIgnored));
        let release = self.active.process.release().or(self.journal.installed);
        stage.zip(release).map_or(Weight::FULL, |(stage, release)| stage.weight_of(release))
    }

    fn set_weight(&mut self, weight: Weight) {
        if core::mem::replace(&mut self.active.weight, weight) != weight {
            self.act_on_active(ServiceAction::SetWeight(weight));
        }
    }
}
