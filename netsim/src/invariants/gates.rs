//! Invariant: a rollout with gates (checks of metrics) advances to the next stage only if the
//! release passes a measurement that began after the stage's soak time, or if an admin says so
//! (rule Gates).

use baton_base::time::Instant;
use baton_rollout::gate::state::GatedStage;
use baton_rollout::state::ClusterState;

use super::InvariantChecker;
use crate::run::mesh::group;

/// Part of the soak that must have passed in virtual time. It is below 1,000 because the clocks of
/// hosts drift.
const SOAK_PERMILLE: u32 = 999;

/// Current stage in the newest log, and its last passed measurement.
#[derive(Debug, Default)]
pub(super) struct GateHistory {
    /// Stage whose gates are measured, and the time since which all its servers run the release.
    stage: Option<(GatedStage, Instant)>,
    /// Start of the last measurement that the release has passed in this stage.
    last_pass_started_at: Option<Instant>,
}

impl InvariantChecker {
    /// Records that the release passes, by a measurement that began at `started_at`.
    pub(crate) fn record_gate_passed(&mut self, stage: GatedStage, started_at: Instant) {
        if self.gates.stage.is_some_and(|(current, _)| current == stage) {
            self.gates.last_pass_started_at = self.gates.last_pass_started_at.max(Some(started_at));
        }
    }
}

impl GateHistory {
    /// Follows the log from one entry to the next, and checks a change of the stage.
    pub(super) fn check_transition(
        &mut self,
        now: Instant,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let result = self.check_stage_advance(before, after);
        let stage = after.groups().get(&group()).and_then(|group| after.gated_stage(group));
        if self.stage.map(|(tracked_stage, _)| tracked_stage) != stage {
            (self.stage, self.last_pass_started_at) = (stage.map(|stage| (stage, now)), None);
        }
        result
    }

    fn check_stage_advance(
        &self,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        // Returns the active rollout's id, its stage, whether it may skip the gates, and the
        // policy. A blue-green switch counts as a stage.
        let rollout_progress = |cluster: &ClusterState| {
            let group = cluster.groups().get(&group())?;
            let rollout = group.active_rollout()?;
            let skips_gates =
                rollout.promoted || rollout.approved || group.completed.contains(&rollout.release);
            Some((
                rollout.id,
                rollout.stage + usize::from(rollout.has_switched()),
                skips_gates,
                group.document.policy.clone(),
            ))
        };
        let is_single_entry = after.applied() == before.applied().next();
        let (Some(progress_before), Some(progress_after), true) =
            (rollout_progress(before), rollout_progress(after), is_single_entry)
        else {
            return Ok(());
        };
        let (id, stage, skips_gates, policy) = progress_before;
        let advances = progress_after.0 == id && progress_after.1 > stage;
        if !advances || skips_gates || policy.gates.is_empty() {
            return Ok(());
        }
        let soak_ends_at =
            self.stage.map(|(_, since)| since.after(policy.soak * SOAK_PERMILLE / 1000));
        if self.last_pass_started_at.is_some() && self.last_pass_started_at >= soak_ends_at {
            return Ok(());
        }
        Err(format!(
            "rule Gates: {id} leaves stage {stage} at entry {}, and no gate has passed: soaked {soak_ends_at:?}, passed {:?}",
            after.applied(),
            self.last_pass_started_at
        ))
    }
}
