//! Invariant: a server that comes back does not serve a stale release (rule Convergence).
//!
//! Invariant: only a few servers become absent, which means that the group automatically stops
//! counting them as members (rule Absence). A server that gets traffic from a known balancer never
//! becomes absent.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_agent::controller::{BalancerInstruction, ServiceAction};
use baton_base::id::NodeId;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_rollout::group::state::{Group, MemberState};
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::state::ClusterState;

use super::InvariantChecker;
use super::log::CommittedCommand;
use crate::engine::event::Host;
use crate::host::service::{AgentResponse, ProcessState};
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Time for which a server without a current log starts nothing.
const LOG_WAIT_DURATION: Duration = Duration::from_secs(10);

/// Start of each host's daemon, by its own clock.
#[derive(Debug, Default)]
pub(super) struct DaemonStartTimes(pub(super) BTreeMap<Host, Instant>);

impl DaemonStartTimes {
    /// Checks an action that brings a service without traffic back into use.
    pub(super) fn check(
        &self,
        now: Instant,
        (host, machine): (Host, &SimulatedHost),
        action: &ServiceAction,
    ) -> Result<(), String> {
        let service = &machine.service;
        let release = match action {
            ServiceAction::Start { release } if service.process == ProcessState::None => {
                Some(*release)
            }
            // Until its drain has ended, a service has users, and changes only under a permit.
            ServiceAction::Balance(BalancerInstruction::Up)
                if service.drained && service.agent_response != AgentResponse::Drain =>
            {
                service.release()
            }
            _ => None,
        };
        let Some((daemon, release)) = machine.daemon.as_ref().zip(release) else { return Ok(()) };
        let (cluster, node, local_now) =
            (daemon.cluster(), machine.config.node, machine.local_time(now));
        let logged_incarnation = cluster.members().get(&node).map(|it| it.incarnation);
        // The log does not have this start of the daemon yet, so the daemon's copy of the log may
        // be outdated.
        if logged_incarnation != Some(daemon.agent().report(local_now).incarnation) {
            let is_early =
                self.0.get(&host).is_some_and(|it| local_now.since(*it) < LOG_WAIT_DURATION);
            return match is_early && matches!(action, ServiceAction::Start { .. }) {
                true => Err(format!("rule Convergence: host {host} does not wait for the log")),
                false => Ok(()),
            };
        }
        let Some(group) = cluster.groups().get(&group()) else { return Ok(()) };
        let has_rollout_ended = group.rollouts.last().is_some_and(|rollout| {
            matches!(rollout.phase, RolloutPhase::Done | RolloutPhase::RolledBack { .. })
        });
        // A step that was under way at the end of the rollout is completed first.
        let is_moving =
            service.taken_down || cluster.permits_of(node).any(|it| it.step().is_some());
        let is_finishing_step =
            is_moving && cluster.permit_of(node).is_none_or(|it| it.maintenance().is_none());
        let is_new = group.members.get(&node).is_none_or(|it| it.state == MemberState::New);
        let is_exempt = is_finishing_step || is_new || machine.spare.release() == group.stable;
        match has_rollout_ended && Some(release) != group.stable && !is_exempt {
            true => Err(format!("rule Convergence: host {host} comes back with a stale release")),
            false => Ok(()),
        }
    }
}

fn members_in_state(cluster: &ClusterState, state: MemberState) -> Vec<NodeId> {
    let members = cluster.groups().get(&group()).into_iter().flat_map(|it| it.members.iter());
    members.filter(|(_, it)| it.state == state).map(|(node, _)| *node).collect()
}

impl InvariantChecker {
    /// Checks the server that one entry has made absent.
    pub(super) fn check_absence(
        &self,
        hosts: &[SimulatedHost],
        before: &ClusterState,
        entry: &CommittedCommand<'_>,
    ) -> Result<(), String> {
        let [absent_before, absent_now] = [before, &self.newest_state]
            .map(|cluster| members_in_state(cluster, MemberState::Absent));
        let Some(node) = absent_now.iter().find(|node| !absent_before.contains(node)) else {
            return Ok(());
        };
        let server_count =
            absent_now.len() + members_in_state(&self.newest_state, MemberState::Counted).len();
        // One server may always be absent. Beyond that, at most a third may be.
        if absent_now.len() > 1 && 3 * absent_now.len() > server_count {
            return Err(format!(
                "rule Absence: {} of {server_count} servers are absent",
                absent_now.len()
            ));
        }
        let Some(host) = hosts.iter().position(|it| it.config.node == *node) else { return Ok(()) };
        if !before.groups().get(&group()).is_some_and(Group::is_watched) {
            return Ok(());
        }
        let decided_at = entry.context.as_ref().map_or(self.now, |it| it.at);
        let slot_count = if hosts[host].shares_socket() { 1 } else { hosts[host].slots().count() };
        match Slot::BOTH
            .into_iter()
            .take(slot_count)
            .any(|slot| self.drains.has_steady_traffic(decided_at, (host, slot)))
        {
            true => Err(format!("rule Absence: host {host} becomes absent while it gets users")),
            false => Ok(()),
        }
    }
}
