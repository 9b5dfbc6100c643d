//! Rule Own work: a key that may only deploy controls only its own rollouts. It may promote one
//! only to give an approval that the rollout waits for.

use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::command::{ClusterCommand, RolloutOperation};
use baton_rollout::cluster::rollout::RolloutPhase;
use baton_rollout::cluster::signed_command::VerifiedCommand;

/// Checks the change that a command has made.
pub(super) fn check(
    before: &ClusterState,
    after: &ClusterState,
    verified: &VerifiedCommand,
) -> Result<(), String> {
    let (ClusterCommand::Steer { group, order, .. }, Some(key)) =
        (&verified.command, &verified.operator)
    else {
        return Ok(());
    };
    let [Some(old), Some(new)] =
        [before, after].map(|cluster| cluster.groups().get(group)?.rollouts.last())
    else {
        return Ok(());
    };
    let is_allowed = match order {
        // The simulated key is on one host.
        _ if old.origin.0 != verified.by => false,
        _ if matches!(old.phase, RolloutPhase::Paused { ordered: true, .. }) => false,
        RolloutOperation::Promote => {
            old.awaits_approval() && !new.promoted && new.resumed == old.resumed
        }
        RolloutOperation::Abort | RolloutOperation::Rollback => !old.is_rolling_back(),
        RolloutOperation::Pause | RolloutOperation::Resume => false,
    };
    if is_allowed || old == new || key.rights.groups.contains(group) {
        return Ok(());
    }
    Err(format!(
        "rule Own work: a key that only deploys orders {order:?} while {} is {:?}",
        old.id, old.phase
    ))
}
