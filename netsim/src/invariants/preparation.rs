//! Invariants: no server gets a permit to move to a new release until every server that the leader
//! knows to be in use has the static files of that release (rule Static files), and room for it
//! (rule Room).

use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_rollout::state::ClusterState;

use super::InvariantChecker;
use super::log::CommittedCommand;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::{group, site};
use baton_rollout::log::command::ClusterCommand;

/// Checks the permits that one log entry grants.
pub(super) fn check(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    before: &ClusterState,
    entry: &CommittedCommand<'_>,
) -> Result<(), String> {
    let find_unprepared = |name: &GroupName, lacks: &dyn Fn(&SimulatedHost, ReleaseId) -> bool| {
        let (release, in_use) = granted_release(checker, before, entry, name)?;
        hosts.iter().position(|host| in_use.contains(&host.config.node) && lacks(host, release))
    };
    let lacks_assets = |host: &SimulatedHost, release| {
        before.releases().get(&release).is_some_and(|it| it.header.has_assets)
            && !host.assets.contains(&release)
    };
    if let Some(host) = find_unprepared(&group(), &lacks_assets) {
        return Err(format!(
            "rule Static files: a server gets the release, and host {host} lacks its files"
        ));
    }
    let lacks_room = |host: &SimulatedHost, release| {
        before.groups().get(&site()).is_some_and(|group| group.has_activation())
            && !host.fitting_releases.contains(&release)
            && host.site != Some(release)
    };
    find_unprepared(&site(), &lacks_room).map_or(Ok(()), |host| {
        Err(format!("rule Room: a server gets the release, and host {host} has no room for it"))
    })
}

/// Returns the release for which an entry grants permits in a group, with the servers that the leader
/// knows to be in use. `None` unless the group has never completed that release.
fn granted_release(
    checker: &InvariantChecker,
    before: &ClusterState,
    entry: &CommittedCommand<'_>,
    name: &GroupName,
) -> Option<(ReleaseId, Vec<NodeId>)> {
    let ClusterCommand::Decide(decision) = &entry.verified.command else { return None };
    let group = before.groups().get(name)?;
    let is_granted = checker.newest_state.permits().len() > before.permits().len()
        && decision.judged_at == before.applied();
    let rollout = group.active_rollout().filter(|rollout| {
        is_granted
            && rollout.id == decision.rollout
            && !rollout.is_rolling_back()
            && !rollout.has_switched()
            && !group.completed.contains(&rollout.release)
    })?;
    let unavailable = decision.unavailable.get(name)?;
    let is_in_use = |node: &NodeId| {
        !unavailable.contains(node) && super::site::service_permit(before, *node).is_none()
    };
    Some((rollout.release, group.counted_members().filter(is_in_use).collect()))
}
