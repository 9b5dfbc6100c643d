//! Invariants of the static site that shares its hosts with the service:
//! - Switch: a server stays in use, and switches its files only under a permit from the leader.
//! - Activation: with an activation command, even a server's first release needs a permit.
//! - Cap: one server switches at a time, or a tenth of the servers in a large group.
//! - Tasks: a per-server task is done only when it has succeeded on each server.

use std::collections::BTreeSet;

use baton_agent::controller::{BalancerInstruction, ServiceAction};
use baton_base::id::{NodeId, PermitId, ReleaseId};
use baton_rollout::group::state::Group;
use baton_rollout::permit::state::Permit;
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::{RolloutTask, TaskOutcome};

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::site;

/// Real progress of the site.
#[derive(Debug, Default)]
pub(crate) struct SiteProgress {
    /// Permits that were ever granted for the site.
    pub(super) permits: BTreeSet<PermitId>,
    /// Nodes on which the task of a release has succeeded.
    pub(crate) task_successes: BTreeSet<(ReleaseId, NodeId)>,
}

/// Returns whether a permit concerns the service, which includes permits for the whole server.
pub(crate) fn is_for_service(permit: &Permit) -> bool {
    permit.group() != Some(&site())
}

/// Returns the permit of `node` that concerns the service.
pub(crate) fn service_permit(cluster: &ClusterState, node: NodeId) -> Option<&Permit> {
    cluster.permits_of(node).find(|it| is_for_service(it))
}

fn site_permit(cluster: &ClusterState, node: NodeId) -> Option<&Permit> {
    cluster.permits_of(node).find(|it| it.is_for_group(&site()))
}

impl InvariantChecker {
    /// Checks an action that the agent of `host` is about to take on its site.
    pub(crate) fn check_site_action(
        &mut self,
        host: Host,
        machine: &SimulatedHost,
        action: &ServiceAction,
    ) {
        let node = machine.config.node;
        let is_counted = self.newest_state.groups().get(&site()).is_some_and(|it| it.counts(node));
        let local_permit = machine.daemon.as_ref().and_then(|it| site_permit(it.cluster(), node));
        let has_begun = local_permit.is_some_and(|permit| {
            permit.has_begun()
                && (self.newest_state.permits().contains_key(&permit.id)
                    || self.overridden_permits.contains(&permit.id))
        });
        let has_activation = machine.config.groups_with_activation.contains(&site());
        match action {
            ServiceAction::Start { release }
                if has_activation && !has_begun && machine.site != Some(*release) =>
            {
                self.fail(&format!(
                    "rule Activation: host {host} activates a release without a permit"
                ));
            }
            ServiceAction::Balance(BalancerInstruction::Drain) | ServiceAction::Stop
                if is_counted && has_begun && !has_activation =>
            {
                self.fail(&format!(
                    "rule Switch of files: host {host} takes its site out of use for a release of files"
                ));
            }
            ServiceAction::Start { release }
                if is_counted && !has_begun && machine.site.is_some_and(|it| it != *release) =>
            {
                self.fail(&format!(
                    "rule Switch of files: host {host} switches its site without a permit"
                ));
            }
            _ => {}
        }
    }
}

impl SiteProgress {
    /// Checks a change of the log.
    pub(super) fn check_transition(
        &mut self,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let Some(group) = after.groups().get(&site()) else { return Ok(()) };
        let site_permits = after.permits().values().filter(|it| !is_for_service(it));
        let has_new_permit = site_permits.filter(|it| self.permits.insert(it.id)).count() > 0;
        if after.applied() != before.applied().next() {
            return Ok(());
        }
        let switching_count =
            after.permits().values().filter(|it| it.is_for_group(&site())).count();
        if has_new_permit && switching_count > (group.counted_members().count() / 10).max(1) {
            return Err(format!(
                "rule Cap: {switching_count} servers of the site move at entry {}",
                after.applied()
            ));
        }
        let release_before = before.groups().get(&site()).and_then(release_with_done_task);
        let Some(release) = release_with_done_task(group).filter(|it| release_before != Some(*it))
        else {
            return Ok(());
        };
        match group.present_members().find(|node| !self.task_successes.contains(&(release, *node)))
        {
            Some(node) => Err(format!(
                "rule Tasks: the task of {release:?} is done, and has not run on {node:?}"
            )),
            None => Ok(()),
        }
    }
}

/// Returns the release of the active rollout, if the log says that its task is done.
fn release_with_done_task(group: &Group) -> Option<ReleaseId> {
    let is_done = |task: &RolloutTask| task.outcome == Some(TaskOutcome::Succeeded);
    group.active_rollout().filter(|it| it.tasks.iter().any(is_done)).map(|it| it.release)
}
