//! Rules for the site of files that shares its hosts with the service:
//! - Switch: a server stays in use, and switches its files only under a permit.
//! - Cap: one server switches at a time.
//! - Tasks: a per-server task is done only when it has succeeded on each server.

use std::collections::BTreeSet;

use baton_base::id::{NodeId, PermitId, ReleaseId};
use baton_rollout::agent::controller::{BalancerInstruction, ServiceAction};
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::permit::Permit;
use baton_rollout::cluster::task::{RolloutTask, TaskOutcome};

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
    pub(crate) migrated: BTreeSet<(ReleaseId, NodeId)>,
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
        let counts = self.newest.groups().get(&site()).is_some_and(|it| it.counts(node));
        let known = machine.daemon.as_ref().and_then(|it| site_permit(it.cluster(), node));
        let has_begun = known.is_some_and(|permit| {
            permit.has_begun()
                && (self.newest.permits().contains_key(&permit.id)
                    || self.overridden.contains(&permit.id))
        });
        match action {
            ServiceAction::Balance(BalancerInstruction::Drain) | ServiceAction::Stop
                if counts && has_begun =>
            {
                self.fail(&format!(
                    "rule Switch of files: host {host} takes its site out of use for a release of files"
                ));
            }
            ServiceAction::Start { release }
                if counts && !has_begun && machine.site.is_some_and(|it| it != *release) =>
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
    pub(super) fn follow(
        &mut self,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), String> {
        let Some(group) = after.groups().get(&site()) else { return Ok(()) };
        let own = after.permits().values().filter(|it| !is_for_service(it));
        let is_granted = own.filter(|it| self.permits.insert(it.id)).count() > 0;
        if after.applied() != before.applied().next() {
            return Ok(());
        }
        let moving = after.permits().values().filter(|it| it.is_for_group(&site())).count();
        if is_granted && moving > (group.counted().count() / 10).max(1) {
            return Err(format!(
                "rule Cap: {moving} servers of the site move at entry {}",
                after.applied()
            ));
        }
        let earlier = before.groups().get(&site()).and_then(migrated_release);
        let Some(release) = migrated_release(group).filter(|it| earlier != Some(*it)) else {
            return Ok(());
        };
        match group.present().find(|node| !self.migrated.contains(&(release, *node))) {
            Some(node) => Err(format!(
                "rule Tasks: the task of {release:?} is done, and has not run on {node:?}"
            )),
            None => Ok(()),
        }
    }
}

/// Returns the release of the active rollout, if the log says that its task is done.
fn migrated_release(group: &Group) -> Option<ReleaseId> {
    let is_done = |task: &RolloutTask| task.outcome == Some(TaskOutcome::Succeeded);
    group.active().filter(|it| it.tasks.iter().any(is_done)).map(|it| it.release)
}
