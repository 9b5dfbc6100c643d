//! Test harness for a node that holds a permit or is about to. It plays the log, the disk and the
//! service for one agent, and records the agent's outputs.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::{mesh, web};
use crate::controller::{Assignment, BalancerInstruction, HeldPermit, ServiceAction};
use crate::desired_state::DesiredState;
use crate::releases::{ManifestContents, StoreCommand, StoreEvent};
use crate::service::{Connections, ServiceEvent};
use crate::{Agent, Input, Output};
use baton_base::codec;
use baton_base::disk::{DiskKey, WriteToken};
use baton_base::id::{
    ChunkHash, GroupName, Incarnation, LogIndex, Nonce, PermitId, ReleaseId, RolloutId, Sequence,
};
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::rng::Rng;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_release::header::{Header, SignHeader as _, SourceKind};
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::maintenance::agent::HeldMaintenance;
use baton_rollout::permit::journal::{Journal, JournalStep};
use baton_rollout::permit::state::PermitPhase;
use baton_rollout::tests::test_signer;
use baton_spec::service::ServiceSpec;

pub(super) const INCARNATION: Incarnation = Incarnation(2);
/// Begun by the previous incarnation.
pub(super) const EARLIER: PermitPhase =
    PermitPhase::Begun { incarnation: Incarnation(1), nonce: EARLIER_NONCE };
pub(super) const EARLIER_NONCE: Nonce = Nonce(3);
pub(super) const PERMIT: PermitId = PermitId { granted_at: LogIndex(9), ordinal: 0 };

pub(super) fn signed(sequence: u64) -> SignedHeader {
    let header = Header {
        service: "web".parse().unwrap(),
        version: format!("v{sequence}").parse().unwrap(),
        sequence: Sequence(sequence),
        expires: None,
        manifest_pieces: vec![ChunkRef { hash: ChunkHash([7; 32]), len: 10 }],
        size_bytes: 0,
        file_count: 0,
        ready_path: None,
        is_grpc: false,
        has_once_worker: false,
        source_kind: SourceKind::Project,
        blocked_paths: Vec::new(),
        intended_responses: Default::default(),
        build: None,
        jobs: Vec::new(),
        has_assets: false,
        tasks: Vec::new(),
        origin: None,
    };
    test_signer().1.sign(&header)
}

pub(super) fn held_permit(phase: PermitPhase) -> HeldPermit {
    let release = Holder::new_release();
    let rollout = RolloutId::default();
    HeldPermit {
        id: PERMIT,
        rollout,
        release,
        phase,
        has_failed: false,
        may_start: true,
        forces_restart: false,
        is_rollback: false,
        only_prepares: false,
    }
}

/// Node with version 1 installed and version 2 staged.
pub(super) struct Holder {
    pub(super) agent: Agent,
    pub(super) now: Instant,
    pub(super) assignment: Assignment,
    pub(super) incarnation: Incarnation,
    /// Whether the last probe succeeded. Probes succeed until another event happens.
    is_healthy: bool,
    /// Result of each check of a release.
    pub(super) damage: Option<String>,
    /// Pending journal writes, in order, except those that only record a request to begin.
    pub(super) journals: Vec<(WriteToken, Journal)>,
    request_writes: Vec<WriteToken>,
    /// Open permit for maintenance.
    pub(super) maintenance: Option<HeldMaintenance>,
    /// Groups in which the server was out of service before its maintenance.
    pub(super) unhealthy_in: BTreeSet<GroupName>,
    /// Journals of the maintenance to write.
    pub(super) maintenance_writes: Vec<WriteToken>,
    pub(super) level: Level,
    pub(super) actions: Vec<ServiceAction>,
    pub(super) proposals: Vec<ClusterCommand>,
}

impl Holder {
    pub(super) fn new(begun: Option<PermitId>) -> Self {
        Self::with_spec(begun, None)
    }

    /// Like [`Self::new`], with a service definition.
    pub(super) fn with_spec(begun: Option<PermitId>, service: Option<&ServiceSpec>) -> Self {
        Self::with_journal_step(begun.map_or(JournalStep::Nothing, JournalStep::Begun), service)
    }

    pub(super) fn with_journal_step(step: JournalStep, service: Option<&ServiceSpec>) -> Self {
        Self::start(step, service, None)
    }

    /// Creates a node that was in maintenance when its daemon ended.
    pub(super) fn in_maintenance(permit: PermitId) -> Self {
        Self::start(JournalStep::Nothing, None, Some(permit))
    }

    fn start(
        step: JournalStep,
        service: Option<&ServiceSpec>,
        maintenance: Option<PermitId>,
    ) -> Self {
        let [old, new] = [signed(1), signed(2)];
        let journal = Journal { installed: Some(old.id()), step, ..Journal::default() };
        let mut holder = Self {
            agent: Agent::new(
                mesh(),
                INCARNATION,
                [(web(), journal)].into(),
                maintenance,
                [].into(),
                Rng::new(1),
            ),
            now: Instant::ZERO,
            assignment: Assignment {
                member_state: MemberState::Counted,
                installable_release: Some(old.id()),
                catch_up_release: None,
                last_rollout: None,
                min_healthy: Duration::from_secs(1),
                may_skip_min_healthy: false,
                attempt: None,
                held_permit: None,
                is_watched: false,
                has_external_balancer: false,
                may_be_down: false,
                is_retry: false,
                has_hooks: false,
                mixes_files: false,
                target: None,
                persist_paths: Vec::new(),
                has_port: false,
                canary: None,
                outdated_settings: None,
                settings: Default::default(),
                access: Default::default(),
                side_by_side: None,
                slots_changing_port: [false; 2],
                loses_second_port: false,
                leaves_group: false,
                running_release: None,
                standby: None,
                assets_release: None,
                room_release: None,
                has_activation: false,
                upcoming_release: None,
                is_rollback: false,
                shares_failures: false,
                is_last_server: false,
                is_joining: false,
                is_first_release: false,
                visit_rule: Default::default(),
                site: None,
            },
            incarnation: INCARNATION,
            is_healthy: false,
            damage: None,
            journals: Vec::new(),
            request_writes: Vec::new(),
            maintenance: None,
            unhealthy_in: BTreeSet::new(),
            maintenance_writes: Vec::new(),
            level: Level::default(),
            actions: Vec::new(),
            proposals: Vec::new(),
        };
        for header in [old, new] {
            let contents = ManifestContents { chunks: Arc::new([]), service: service.cloned() };
            let present = StoreEvent::Present { header, contents, origin: false };
            holder.handle(Input::Store(present));
        }
        holder
    }

    pub(super) fn old_release() -> ReleaseId {
        signed(1).id()
    }

    pub(super) fn new_release() -> ReleaseId {
        signed(2).id()
    }

    pub(super) fn handle(&mut self, input: Input) {
        if let Input::Service(_, event) = &input {
            self.is_healthy = matches!(event, ServiceEvent::Probed(Ok(())));
        }
        self.agent.handle(self.now, input);
        while let Some(output) = self.agent.poll_output() {
            match output {
                Output::Persist(batch) => {
                    for (key, value) in &batch.writes {
                        if *key == DiskKey::Maintenance {
                            self.maintenance_writes.push(batch.token);
                            continue;
                        }
                        assert_eq!(*key, DiskKey::Journal(web()));
                        let journal: Journal = codec::decode(value.as_ref().unwrap()).unwrap();
                        match journal.step {
                            JournalStep::Asked(..) => self.request_writes.push(batch.token),
                            _ => self.journals.push((batch.token, journal)),
                        }
                    }
                }
                Output::Service(_, action) => self.actions.push(action),
                Output::Propose(command) => self.proposals.push(command),
                Output::Store(StoreCommand::Check { release, .. }) => {
                    let checked = StoreEvent::Checked { release, damage: self.damage.clone() };
                    self.agent.handle(self.now, Input::Store(checked));
                }
                _ => {}
            }
        }
    }

    /// Passes the current assignment and maintenance permit to the agent.
    pub(super) fn sync_log(&mut self) {
        let desired = DesiredState {
            incarnation: Some(self.incarnation),
            assignments: [(web(), self.assignment.clone())].into(),
            maintenance: self.maintenance.clone(),
            level: self.level,
            ..DesiredState::default()
        };
        self.handle(Input::DesiredState(Box::new(desired)));
    }

    pub(super) fn grant(&mut self) {
        self.grant_in_phase(PermitPhase::Granted);
        self.persist_request();
    }

    /// Confirms that the request to begin is on disk.
    pub(super) fn persist_request(&mut self) {
        for token in core::mem::take(&mut self.request_writes) {
            self.handle(Input::Persisted(token));
        }
    }

    pub(super) fn grant_in_phase(&mut self, phase: PermitPhase) {
        self.assignment.held_permit = Some(held_permit(phase));
        self.sync_log();
    }

    pub(super) fn find_running(&mut self, release: Option<ReleaseId>) {
        self.handle(Input::Service(
            Slot::First.with_name(&web()),
            ServiceEvent::Found { running: release },
        ));
        if release.is_some() {
            self.handle(Input::Service(
                Slot::First.with_name(&web()),
                ServiceEvent::Probed(Ok(())),
            ));
        }
    }

    pub(super) fn run_seconds(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.now = self.now.after(Duration::from_millis(250));
            self.handle(Input::Timeout);
            if self.is_healthy {
                self.pass_probe();
            }
        }
    }

    pub(super) fn pass_probe(&mut self) {
        self.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Probed(Ok(()))));
    }

    pub(super) fn fail_probe(&mut self) {
        let failure = ServiceEvent::Probed(Err("no answer in 2s".to_owned().into()));
        self.handle(Input::Service(Slot::First.with_name(&web()), failure));
    }

    /// Reports open connections. `newest` is the age in seconds of the newest one, if it arrived
    /// during the drain.
    pub(super) fn report_connections(&mut self, open: u32, newest: Option<u64>) {
        let count = Connections {
            open,
            newest_age: newest.map(Duration::from_secs),
            last_request_age: None,
        };
        self.handle(Input::Service(
            Slot::First.with_name(&web()),
            ServiceEvent::Connections(count),
        ));
    }

    pub(super) fn condition(&self) -> Option<ServiceCondition> {
        let services = self.agent.report(self.now).services;
        services.get(&web()).map(|service| service.condition.clone())
    }

    pub(super) fn begin_nonce(&self) -> Option<Nonce> {
        self.proposals.iter().rev().find_map(|command| match command {
            ClusterCommand::Begin { nonce, .. } => Some(*nonce),
            _ => None,
        })
    }

    pub(super) fn echo_begin(&mut self) {
        let nonce = self.begin_nonce().unwrap();
        if let Some(held) = &mut self.assignment.held_permit {
            held.phase = PermitPhase::Begun { incarnation: self.incarnation, nonce };
        }
        self.sync_log();
    }

    pub(super) fn persist_journal(&mut self, index: usize) {
        let token = self.journals[index].0;
        self.handle(Input::Persisted(token));
    }

    pub(super) fn has_drained(&self) -> bool {
        self.actions.contains(&ServiceAction::Balance(BalancerInstruction::Drain))
    }

    /// Proceeds until the new process runs but is not ready.
    pub(super) fn start_new_release(&mut self) {
        self.sync_log();
        self.find_running(Some(Self::old_release()));
        self.grant();
        self.echo_begin();
        self.persist_journal(0);
        self.handle(Input::Service(
            Slot::First.with_name(&web()),
            ServiceEvent::Exited { reason: "stopped".into() },
        ));
        self.persist_journal(1);
        let release = Self::new_release();
        self.handle(Input::Service(
            Slot::First.with_name(&web()),
            ServiceEvent::Started { release },
        ));
        let refused = Err(crate::service::ProbeFailure::Closed("connection refused".to_owned()));
        self.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Probed(refused)));
    }

    pub(super) fn has_failed(&self) -> bool {
        self.proposals.iter().any(|command| matches!(command, ClusterCommand::Fail { .. }))
    }

    pub(super) fn has_proved(&self) -> bool {
        let ready = |command: &ClusterCommand| {
            matches!(command, ClusterCommand::Close { proof: CloseProof::Ready { .. }, .. })
        };
        self.proposals.iter().any(ready)
    }

    /// Returns the release and the nonce of a proposed `CloseProof::Serves`.
    pub(super) fn closed_as_serving(&self) -> Option<(ReleaseId, Nonce)> {
        self.proposals.iter().find_map(|command| match command {
            ClusterCommand::Close {
                proof: CloseProof::Serves { release, begin_nonce: begun },
                ..
            } => Some((*release, *begun)),
            _ => None,
        })
    }

    pub(super) fn handed_back(&self) -> bool {
        let never = |command: &ClusterCommand| {
            matches!(command, ClusterCommand::Close { proof: CloseProof::NeverBegan, .. })
        };
        self.proposals.iter().any(never)
    }
}
