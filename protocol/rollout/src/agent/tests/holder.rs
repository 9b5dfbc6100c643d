//! Node that holds a permit or is about to, with the disk and the service of its agent.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::{mesh, web};
use crate::agent::controller::{Assignment, Balance, HeldPermit, ServiceAction};
use crate::agent::desired_state::DesiredState;
use crate::agent::journal::{Journal, JournalStep};
use crate::agent::maintenance::HeldMaintenance;
use crate::agent::releases::{Contents, StoreCommand, StoreEvent};
use crate::agent::report::Condition;
use crate::agent::service::{Connections, ServiceEvent};
use crate::agent::{Agent, Input, Output};
use crate::fleet::command::{CloseProof, Command};
use crate::fleet::group::Standing;
use crate::fleet::permit::PermitPhase;
use crate::fleet::tests::test_signer;
use crate::slot::Slot;
use baton_base::codec;
use baton_base::disk::{DiskKey, WriteToken};
use baton_base::id::{
    ChunkHash, GroupName, Incarnation, LogIndex, Nonce, PermitId, ReleaseId, RolloutId, Sequence,
};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_release::header::Header;
use baton_release::header::SignHeader as _;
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
        manifest: vec![ChunkRef { hash: ChunkHash([7; 32]), len: 10 }],
        size_bytes: 0,
        files: 0,
        ready_path: None,
        is_grpc: false,
        has_once: false,
        closed: Vec::new(),
        intended: Default::default(),
        build: None,
        jobs: Vec::new(),
        has_assets: false,
        tasks: Vec::new(),
        origin: None,
    };
    test_signer().1.sign(&header)
}

pub(super) fn leased(phase: PermitPhase) -> HeldPermit {
    let release = Holder::new_release();
    let rollout = RolloutId::default();
    HeldPermit {
        id: PERMIT,
        rollout,
        release,
        phase,
        failed: false,
        may_start: true,
        restart: false,
        goes_back: false,
        prepares: false,
    }
}

/// Node with version 1 installed and version 2 staged.
pub(super) struct Holder {
    pub(super) agent: Agent,
    pub(super) now: Instant,
    pub(super) assignment: Assignment,
    pub(super) incarnation: Incarnation,
    /// Whether the last probe succeeded. Probes succeed until another event happens.
    well: bool,
    /// Result of each check of a release.
    pub(super) damage: Option<String>,
    /// Journals to write, in order, except those that only record a question.
    pub(super) journals: Vec<(WriteToken, Journal)>,
    questions: Vec<WriteToken>,
    /// Open permit for maintenance.
    pub(super) maintenance: Option<HeldMaintenance>,
    /// Groups in which the server was out of service before its maintenance.
    pub(super) ill_in: BTreeSet<GroupName>,
    /// Journals of the maintenance to write.
    pub(super) maintenance_writes: Vec<WriteToken>,
    pub(super) actions: Vec<ServiceAction>,
    pub(super) proposals: Vec<Command>,
}

impl Holder {
    pub(super) fn new(begun: Option<PermitId>) -> Self {
        Self::of(begun, None)
    }

    /// Creates the same node with a service definition.
    pub(super) fn of(begun: Option<PermitId>, service: Option<&ServiceSpec>) -> Self {
        Self::run_by(begun.map_or(JournalStep::Nothing, JournalStep::Begun), service)
    }

    pub(super) fn run_by(step: JournalStep, service: Option<&ServiceSpec>) -> Self {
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
                standing: Standing::Counted,
                installable: Some(old.id()),
                wanted: None,
                last_rollout: None,
                min_healthy: Duration::from_secs(1),
                attempt: None,
                held: None,
                watched: false,
                is_behind: false,
                may_be_down: false,
                is_retry: false,
                has_hooks: false,
                mixes_files: false,
                target: None,
                persist: Vec::new(),
                has_port: false,
                canary: None,
                outdated: None,
                settings: Default::default(),
                access: Default::default(),
                side_by_side: None,
                moving_slots: [false; 2],
                loses_second: false,
                leaves: false,
                running: None,
                standby: None,
                assets_of: None,
                upcoming: None,
                goes_back: false,
                shares_failures: false,
                is_last: false,
                visit: Default::default(),
                site: None,
            },
            incarnation: INCARNATION,
            well: false,
            damage: None,
            journals: Vec::new(),
            questions: Vec::new(),
            maintenance: None,
            ill_in: BTreeSet::new(),
            maintenance_writes: Vec::new(),
            actions: Vec::new(),
            proposals: Vec::new(),
        };
        for header in [old, new] {
            let contents = Contents { chunks: Arc::new([]), service: service.cloned() };
            let present = StoreEvent::Present { header, contents, origin: false };
            holder.take(Input::Store(present));
        }
        holder
    }

    pub(super) fn old() -> ReleaseId {
        signed(1).id()
    }

    pub(super) fn new_release() -> ReleaseId {
        signed(2).id()
    }

    pub(super) fn take(&mut self, input: Input) {
        if let Input::Service(_, event) = &input {
            self.well = matches!(event, ServiceEvent::Probed(Ok(())));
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
                            JournalStep::Asked(..) => self.questions.push(batch.token),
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

    pub(super) fn told(&mut self) {
        let desired = DesiredState {
            incarnation: Some(self.incarnation),
            assignments: [(web(), self.assignment.clone())].into(),
            maintenance: self.maintenance.clone(),
            ..DesiredState::default()
        };
        self.take(Input::DesiredState(Box::new(desired)));
    }

    pub(super) fn granted(&mut self) {
        self.granted_at(PermitPhase::Granted);
        self.noted();
    }

    /// Confirms that the question is on disk.
    pub(super) fn noted(&mut self) {
        for token in core::mem::take(&mut self.questions) {
            self.take(Input::Persisted(token));
        }
    }

    pub(super) fn granted_at(&mut self, phase: PermitPhase) {
        self.assignment.held = Some(leased(phase));
        self.told();
    }

    pub(super) fn runs(&mut self, release: Option<ReleaseId>) {
        self.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Found { running: release }));
        if release.is_some() {
            self.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Probed(Ok(()))));
        }
    }

    pub(super) fn passes(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.now = self.now.after(Duration::from_millis(250));
            self.take(Input::Timeout);
            if self.well {
                self.probed();
            }
        }
    }

    pub(super) fn probed(&mut self) {
        self.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Probed(Ok(()))));
    }

    pub(super) fn probe_failed(&mut self) {
        let failure = ServiceEvent::Probed(Err("no answer in 2s".to_owned().into()));
        self.take(Input::Service(Slot::First.of(&web()), failure));
    }

    /// Reports open connections. The newest one may have come this many seconds ago, during the drain.
    pub(super) fn counts(&mut self, open: u32, newest: Option<u64>) {
        let count =
            Connections { open, newest: newest.map(Duration::from_secs), last_request: None };
        self.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Connections(count)));
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        let services = self.agent.report(self.now).services;
        services.get(&web()).map(|service| service.condition.clone())
    }

    pub(super) fn asked(&self) -> Option<Nonce> {
        self.proposals.iter().rev().find_map(|command| match command {
            Command::Begin { nonce, .. } => Some(*nonce),
            _ => None,
        })
    }

    pub(super) fn echoed(&mut self) {
        let nonce = self.asked().unwrap();
        if let Some(held) = &mut self.assignment.held {
            held.phase = PermitPhase::Begun { incarnation: self.incarnation, nonce };
        }
        self.told();
    }

    pub(super) fn confirmed(&mut self, at: usize) {
        let token = self.journals[at].0;
        self.take(Input::Persisted(token));
    }

    pub(super) fn drains(&self) -> bool {
        self.actions.contains(&ServiceAction::Balance(Balance::Drain))
    }

    /// Proceeds until the new process runs but is not ready.
    pub(super) fn starts(&mut self) {
        self.told();
        self.runs(Some(Self::old()));
        self.granted();
        self.echoed();
        self.confirmed(0);
        self.take(Input::Service(
            Slot::First.of(&web()),
            ServiceEvent::Exited { reason: "stopped".into() },
        ));
        self.confirmed(1);
        let release = Self::new_release();
        self.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Started { release }));
        let refused =
            Err(crate::agent::service::ProbeFailure::Closed("connection refused".to_owned()));
        self.take(Input::Service(Slot::First.of(&web()), ServiceEvent::Probed(refused)));
    }

    pub(super) fn failed(&self) -> bool {
        self.proposals.iter().any(|command| matches!(command, Command::Fail { .. }))
    }

    pub(super) fn proved(&self) -> bool {
        let ready = |command: &Command| {
            matches!(command, Command::Close { proof: CloseProof::Ready { .. }, .. })
        };
        self.proposals.iter().any(ready)
    }

    /// Returns the release and the `Begin` named when the permit was given back.
    pub(super) fn given_back(&self) -> Option<(ReleaseId, Nonce)> {
        self.proposals.iter().find_map(|command| match command {
            Command::Close { proof: CloseProof::Serves { release, begun }, .. } => {
                Some((*release, *begun))
            }
            _ => None,
        })
    }

    pub(super) fn handed_back(&self) -> bool {
        let never = |command: &Command| {
            matches!(command, Command::Close { proof: CloseProof::NeverBegan, .. })
        };
        self.proposals.iter().any(never)
    }
}
