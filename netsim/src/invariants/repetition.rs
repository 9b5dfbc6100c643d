//! Rule Repetition: repeating an operator command neither reverses nor duplicates the active
//! rollout.

use baton_base::level::Level;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::command::{ClusterCommand, RolloutOperation};
use baton_rollout::cluster::rollout::RolloutPhase;

use crate::run::mesh::group;

/// Checks how one command has changed the active rollout.
pub(super) fn check(
    before: &ClusterState,
    after: &ClusterState,
    command: &ClusterCommand,
) -> Result<(), String> {
    let [Some(was), Some(is)] = [before, after].map(|cluster| cluster.groups().get(&group()))
    else {
        return Ok(());
    };
    let Some((old, new)) = was.active().zip(is.active()).filter(|_| before.level() >= Level::SIXTH)
    else {
        return Ok(());
    };
    let is_rollback = was.stable != Some(old.release) && was.completed.contains(&old.release);
    let is_paused_by_admin = matches!(old.phase, RolloutPhase::Paused { ordered: true, .. });
    match command {
        ClusterCommand::Steer { order: RolloutOperation::Rollback, .. }
            if is_rollback && old.target() != new.target() =>
        {
            Err(format!("rule Repetition: a second rollback reverses {}", old.id))
        }
        ClusterCommand::CreateRollout(_)
            if is_paused_by_admin && old.id == new.id && new.may_start() =>
        {
            Err(format!("rule Repetition: a second deployment ends a person's pause of {}", old.id))
        }
        _ => Ok(()),
    }
}
