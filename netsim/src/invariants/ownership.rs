//! Invariant: a key that may only deploy controls only its own rollouts (rule Own work). It may
//! promote one only to give an approval that the rollout waits for.

use baton_rollout::log::command::{ClusterCommand, RolloutOperation};
use baton_rollout::log::signed_command::VerifiedCommand;
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::state::ClusterState;

/// Checks the change that a command has made.
pub(super) fn check(
    before: &ClusterState,
    after: &ClusterState,
    verified: &VerifiedCommand,
) -> Result<(), String> {
    let (ClusterCommand::Steer { group, operation, .. }, Some(key)) =
        (&verified.command, &verified.operator)
    else {
        return Ok(());
    };
    let [Some(rollout_before), Some(rollout_after)] =
        [before, after].map(|cluster| cluster.groups().get(group)?.rollouts.last())
    else {
        return Ok(());
    };
    let is_allowed = match operation {
        // Another node started the rollout. The simulated key is on one host only, so the node
        // identifies the key.
        _ if rollout_before.origin.0 != verified.by => false,
        // An admin has paused the rollout.
        _ if matches!(rollout_before.phase, RolloutPhase::Paused { is_manual: true, .. }) => false,
        RolloutOperation::Promote => {
            rollout_before.awaits_approval()
                && !rollout_after.promoted
                && rollout_after.resume_count == rollout_before.resume_count
        }
        RolloutOperation::Abort | RolloutOperation::Rollback => !rollout_before.is_rolling_back(),
        RolloutOperation::Pause | RolloutOperation::Resume => false,
    };
    if is_allowed || rollout_before == rollout_after || key.rights.groups.contains(group) {
        return Ok(());
    }
    Err(format!(
        "rule Own work: a key that only deploys orders {operation:?} while {} is {:?}",
        rollout_before.id, rollout_before.phase
    ))
}
