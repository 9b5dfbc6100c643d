//! Follows the replicated log as the hosts apply it, and checks every change from one cluster state
//! to the next. A command counts as decided when it is first written to any disk. A permit is the
//! leader's permission for a server to take its service down.

use std::collections::BTreeSet;

use baton_base::codec;
use baton_base::id::{LogIndex, NodeId};
use baton_base::time::Instant;
use baton_mesh::consensus::{CommittedEntry, LogEntry};
use baton_protocol::node::Node;
use baton_rollout::job::state::RunId;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::signed_command::VerifiedCommand;
use baton_rollout::permit::state::{Permit, PermitPhase};
use baton_rollout::state::ClusterState;

use super::{
    InvariantChecker, availability, cap, closing, first_alone, freeze, maintenance, operators,
    preparation, rollback, site,
};
use crate::engine::event::Host;
use crate::faults::triggered_actions::TriggerEvent;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Situation in which a command was first written to a disk.
#[derive(Clone)]
pub(super) struct DecisionContext {
    pub(super) at: Instant,
    /// Full members of the group that the leader could not prove available.
    pub(super) unproven_nodes: BTreeSet<NodeId>,
}

/// Committed command, with the situation in which it was decided.
pub(super) struct CommittedCommand<'a> {
    pub(super) context: Option<DecisionContext>,
    pub(super) verified: &'a VerifiedCommand,
}

impl InvariantChecker {
    /// Follows the log after a host has handled an input. This must run before the outputs take
    /// effect, because the host acts on its updated log.
    pub(crate) fn follow_log(&mut self, now: Instant, hosts: &[SimulatedHost], host: Host) {
        let daemon = hosts.get(host).and_then(|machine| machine.daemon.as_ref());
        if self.is_sampled {
            return self.follow_permits(now, daemon);
        }
        self.balancer_outage.record_bypass(now, &hosts[host..=host]);
        if let Some(daemon) = daemon
            && daemon.cluster().applied() > self.newest_state.applied()
        {
            self.advance(now, hosts, daemon);
        }
    }

    /// Follows only the permits of the leader, in a mesh that is too large for all checks.
    fn follow_permits(&mut self, now: Instant, daemon: Option<&Node>) {
        let Some(daemon) = daemon.filter(|daemon| daemon.is_leader()) else { return };
        if daemon.cluster().applied() > self.sampled_at {
            self.sampled_at = daemon.cluster().applied();
            self.restarts.record_state(now, daemon.cluster());
        }
    }

    /// Records the situation in which a command was first written to a disk.
    pub(super) fn entry_written(
        &mut self,
        now: Instant,
        hosts: &[SimulatedHost],
        host: Host,
        index: LogIndex,
        entry: &[u8],
    ) {
        let Ok(entry) = codec::decode::<LogEntry>(entry) else { return };
        let Some(bytes) = entry.command() else { return };
        let earlier_writes =
            self.written_commands.get(&index).map(Vec::as_slice).unwrap_or_default();
        if earlier_writes.iter().any(|(written, _)| written == bytes) {
            return;
        }
        let Ok(verified) = VerifiedCommand::read(bytes) else { return };
        self.check_level_raise(now, hosts, &verified);
        let Some(machine) = hosts.get(host) else { return };
        let is_leader = machine.daemon.as_ref().is_some_and(Node::is_leader);
        let needs_health_reports = matches!(
            verified.command,
            ClusterCommand::Decide(_)
                | ClusterCommand::GrantMaintenance(_)
                | ClusterCommand::Begin { .. }
        );
        let unproven = if needs_health_reports {
            availability::unproven_nodes(self, now, hosts, is_leader.then_some(host))
        } else {
            BTreeSet::new()
        };
        let context = DecisionContext { at: now, unproven_nodes: unproven };
        self.written_commands.entry(index).or_default().push((bytes.to_vec(), context));
        // A leader proposes its own commands without a frame. They are seen here, on the first disk
        // that has them.
        let is_proposing_leader = |machine: &SimulatedHost| {
            machine.config.node == verified.by
                && machine.daemon.as_ref().is_some_and(Node::is_leader)
        };
        let Some((proposer, machine)) =
            (0..).zip(hosts).find(|(_, machine)| is_proposing_leader(machine))
        else {
            return;
        };
        // The leader may have made its proof before its slow disk wrote it, and the service may
        // have changed since. Such a proof is recorded without a check.
        let readiness = self.readiness.get(&(proposer, machine.service.slot));
        let may_be_outdated =
            readiness.is_some_and(|history| history.went_down_recently(machine.local_time(now)));
        match &verified.command {
            ClusterCommand::Close { permit, incarnation, proof }
                if may_be_outdated
                    || self.close_requests.contains(verified.by, *permit, *incarnation, proof) =>
            {
                self.close_requests.record(verified.by, *permit, *incarnation, proof);
            }
            command => self.on_proposal(now, machine, proposer, command),
        }
    }

    /// Returns the situation in which the entry committed at `index` was first written.
    fn decision_context(&self, index: LogIndex, bytes: &[u8]) -> Option<DecisionContext> {
        let writes = self.written_commands.get(&index)?;
        writes.iter().find(|(written, _)| written == bytes).map(|(_, it)| it.clone())
    }

    /// Applies the entries that only `daemon` has, one by one.
    fn advance(&mut self, now: Instant, hosts: &[SimulatedHost], daemon: &Node) {
        let next_index = self.newest_state.applied().next();
        let mut entries = daemon.replica().entries_after(self.newest_state.applied()).peekable();
        if entries.peek().is_none_or(|(first_index, _)| *first_index != next_index) {
            return self.skip_to_state(now, hosts, daemon.cluster());
        }
        for (index, entry) in entries {
            self.apply_entry(now, hosts, *index, entry);
        }
        if self.newest_state != *daemon.cluster() {
            let applied = self.newest_state.applied();
            self.fail(&format!("answers: entry {applied} applied in order is another state"));
        }
    }

    /// Adopts a state without its entries, which were too many at once to be kept.
    fn skip_to_state(&mut self, now: Instant, hosts: &[SimulatedHost], cluster: &ClusterState) {
        self.responses.skip(self.newest_state.applied(), cluster.applied());
        let before = core::mem::replace(&mut self.newest_state, cluster.clone());
        self.check_transition(now, hosts, &before, None);
    }

    fn apply_entry(
        &mut self,
        now: Instant,
        hosts: &[SimulatedHost],
        index: LogIndex,
        entry: &CommittedEntry,
    ) {
        let before = self.newest_state.clone();
        let applied = self.newest_state.apply(index, entry);
        let CommittedEntry::Command(bytes) = entry else {
            return self.check_transition(now, hosts, &before, None);
        };
        let context = self.decision_context(index, bytes);
        self.written_commands = self.written_commands.split_off(&index);
        let Ok(verified) = VerifiedCommand::read(bytes) else { return };
        self.check(operators::check(&verified, &applied));
        self.check(super::ownership::check(&before, &self.newest_state, &verified));
        self.check(super::documents::check_command(&before, &self.newest_state, &verified.command));
        self.check(freeze::check(&before, &self.newest_state, verified.at));
        self.check(maintenance::check_reboot(&before, hosts, &verified, &applied));
        self.check_transition(
            now,
            hosts,
            &before,
            Some(&CommittedCommand { context, verified: &verified }),
        );
        self.responses.record_commit(verified, applied);
    }

    /// Checks the change from `before` to the newest state, by `entry`.
    fn check_transition(
        &mut self,
        now: Instant,
        hosts: &[SimulatedHost],
        before: &ClusterState,
        entry: Option<&CommittedCommand<'_>>,
    ) {
        self.restarts.record_state(now, &self.newest_state);
        self.trigger_events.extend(trigger_events(before, &self.newest_state));
        self.record_cap(now);
        self.rollbacks.record(now, before);
        self.rollbacks.record(now, &self.newest_state);
        self.check(rollback::check_correction(before, &self.newest_state));
        let watch_result = self.watch.check_transition(now, before, &self.newest_state);
        self.check(watch_result);
        self.record_committed_begins(&self.newest_state.clone());
        if let Some(entry) = entry {
            self.check(super::repetition::check(
                before,
                &self.newest_state,
                &entry.verified.command,
            ));
            self.check(super::downtime::check(before, &self.newest_state));
            let result =
                self.tasks.check_transition(before, &self.newest_state, &entry.verified.command);
            self.check(result);
        }
        let site_result = self.site.check_transition(before, &self.newest_state);
        self.check(site_result);
        let jobs_result = self.jobs.check_transition(before, &self.newest_state);
        self.check(jobs_result);
        let gates_result = self.gates.check_transition(now, before, &self.newest_state);
        self.check(gates_result);
        let pushes_result = self.pushes.check(now, before, &self.newest_state);
        self.check(pushes_result);
        self.check(self.weights.check(before, &self.newest_state));
        if let Some(entry) = entry {
            self.check(self.check_switch(hosts, before, entry));
            self.check(preparation::check(self, hosts, before, entry));
            self.check(self.check_absence(hosts, before, entry));
        }
        let mut results = vec![
            cap::check_growth(before, &self.newest_state),
            first_alone::check(before, &self.newest_state),
        ];
        for permit in before.permits().values() {
            if self.newest_state.permits().contains_key(&permit.id) {
                continue;
            }
            if let Some(ClusterCommand::Override { fenced, .. }) =
                entry.map(|it| &it.verified.command)
            {
                self.overridden_permits.insert(permit.id);
                self.fenced_nodes.extend(fenced.then_some(permit.node));
            }
            let is_counted =
                self.newest_state.groups().get(&group()).is_some_and(|it| it.counts(permit.node));
            if permit.maintenance().is_some() && !is_counted {
                self.returning_nodes.insert(permit.node);
            }
            if site::is_for_service(permit) {
                results.push(closing::check(self, hosts, permit, entry));
            }
        }
        results.push(cap::check_voter_majority(before, &self.newest_state));
        results.push(cap::check_ground_truth(
            &self.newest_state,
            hosts,
            &self.fenced_nodes,
            &self.returning_nodes,
        ));
        results.push(availability::check(self, now, hosts, before, entry));
        results.push(self.elections.check(&self.newest_state));
        for result in results {
            self.check(result);
        }
    }

    pub(super) fn record_committed_begins(&mut self, cluster: &ClusterState) {
        for permit in cluster.permits().values() {
            if let PermitPhase::Begun { incarnation, nonce } = permit.phase {
                let begin = (permit.node, incarnation, nonce);
                self.committed_begins.entry(permit.id).or_default().insert(begin);
            }
        }
    }
}

/// Returns the events between two states of the log.
fn trigger_events(before: &ClusterState, after: &ClusterState) -> Vec<TriggerEvent> {
    let mut events = Vec::new();
    for permit in after.permits().values() {
        let permit_before = before.permits().get(&permit.id);
        if permit_before.is_none() {
            events.push(TriggerEvent::Granted(permit.node));
        }
        if permit.has_begun() && !permit_before.is_some_and(Permit::has_begun) {
            events.push(TriggerEvent::Begun(permit.node));
        }
        if permit.failure().is_some() && permit_before.is_none_or(|old| old.failure().is_none()) {
            events.push(TriggerEvent::Failed(permit.node));
        }
    }
    let closed_permits =
        before.permits().values().filter(|it| !after.permits().contains_key(&it.id));
    events.extend(closed_permits.map(|permit| TriggerEvent::Closed(permit.node)));
    let last_rollout_id = |cluster: &ClusterState| {
        cluster.groups().get(&group()).and_then(|it| it.rollouts.last()).map(|it| it.id)
    };
    if last_rollout_id(after) > last_rollout_id(before) {
        events.push(TriggerEvent::Created);
    }
    let switch_step =
        |cluster: &ClusterState| cluster.groups().get(&group())?.active_rollout()?.switch;
    if switch_step(after).is_some()
        && switch_step(before).is_some()
        && switch_step(after) != switch_step(before)
    {
        events.push(TriggerEvent::Switched);
    }
    if after.level() > before.level() && before.mesh().is_some() {
        events.push(TriggerEvent::LevelRaised);
    }
    let is_new = |id: &RunId| before.open_runs().all(|(earlier, _)| earlier != *id);
    let new_runs = after.open_runs().filter(|(id, _)| is_new(id));
    events.extend(new_runs.map(|(_, run)| TriggerEvent::JobAssigned(run.node)));
    if after.voters() != before.voters() {
        events.push(TriggerEvent::Voters);
    }
    events
}
