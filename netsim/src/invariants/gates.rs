//! Rule Gates: a rollout advances to the next stage only if the release passes a measurement that
//! began after the soak, or if an admin says so.

use baton_base::time::Instant;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::gate::GatedStage;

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
    passed: Option<Instant>,
}

impl InvariantChecker {
    /// Records that the release passes, by a measurement that began at `begun`.
    pub(crate) fn record_gate_passed(&mut self, stage: GatedStage, begun: Instant) {
        if self.gates.stage.is_some_and(|(current, _)| current == stage) {
            self.gates.passed = self.gates.passed.max(Some(begun));
        }
    }
}

impl GateHistory {
    /// Follows the log from one entry to the next, and checks a change of the stage.
    pub(super) fn follow(
        &mut self,
        now: Instant,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let result = self.check(before, after);
        let stage = after.groups().get(&group()).and_then(|group| after.gated_stage(group));
        if self.stage.map(|(known, _)| known) != stage {
            (self.stage, self.passed) = (stage.map(|stage| (stage, now)), None);
        }
        result
    }

    fn check(&self, before: &ClusterState, after: &ClusterState) -> Result<(), String> {
        let active = |cluster: &ClusterState| {
            let group = cluster.groups().get(&group())?;
            let rollout = group.active()?;
            let needs_none =
                rollout.promoted || rollout.approved || group.completed.contains(&rollout.release);
            Some((
                rollout.id,
                rollout.stage + usize::from(rollout.has_switched()),
                needs_none,
                group.policy.clone(),
            ))
        };
        let one = after.applied() == before.applied().next();
        let (Some(old), Some(new), true) = (active(before), active(after), one) else {
            return Ok(());
        };
        let (id, stage, needs_none, policy) = old;
        let advances = new.0 == id && new.1 > stage;
        if !advances || needs_none || policy.gates.is_empty() {
            return Ok(());
        }
        let soaked = self.stage.map(|(_, since)| since.after(policy.soak * SOAK_PERMILLE / 1000));
        if self.passed.is_some() && self.passed >= soaked {
            return Ok(());
        }
        Err(format!(
            "rule Gates: {id} leaves stage {stage} at entry {}, and no gate has passed: soaked {soaked:?}, passed {:?}",
            after.applied(),
            self.passed
        ))
    }
}
