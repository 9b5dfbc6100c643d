//! Invariant: repeating an operator command neither reverses nor duplicates the active rollout
//! (rule Repetition).

use baton_rollout::log::command::{ClusterCommand, RolloutOperation};
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::state::ClusterState;

use crate::run::mesh::group;

/// Checks how one command has changed the active rollout.
pub(super) fn check(
    before: &ClusterState,
    after: &ClusterState,
    command: &ClusterCommand,
) -> Result<(), String> {
    let [Some(group_before), Some(group_after)] =
        [before, after].map(|cluster| cluster.groups().get(&group()))
    else {
        return Ok(());
    };
    let Some((rollout_before, rollout_after)) =
        group_before.active_rollout().zip(group_after.active_rollout())
    else {
        return Ok(());
    };
    let is_rollback = group_before.stable != Some(rollout_before.release)
        && group_before.completed.contains(&rollout_before.release);
    let is_paused_by_admin =
        matches!(rollout_before.phase, RolloutPhase::Paused { is_manual: true, .. });
    match command {
        ClusterCommand::Steer { operation: RolloutOperation::Rollback, .. }
            if is_rollback && rollout_before.target() != rollout_after.target() =>
        {
            Err(format!("rule Repetition: a second rollback reverses {}", rollout_before.id))
        }
        ClusterCommand::CreateRollout(_)
            if is_paused_by_admin
                && rollout_before.id == rollout_after.id
                && rollout_after.may_start() =>
        {
            Err(format!(
                "rule Repetition: a second deployment ends a person's pause of {}",
                rollout_before.id
            ))
        }
        _ => Ok(()),
    }
}
