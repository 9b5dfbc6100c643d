//! Invariant: in a blue-green rollout, the new (green) instances get no user before the switch is
//! in the log (rule Switch). The switch names only servers whose green instance has proved healthy.
//! The old (blue) instances stay in use until the second step of the switch.

use core::time::Duration;

use baton_agent::controller::{BalancerInstruction, ServiceAction};
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::slot::Slot;
use baton_rollout::group::state::Group;
use baton_rollout::log::command::{ClusterCommand, Decision, RolloutVerdict};
use baton_rollout::rollout::state::{Rollout, SwitchStep};
use baton_rollout::state::ClusterState;

use super::InvariantChecker;
use super::log::CommittedCommand;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Time in which a probe sees a failure, and the slowest disk writes a decision.
const SLACK: Duration = Duration::from_secs(2);

fn active_rollout(cluster: &ClusterState) -> Option<&Rollout> {
    cluster.groups().get(&group()).and_then(Group::active_rollout)
}

impl InvariantChecker {
    /// Checks an action that the agent of `host` is about to take. A restored disk does not know
    /// which slot serves.
    pub(super) fn check_switch_step(
        &self,
        machine: &SimulatedHost,
        (host, slot): (Host, Slot),
        action: &ServiceAction,
    ) -> Result<(), String> {
        let Some(rollout) =
            active_rollout(&self.newest_state).filter(|_| !machine.has_restored_disk)
        else {
            return Ok(());
        };
        let rollouts = self.newest_state.groups().values().flat_map(|group| &group.rollouts);
        let is_first_rollout = rollouts.filter(|it| it.release == rollout.release).count() == 1;
        let is_green =
            |slot| is_first_rollout && machine.instance(slot).release() == Some(rollout.release);
        if rollout.is_preparing()
            && is_green(slot)
            && *action == ServiceAction::Balance(BalancerInstruction::Up)
        {
            return Err(format!("rule Switch: host {host} puts green into use before the switch"));
        }
        let is_undisturbed =
            rollout.may_start() && rollout.resume_count == 0 && !rollout.is_rolling_back();
        let overlaps = rollout.switch == Some(SwitchStep::Overlapping) && is_undisturbed;
        if overlaps && is_green(slot.other()) && self.is_leaving(machine, (host, slot), action) {
            return Err(format!(
                "rule Switch: host {host} takes blue out of use before the second step"
            ));
        }
        Ok(())
    }

    /// Checks an entry that has switched servers to green.
    pub(super) fn check_switch(
        &self,
        hosts: &[SimulatedHost],
        before: &ClusterState,
        entry: &CommittedCommand<'_>,
    ) -> Result<(), String> {
        let ClusterCommand::Decide(Decision {
            verdict: Some(RolloutVerdict::Switch { servers }),
            ..
        }) = &entry.verified.command
        else {
            return Ok(());
        };
        let switched_rollout = active_rollout(&self.newest_state).filter(|rollout| {
            rollout.has_switched() && active_rollout(before).is_some_and(Rollout::is_preparing)
        });
        let Some((rollout, context)) = switched_rollout.zip(entry.context.as_ref()) else {
            return Ok(());
        };
        let is_proven = |host: Host| {
            let mut proofs = Slot::BOTH
                .into_iter()
                .filter_map(|slot| self.instances.get(&(host, slot))?.last_proof);
            proofs.any(|(release, at)| {
                release == rollout.release && context.at.since(at) <= HEALTH_REPORT_AGE_MAX + SLACK
            })
        };
        match (0..hosts.len())
            .find(|host| servers.contains(&hosts[*host].config.node) && !is_proven(*host))
        {
            Some(host) => {
                Err(format!("rule Switch: host {host} is switched, and its green is not proven"))
            }
            None => Ok(()),
        }
    }
}
