//! Comparing a release with its predecessor during a rollout.
//!
//! One server returns to the previous release while the rollout continues. It is called the
//! control, as in an experiment.

use super::state::{Rollout, RolloutPhase};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::permit::state::Permit;
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId};
use baton_guard::requests::hold::CONTROLS_MAX;

impl Rollout {
    /// Whether a permit leads to the previous release, although the rollout goes forward.
    pub fn is_control(&self, permit: &Permit) -> bool {
        self.comparison_count > 0
            && !self.is_rolling_back()
            && permit
                .step()
                .is_some_and(|step| step.rollout == self.id && step.release != self.release)
    }
}

impl ClusterState {
    /// Retargets the open permit (the right to take a server out of service) of `node` to the
    /// previous release. If `node` has none, the same decision of the leader grants one.
    pub(crate) fn begin_control(
        &mut self,
        name: &GroupName,
        node: NodeId,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let rollout = self.active_rollout_mut(name)?;
        let is_possible = rollout.may_start()
            && !rollout.is_rolling_back()
            && !rollout.is_restart
            && rollout.switch.is_none()
            && rollout.comparison_count < CONTROLS_MAX;
        let previous_release = rollout.previous.filter(|_| is_possible).ok_or_else(|| {
            CommandRejection::InvalidState("no server can go back for a comparison".to_owned())
        })?;
        (rollout.comparison_count, rollout.phase) =
            (rollout.comparison_count + 1, RolloutPhase::Forward);
        let rollout_id = rollout.id;
        let events = self
            .permits
            .values_mut()
            .filter(|permit| permit.node == node && permit.belongs_to(rollout_id))
            .filter_map(|permit| {
                let step = permit.step_mut()?;
                (step.release, step.failure) = (previous_release, None);
                Some(ClusterEvent::PermitChanged(permit.id, node))
            });
        Ok(events.collect())
    }
}
