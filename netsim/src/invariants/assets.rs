//! Invariant: no server gets a permit to move to a new release until every server that the leader
//! knows to be in use has the static files of that release (rule Static files).

use baton_base::id::NodeId;
use baton_rollout::cluster::ClusterState;

use super::InvariantChecker;
use super::log::CommittedCommand;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;
use baton_rollout::cluster::command::ClusterCommand;

/// Checks the permits that one log entry grants.
pub(super) fn check(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    before: &ClusterState,
    entry: &CommittedCommand<'_>,
) -> Result<(), String> {
    let (ClusterCommand::Decide(decision), Some(group_before)) =
        (&entry.verified.command, before.groups().get(&group()))
    else {
        return Ok(());
    };
    let is_granted = checker.newest_state.permits().len() > before.permits().len()
        && decision.judged_at == before.applied();
    // The rule applies only to a rollout that is moving servers to a release that the group has
    // never completed.
    let rollout = group_before.active_rollout().filter(|rollout| {
        is_granted
            && !rollout.is_rolling_back()
            && !rollout.has_switched()
            && !group_before.completed.contains(&rollout.release)
    });
    let has_assets =
        |release: &_| before.releases().get(release).is_some_and(|it| it.header.has_assets);
    let Some((release, unavailable)) =
        rollout.map(|it| it.release).filter(has_assets).zip(decision.unavailable.get(&group()))
    else {
        return Ok(());
    };
    let is_in_use = |node: NodeId| {
        group_before.counts(node)
            && !unavailable.contains(&node)
            && super::site::service_permit(before, node).is_none()
    };
    match hosts
        .iter()
        .position(|machine| is_in_use(machine.config.node) && !machine.assets.contains(&release))
    {
        Some(host) => Err(format!(
            "rule Static files: a server gets the release, and host {host} lacks its files"
        )),
        None => Ok(()),
    }
}
