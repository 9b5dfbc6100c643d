//! Required final state of a run: every node is up, has the same log, and serves the right release.

use std::collections::BTreeMap;

use baton_rollout::group::state::MemberState;
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::weight::Weight;

use crate::engine::event::Host;
use crate::engine::world::World;
use crate::host::service::ProcessState;
use crate::host::simulated_host::SimulatedHost;
use crate::report::tally::count;
use crate::run::driver::RunDriver;
use crate::run::mesh::group;
use crate::run::scenario::RolloutOutcome;

impl RunDriver {
    /// Returns why the mesh has not settled. After the last rollout, no permit to go down may stay
    /// open, every node must have the whole log, and every server must be a full member and serve
    /// the right release.
    pub(crate) fn unsettled_reason(&self, world: &World) -> Option<String> {
        let cluster = world.checker.newest_state();
        if let Some(permit) = cluster.permits().values().next() {
            return Some(format!("a permit is open: {permit:?}"));
        }
        if let Some(voter) =
            cluster.voters().voters.keys().find(|it| world.lost_voters.contains(it))
        {
            return Some(format!("voter {voter} has lost its state, and still counts"));
        }
        if crate::invariants::dead_balancer::stays_off(world) {
            return Some("the balancer counts as off, although its node is back".to_owned());
        }
        if let Some(reason) =
            super::site::unsettled_reason(world).or_else(|| super::once::unsettled_reason(world))
        {
            return Some(reason);
        }
        let last_rollout = cluster.groups().get(&group()).and_then(|group| group.rollouts.last());
        let last_phase = last_rollout.map(|rollout| &rollout.phase);
        let has_finished =
            matches!(last_phase, Some(RolloutPhase::Done | RolloutPhase::RolledBack { .. }));
        if let Some(request) = cluster.waiting_maintenance().values().next() {
            return Some(format!("a server waits for maintenance: {request:?}"));
        }
        let leader = world.leader().filter(|_| self.shape.job_timeout.is_some());
        if let Some(backlog) =
            leader.and_then(|host| world.checker.job_backlog(world.wall_clock(host)))
        {
            return Some(backlog);
        }
        (0..).zip(&world.hosts).filter(|(_, machine)| !machine.is_lost).find_map(
            |(host, machine)| {
                let applied = machine.daemon.as_ref().map(|daemon| daemon.cluster().applied());
                if applied != Some(cluster.applied()) {
                    return Some(format!(
                        "host {host} is at entry {applied:?} of {}",
                        cluster.applied()
                    ));
                }
                if self.shape.is_witness(host) {
                    None
                } else if self.shape.broken_new_server == Some(host) {
                    let is_running = machine.service.release().is_some();
                    (!is_running).then(|| format!("host {host} has not started any release"))
                } else {
                    server_mismatch(cluster, host, machine, has_finished)
                }
            },
        )
    }

    /// Checks that a scenario ended as its file says.
    pub(crate) fn check_scenario_outcome(&self, world: &mut World) {
        let group = world.checker.newest_state().groups().get(&group());
        let last_outcome = group
            .and_then(|group| group.rollouts.iter().rfind(|it| !it.is_catch_up))
            .map(|it| RolloutOutcome::from_phase(&it.phase));
        let Some(scenario) = &self.options.scenario else { return };
        let reached_count = world.checker.users.reached_servers.len();
        if scenario.reached_servers_max.is_some_and(|limit| reached_count > limit) {
            world
                .checker
                .fail(&format!("scenario: the release has reached {reached_count} servers"));
        }
        if let Some(required_outcome) =
            scenario.required_outcome.filter(|end| last_outcome != Some(*end))
        {
            let text =
                format!("scenario: must end {required_outcome:?}, and ends {last_outcome:?}");
            world.checker.fail(&text);
        }
        let (started_count, missed_runs) = world.checker.job_runs();
        if scenario.requires_every_run && !missed_runs.is_empty() {
            let text = format!(
                "scenario: {started_count} runs of the job have happened, and not {missed_runs:?}"
            );
            world.checker.fail(&text);
        }
        // A scenario whose faults have no effect does not show what it says.
        let fired_count: u64 = world.tally.triggered_actions.values().sum();
        if fired_count < scenario.traps.len() as u64 {
            world.checker.fail(&format!("scenario: only {fired_count} of its traps have sprung"));
        }
        if !world.tally.faults_without_effect.is_empty() {
            let text = format!(
                "scenario: nobody feels some faults: {:?}",
                world.tally.faults_without_effect
            );
            world.checker.fail(&text);
        }
    }
}

/// Counts the rollouts that the log still has, by how they ended.
pub(crate) fn count_outcomes(cluster: &ClusterState) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for rollout in cluster.groups().values().flat_map(|group| &group.rollouts) {
        count(&mut counts, RolloutOutcome::from_phase(&rollout.phase).name());
    }
    counts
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
        group.members.get(&machine.config.node).filter(|it| it.state == MemberState::Counted);
    let Some(member) = member else {
        let member_state = group.members.get(&machine.config.node).map(|it| it.state);
        return Some(format!("host {host} is a server and {member_state:?} in its group"));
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
    let running_release = match machine.service.process {
        ProcessState::Running { release, ready: true } => Some(release),
        _ => None,
    };
    // A member that an aborted restart did not reach stays behind: the log has no release for it.
    let was_restart = group.rollouts.last().is_some_and(|rollout| rollout.is_restart);
    let matches_log =
        running_release == member.running || (was_restart && member.running.is_none());
    let is_right_release = matches_log && (!expects_stable || running_release == group.stable);
    (!machine.service.serves() || !is_right_release).then(|| {
        format!(
            "host {host} has {:?}, drained {}, and the log says {:?} of it and {:?} of the group",
            machine.service.process, machine.service.drained, member.running, group.stable
        )
    })
}
