//! Required final state of a run: every node is up, has the same log, and serves the right release.

use std::collections::BTreeMap;

use baton_base::level::Level;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::canary::Weight;
use baton_rollout::cluster::group::MemberState;
use baton_rollout::cluster::rollout::RolloutPhase;

use crate::engine::event::Host;
use crate::engine::world::World;
use crate::host::service::ProcessState;
use crate::host::simulated_host::SimulatedHost;
use crate::report::tally::count;
use crate::run::driver::RunDriver;
use crate::run::mesh::group;
use crate::run::scenario::RolloutOutcome;

impl RunDriver {
    /// Returns why the mesh has not settled. After the last rollout, no permit may stay open, every
    /// node must have the whole log, and every server must count and serve the right release.
    pub(crate) fn unsettled_reason(&self, world: &World) -> Option<String> {
        let cluster = world.checker.newest();
        if let Some(permit) = cluster.permits().values().next() {
            return Some(format!("a permit is open: {permit:?}"));
        }
        if crate::invariants::dead_balancer::stays_off(world) {
            return Some("the balancer counts as off, although its node is back".to_owned());
        }
        if let Some(reason) =
            super::site::unsettled_reason(world).or_else(|| super::once::unsettled_reason(world))
        {
            return Some(reason);
        }
        let last = cluster.groups().get(&group()).and_then(|group| group.rollouts.last());
        let ended = last.map(|rollout| &rollout.phase);
        let has_finished =
            matches!(ended, Some(RolloutPhase::Done | RolloutPhase::RolledBack { .. }));
        if let Some(request) = cluster.waiting_maintenance().values().next() {
            return Some(format!("a server waits for maintenance: {request:?}"));
        }
        let leader = world.leader().filter(|_| self.shape.job_timeout.is_some());
        if let Some(backlog) =
            leader.and_then(|host| world.checker.job_backlog(world.wall_clock(host)))
        {
            return Some(backlog);
        }
        (0..).zip(&world.hosts).filter(|(_, machine)| !machine.lost).find_map(|(host, machine)| {
            let applied = machine.daemon.as_ref().map(|daemon| daemon.cluster().applied());
            if applied != Some(cluster.applied()) {
                return Some(format!(
                    "host {host} is at entry {applied:?} of {}",
                    cluster.applied()
                ));
            }
            let expects_stable = has_finished
                && (cluster.level() >= Level::FOURTH || !self.returned.contains(&host));
            if self.shape.is_witness(host) {
                None
            } else {
                server_mismatch(cluster, host, machine, expects_stable)
            }
        })
    }

    /// Checks that a scenario ended as its file says.
    pub(crate) fn check_scenario_outcome(&self, world: &mut World) {
        let group = world.checker.newest().groups().get(&group());
        let last = group
            .and_then(|group| group.rollouts.iter().rfind(|it| !it.catches_up))
            .map(|it| RolloutOutcome::from_phase(&it.phase));
        let Some(scenario) = &self.options.scenario else { return };
        let reached = world.checker.users.reached.len();
        if scenario.reaches.is_some_and(|most| reached > most) {
            world.checker.fail(&format!("scenario: the release has reached {reached} servers"));
        }
        if let Some(end) = scenario.ends.filter(|end| last != Some(*end)) {
            let text = format!("scenario: must end {end:?}, and ends {last:?}");
            world.checker.fail(&text);
        }
        let (started, left_out) = world.checker.job_runs();
        if scenario.every_run && !left_out.is_empty() {
            let text =
                format!("scenario: {started} runs of the job have happened, and not {left_out:?}");
            world.checker.fail(&text);
        }
        // A scenario whose faults have no effect does not show what it says.
        let fired: u64 = world.tally.triggered_actions.values().sum();
        if fired < scenario.traps.len() as u64 {
            world.checker.fail(&format!("scenario: only {fired} of its traps have sprung"));
        }
        if !world.tally.in_vain.is_empty() {
            let text = format!("scenario: nobody feels some faults: {:?}", world.tally.in_vain);
            world.checker.fail(&text);
        }
    }
}

/// Counts the rollouts that the log still has, by how they ended.
pub(crate) fn count_outcomes(cluster: &ClusterState) -> BTreeMap<&'static str, u64> {
    let mut ends = BTreeMap::new();
    for rollout in cluster.groups().values().flat_map(|group| &group.rollouts) {
        count(&mut ends, RolloutOutcome::from_phase(&rollout.phase).name());
    }
    ends
}

/// Returns why a server does not serve the right release. It must run the release that the log
/// records for it. If the caller expects the stable release, it must be that release too.
fn server_mismatch(
    cluster: &ClusterState,
    host: Host,
    machine: &SimulatedHost,
    expects_stable: bool,
) -> Option<String> {
    let group = cluster.groups().get(&group())?;
    let member =
        group.members.get(&machine.config.node).filter(|it| it.standing == MemberState::Counted);
    let Some(member) = member else {
        let standing = group.members.get(&machine.config.node).map(|it| it.standing);
        return Some(format!("host {host} is a server and {standing:?} in its group"));
    };
    if expects_stable && machine.service.weight != Weight::FULL {
        return Some(format!("host {host} still has the weight {}", machine.service.weight));
    }
    if let Some(release) = machine.spare.release() {
        return Some(format!("host {host} still has a second instance, of {release:?}"));
    }
    if let Some(reason) = crate::invariants::settings::revision_mismatch(cluster, host, machine)
        .filter(|_| expects_stable)
    {
        return Some(reason);
    }
    let running = match machine.service.process {
        ProcessState::Running { release, ready: true } => Some(release),
        _ => None,
    };
    // A member that an aborted restart did not reach stays behind: the log has no release for it.
    let restarted = group.rollouts.last().is_some_and(|rollout| rollout.restart);
    let known = running == member.running || (restarted && member.running.is_none());
    let right = known && (!expects_stable || running == group.stable);
    (!machine.service.serves() || !right).then(|| {
        format!(
            "host {host} has {:?}, drained {}, and the log says {:?} of it and {:?} of the group",
            machine.service.process, machine.service.drained, member.running, group.stable
        )
    })
}
