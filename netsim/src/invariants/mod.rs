//! Checks the invariants of `docs/safety.md` after every event. Each has its own file, and so do
//! the consensus properties that they rely on.
//!
//! `InvariantChecker` sees more than any node does: every replica of the log, every frame, and the
//! real state of each service. `log` follows the replicated log, and `history` remembers recent
//! failures.
//!
//! Terms:
//! - A permit is the leader's permission for one server, its holder, to take its service down.
//! - The cap is the number of servers that may be down at once.
//! - A server counts if it is a full member of the group: not new, absent or in quarantine.
//! - An incarnation numbers the starts of a daemon.

mod admission;
mod agreement;
mod availability;
mod canary;
pub(crate) mod cap;
mod closing;
pub(crate) mod dead_balancer;
mod documents;
mod downtime;
mod drain;
mod durability;
mod elections;
mod first_alone;
mod follow;
pub(crate) mod freeze;
mod gates;
mod handover;
mod history;
mod hooks;
mod jobs;
mod levels;
mod log;
mod maintenance;
mod once;
mod operators;
mod ownership;
pub(crate) mod patches;
mod port;
pub(crate) mod portions;
mod preparation;
mod presence;
mod proofs;
mod publishers;
mod repetition;
mod responses;
mod rollback;
pub(crate) mod settings;
pub(crate) mod shutdown;
mod site;
mod switch;
mod tasks;
mod two_steps;
pub(crate) mod users;
mod warm_up;
mod watch;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use baton_agent::controller::ServiceAction;
use baton_base::codec;
use baton_base::disk::{DiskKey, WriteBatch};
use baton_base::id::{Incarnation, LogIndex, NodeId, Nonce, PermitId, ReleaseId};
use baton_base::level::Level;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_mesh::consensus::Voter;
use baton_protocol::node::{Node, Operation, OperationError, OperationResponse};
use baton_protocol::wire::Message;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::signed_command::CommandEnvelope;
use baton_rollout::permit::journal::Journal;
use baton_rollout::state::ClusterState;

use crate::engine::event::Host;
use crate::faults::triggered_actions::TriggerEvent;
use crate::host::simulated_host::SimulatedHost;
use crate::report::restarts::RestartTracker;
use crate::report::trace::Trace;
use crate::run::mesh::group;
use log::DecisionContext;

/// Committed `Begin`: node, incarnation and nonce.
type CommittedBegin = (NodeId, Incarnation, Nonce);

#[derive(Default)]
pub(crate) struct InvariantChecker {
    pub(crate) now: Instant,
    violation: Option<String>,
    /// Run of the daemon and log index of each host at its last check.
    last_checked: BTreeMap<Host, (u64, LogIndex)>,
    states: agreement::StateHistory,
    /// The most advanced state that any host has applied.
    newest_state: ClusterState,
    /// Highest compatibility level that an entry on any disk gives to the mesh, committed or not.
    decided_level: Level,
    committed_begins: BTreeMap<PermitId, BTreeSet<CommittedBegin>>,
    begin_requests: two_steps::BeginRequests,
    /// Requests of holders to close their permits.
    close_requests: proofs::CloseRequests,
    /// Permits that an operator has overridden.
    overridden_permits: BTreeSet<PermitId>,
    /// Nodes that an operator has stated to be fenced.
    fenced_nodes: BTreeSet<NodeId>,
    /// Nodes whose maintenance ended while they did not count, and whose service has not served
    /// since. If such a node counts again before it serves, it is down like any other unhealthy
    /// server.
    returning_nodes: BTreeSet<NodeId>,
    /// History of the cap: each change, with its time.
    cap_history: Vec<(Instant, u32)>,
    /// Start of each node's downtime. It never ends if the host has become another node.
    down_since: BTreeMap<NodeId, Instant>,
    /// Time since which the service or the daemon of each node is down, so that it cannot be proven
    /// available.
    unproven_since: BTreeMap<NodeId, Instant>,
    /// Node that each host was at its last check.
    node_by_host: BTreeMap<Host, NodeId>,
    /// Time since which each direction of the network is blocked.
    blocked_since: BTreeMap<(Host, Host), Instant>,
    serving_since: BTreeMap<Host, Instant>,
    /// Recent readiness of each service.
    readiness: BTreeMap<(Host, Slot), proofs::ReadinessHistory>,
    /// History of each instance on hosts with two slots.
    instances: BTreeMap<(Host, Slot), handover::InstanceHistory>,
    /// Commands by log index, with the situation in which each was first written to a disk, and so
    /// was decided. An index can have several, because another command may be committed there in
    /// the end.
    written_commands: BTreeMap<LogIndex, Vec<(Vec<u8>, DecisionContext)>>,
    counted_since: BTreeMap<NodeId, Instant>,
    trigger_events: Vec<TriggerEvent>,
    /// Permits under which a service was taken down.
    used_permits: BTreeSet<PermitId>,
    /// Permits under which an admin has started maintenance work.
    work_permits: BTreeSet<PermitId>,
    tasks: tasks::TaskHistory,
    pub(crate) site: site::SiteProgress,
    jobs: jobs::JobHistory,
    gates: gates::GateHistory,
    weights: canary::ObservedWeights,
    drains: drain::Drains,
    pub(crate) users: users::UserExperience,
    rollbacks: rollback::RollbackHistory,
    balancer_outage: dead_balancer::BalancerOutage,
    daemon_starts: presence::DaemonStartTimes,
    watch: watch::WatchPeriodStart,
    pub(crate) pushes: follow::Pushes,
    /// Release that no publisher has signed, once a liar has made it.
    pub(crate) forged_release: Option<ReleaseId>,
    /// Servers that an operator has admitted to the group's secrets.
    pub(crate) admitted_to_secrets: BTreeSet<NodeId>,
    /// Servers that have the group's config snippets, or may start without them.
    pub(crate) provisioned_nodes: BTreeSet<NodeId>,
    responses: responses::ResponseLedger,
    promises: durability::Promises,
    elections: elections::ElectionHistory,
    /// Times of all permits, as the log has them.
    pub(crate) restarts: RestartTracker,
    /// Whether only samples are checked, because the mesh is too large.
    pub(crate) is_sampled: bool,
    /// Log index of the last sample.
    sampled_at: LogIndex,
    /// Highest number of services of members that any sample saw down while permits were open.
    pub(crate) peak_down_count: usize,
}

impl InvariantChecker {
    /// Returns the first property that did not hold.
    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    pub(crate) fn fail(&mut self, reason: &str) {
        if self.violation.is_none() {
            self.violation = Some(reason.to_owned());
        }
    }

    pub(crate) fn check(&mut self, result: Result<(), String>) {
        if let Err(reason) = result {
            self.fail(&reason);
        }
    }

    pub(crate) fn newest_state(&self) -> &ClusterState {
        &self.newest_state
    }

    /// Checks a frame that `host` sends.
    pub(crate) fn on_frame_sent(&mut self, hosts: &[SimulatedHost], host: Host, frame: &[u8]) {
        if self.is_sampled {
            return;
        }
        let Some(message) = decode_relevant(frame) else { return };
        let Some(machine) = hosts.get(host) else { return };
        self.check_sent_format(host, frame, &message);
        let result = self.promises.check_message(host, machine, &message);
        self.check(result);
        if let Message::Propose(signed) = &message
            && let Ok(CommandEnvelope { command, .. }) = signed.envelope()
        {
            if let ClusterCommand::Begin { permit, .. } = command {
                self.restarts.record_begin_request(permit);
            }
            self.on_proposal(self.now, machine, host, &command);
        }
    }

    /// Checks a command that `host` proposes to the leader, which may be itself.
    fn on_proposal(
        &mut self,
        now: Instant,
        machine: &SimulatedHost,
        host: Host,
        command: &ClusterCommand,
    ) {
        if let ClusterCommand::Begin { permit, .. } | ClusterCommand::Close { permit, .. } = command
            && self.site.permits.contains(permit)
        {
            return;
        }
        self.begin_requests.record_request(machine.local_time(now), machine.config.node, command);
        if let ClusterCommand::Begin { permit, .. } = command
            && let Some(open_permit) = self.newest_state.permits().get(permit)
            && !open_permit.has_begun()
            && let Some(step) = open_permit.step()
        {
            let result = durability::check_begin_request(host, machine, &step.group, *permit);
            self.check(result);
        }
        if let ClusterCommand::Fail { reason, .. } = command {
            self.check(shutdown::check_failure(host, reason));
        }
        if let ClusterCommand::Close { permit, incarnation, proof } = command {
            let result = proofs::check(self, now, machine, host, *permit, proof);
            self.check(result);
            self.check(hooks::check_proof(host, machine, proof));
            self.close_requests.record(machine.config.node, *permit, *incarnation, proof);
        }
    }

    /// Checks a batch that `host` writes.
    pub(crate) fn on_batch_written(
        &mut self,
        now: Instant,
        hosts: &[SimulatedHost],
        host: Host,
        batch: &WriteBatch,
    ) {
        if self.is_sampled {
            return;
        }
        for (key, value) in &batch.writes {
            if let (DiskKey::Entry(index), Some(value)) = (key, value) {
                self.entry_written(now, hosts, host, *index, value);
            }
            if let (Some(permit), Some(machine)) =
                (begun_permit(key, value.as_deref()), hosts.get(host))
            {
                let result = two_steps::check_journal_write(self, machine, now, host, permit);
                self.check(result);
            }
        }
        self.check_stored_formats(host, batch);
    }

    /// Checks the disk of `host` when its daemon starts again.
    pub(crate) fn on_daemon_start(&mut self, now: Instant, hosts: &[SimulatedHost], host: Host) {
        let Some(machine) = hosts.get(host).filter(|_| !self.is_sampled) else { return };
        let voter = machine.daemon.as_ref().and_then(|daemon| daemon.voter()).map(Voter::id);
        self.daemon_starts.0.insert(host, machine.local_time(now));
        let result = self.promises.check_disk_at_start(host, voter, machine.disk.voter_state());
        self.check(result);
        let incarnation = machine
            .daemon
            .as_ref()
            .map(|daemon| daemon.agent().report(machine.local_time(now)).incarnation);
        let logged_incarnation =
            self.newest_state.members().get(&machine.config.node).map(|it| it.incarnation);
        if incarnation.is_some() && incarnation <= logged_incarnation && !machine.has_restored_disk
        {
            self.fail(&format!(
                "durable: host {host} starts as incarnation {incarnation:?}, and the log knows of {logged_incarnation:?}"
            ));
        }
    }

    /// Forgets the service of `host`, which is a new node from now on.
    pub(crate) fn forget_host(&mut self, host: Host) {
        self.promises.forget_host(host);
        self.readiness.retain(|(instance_host, _), _| *instance_host != host);
        self.serving_since.remove(&host);
    }

    /// Returns the last log index that any host has applied.
    pub(crate) fn log_end(&self) -> LogIndex {
        self.newest_state.applied()
    }

    /// Records the response of a daemon to a request that was made when the log ended at
    /// `log_end_at_request`.
    pub(crate) fn on_response(
        &mut self,
        machine: &SimulatedHost,
        log_end_at_request: LogIndex,
        operation: &Operation,
        response: &Result<OperationResponse, OperationError>,
    ) {
        if let Some(daemon) = &machine.daemon
            && !responses::is_missing_permission(
                machine.config.operator.as_ref(),
                operation,
                response,
            )
        {
            self.responses.record_response(
                machine.config.node,
                daemon.cluster(),
                log_end_at_request,
                operation,
                response,
            );
        }
    }

    /// Returns the log events since the last call.
    pub(crate) fn take_trigger_events(&mut self) -> Vec<TriggerEvent> {
        core::mem::take(&mut self.trigger_events)
    }

    /// Returns the cap of the group.
    pub(crate) fn current_cap(&self) -> u32 {
        cap::limit(&self.newest_state)
    }

    /// Counts the services that are down, and compares those taken down with the leader's permits.
    pub(crate) fn sample(&mut self, hosts: &[SimulatedHost], leader: Option<&Node>) {
        let Some(daemon) = leader else { return };
        let cluster = daemon.cluster();
        let group = cluster.groups().get(&group());
        let is_counted =
            |machine: &&SimulatedHost| group.is_some_and(|group| group.counts(machine.config.node));
        let down_count =
            hosts.iter().filter(|machine| !machine.service.serves()).filter(is_counted).count();
        if !cluster.permits().is_empty() {
            self.peak_down_count = self.peak_down_count.max(down_count);
        }
        let ground_truth_result =
            cap::check_ground_truth(cluster, hosts, &self.fenced_nodes, &self.returning_nodes);
        self.check(ground_truth_result);
    }

    /// Checks a host after the outputs of an input have taken effect.
    pub(crate) fn check_host(
        &mut self,
        now: Instant,
        hosts: &[SimulatedHost],
        host: Host,
        trace: &mut Trace,
    ) {
        if self.is_sampled {
            return;
        }
        self.record_availability(now, hosts, host);
        let Some(machine) = hosts.get(host) else { return };
        if !machine.service.taken_down {
            self.returning_nodes.remove(&machine.config.node);
        }
        let Some(daemon) = &machine.daemon else { return };
        self.check(
            self.forged_release
                .map_or(Ok(()), |forged| publishers::check(host, machine, daemon, forged)),
        );
        let election_result = self.elections.check_single_leader(host, daemon);
        self.check(election_result);
        let cluster = daemon.cluster();
        let position = (machine.daemon_run, cluster.applied());
        if self.last_checked.insert(host, position) != Some(position) {
            match self.states.check(host, cluster) {
                Ok(hash) => {
                    trace.record_content(now, 7, hash.as_ref().map_or(&[], |hash| &hash[..]))
                }
                Err(reason) => self.fail(&reason),
            }
            self.record_committed_begins(cluster);
        }
        let responses_result = self.responses.check(&self.newest_state);
        self.check(responses_result);
    }

    /// Checks a host whose service has changed.
    pub(crate) fn on_service_changed(&mut self, now: Instant, hosts: &[SimulatedHost], host: Host) {
        if self.is_sampled {
            return;
        }
        self.record_availability(now, hosts, host);
        let ground_truth_result = cap::check_ground_truth(
            &self.newest_state,
            hosts,
            &self.fenced_nodes,
            &self.returning_nodes,
        );
        self.check(ground_truth_result);
        self.check(canary::check_agent(&self.newest_state, host, &hosts[host]));
    }

    /// Checks an action that a host's agent is about to take.
    pub(crate) fn on_service_action(
        &mut self,
        now: Instant,
        hosts: &[SimulatedHost],
        host: Host,
        slot: Slot,
        action: &ServiceAction,
    ) {
        let Some(machine) = hosts.get(host).filter(|_| !self.is_sampled) else { return };
        if let ServiceAction::Start { release } = action {
            let result = durability::check_start(host, machine, &group(), *release);
            self.check(result);
            let result = self.tasks.check_service_start(&self.newest_state, host, *release);
            self.check(result);
        }
        if !machine.shares_socket() {
            self.check(users::check_action(host, machine.instance(slot), action));
        }
        self.check(port::check(host, machine.instance(slot), action));
        if slot == machine.service.slot {
            self.check(self.daemon_starts.check(now, (host, machine), action));
        }
        let maintenance_result = maintenance::check(self, machine, host, action);
        self.check(maintenance_result);
        let group = self.newest_state.groups().get(&group());
        if !group.is_some_and(|it| it.counts(machine.config.node)) {
            // A holder that returns from an absence takes its first step before it counts again.
            if matches!(action, ServiceAction::Start { .. }) {
                let two_steps_result = two_steps::check(self, machine, now, host, action);
                self.check(two_steps_result);
            }
            return;
        }
        if machine.side_by_side().is_some() {
            self.record_instances(now, machine, host);
            self.check(self.check_handover(machine, (host, slot), action));
            self.check(warm_up::check(machine, (host, slot), action));
            self.check(self.check_switch_step(machine, (host, slot), action));
        }
        if slot != machine.service.slot {
            let drain_result = self.drains.check(now, (host, slot), machine, action);
            return self.check(drain_result);
        }
        // A stale service that maintenance has taken out of use is replaced without a further
        // permit.
        let step =
            site::service_permit(&self.newest_state, machine.config.node).and_then(|it| it.step());
        if *action == ServiceAction::Stop && machine.service.is_out() && step.is_none() {
            return;
        }
        let two_steps_result = two_steps::check(self, machine, now, host, action);
        self.check(two_steps_result);
        if !machine.service.is_disruptive(action) {
            return;
        }
        let drain_result = self.drains.check(now, (host, slot), machine, action);
        self.check(drain_result);
        self.check(hooks::check_action(host, machine, action));
        let admission_result = admission::check(self, now, hosts, host);
        self.check(admission_result);
        if let Some(permit) = site::service_permit(&self.newest_state, machine.config.node) {
            let result = durability::check_take_down(host, machine, permit);
            self.used_permits.insert(permit.id);
            self.check(result);
        }
    }
}

/// Returns the permit that this disk write records as begun, if any.
fn begun_permit(key: &DiskKey, value: Option<&[u8]>) -> Option<PermitId> {
    match key {
        DiskKey::Journal(name) if *name == group() => {
            codec::decode::<Journal>(value?).ok()?.begun_permit()
        }
        DiskKey::Maintenance => codec::decode::<Option<PermitId>>(value?).ok()?,
        _ => None,
    }
}

/// Decodes only the frames that the checker needs: join requests, consensus messages, and proposals
/// to the leader. Most frames are of other kinds, and are skipped without decoding.
fn decode_relevant(frame: &[u8]) -> Option<Message> {
    // The first byte is the version, the second one the variant.
    const APPLY: u8 = 1;
    const VOTER: u8 = 5;
    const PROPOSE: u8 = 7;
    if !matches!(frame.get(1), Some(&(APPLY | VOTER | PROPOSE))) {
        return None;
    }
    codec::decode(frame).ok()
}

#[cfg(test)]
mod tests {
    use baton_base::rng::Rng;
    use baton_rollout::log::command::JoinCandidate;
    use baton_rollout::log::signed_command::{CommandAuthor, SignedCommand};

    use super::*;
    use crate::run::mesh::{MeshFixture, TokenVoters};
    use crate::run::shape::MeshShape;

    /// If the number of a variant changed, the checker would silently ignore its frames.
    #[test]
    fn checker_decodes_the_intended_message_variants() {
        let mut rng = Rng::new(1);
        let config = MeshFixture::new(&mut rng).config(
            1,
            &TokenVoters::default(),
            &MeshShape::calm(3),
            &mut rng,
        );
        let apply = Message::Apply(JoinCandidate {
            certificate: config.certificate,
            name: config.name,
            zone: None,
            addresses: Vec::new(),
            incarnation: Incarnation(1),
        });
        let author = CommandAuthor { mesh: config.mesh, key: &config.key, operator: None };
        let live = ClusterCommand::Live { incarnation: Incarnation(1) };
        let propose = Message::Propose(SignedCommand::sign(author, 0, LogIndex(1), live));
        for message in [apply, propose] {
            assert_eq!(decode_relevant(&codec::encode(&message)), Some(message));
        }
        // Golden encoding of a voter's "append".
        let frame = [1, 5, 1, 2, 4, 5, 3, 0, 7, 2, 6, 1, 3, 8, 1, 2, 0xaa, 0xbb];
        assert!(matches!(decode_relevant(&frame), Some(Message::Voter(_))));
    }
}
