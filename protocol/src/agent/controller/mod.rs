//! Controller of one service: keeps it running, and moves it from release to release under permits.
//!
//! A holder asks to begin, and moves only when the log's `Begin` echoes its own nonce in time. After a crash the
//! controller asks again, and continues from the process that it finds: no step is stored that can be observed.
//!
//! * `state`: states of the controller, and every transition between them; `timing`: when the clock changes something
//! * [`assignment`]: the part of the log for the service; [`output`]: outputs of the controller; `condition`: its
//!   report
//! * [`withdrawal`]: out of use during maintenance; `weight`: share of the users; `hooks`: commands that change the traffic
//! * `supervision`: without a permit; `permit`: from the grant to the first disruptive step; `replacement`: from the
//!   old release to the new one; `drain`: until no balancer sends to the old one; `readiness`: until the new one is proven
//!   ready

pub mod assignment;
mod condition;
mod drain;
mod hooks;
pub mod output;
pub(super) mod permit;
mod readiness;
mod replacement;
mod state;
mod supervision;
pub(super) mod timing;
mod weight;
pub mod withdrawal;

use std::collections::VecDeque;

use crate::agent::balancer::TrafficUpdate;
use crate::agent::journal::Journal;
use crate::agent::releases::ReleaseManager;
use crate::agent::service::{Process, RestartPolicy, ServiceEvent};
use crate::artifact::service::ServiceSpec;
use crate::failpoint::{self, Failpoint};
use crate::fleet::canary::Weight;
use crate::fleet::command::Command;
use crate::fleet::group::Standing;
use crate::id::{GroupName, Incarnation, Nonce, PermitId, ReleaseId, Round};
use crate::limits::REASON_BYTES_MAX;
use crate::mutant::{self, Mutant};
use crate::text;
use crate::time::Instant;

pub use assignment::{Assignment, HeldPermit};
use hooks::HookRun;
pub use output::{Balance, ControllerOutput, ServiceAction, TrafficHook};
use permit::ECHO_MAX;
use state::{AfterRecording, ServiceState};
use withdrawal::{Usage, Withdrawal};

/// External state that the controller needs.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    /// Current time.
    pub now: Instant,
    /// Incarnation of the node, once the log has confirmed it.
    pub incarnation: Option<Incarnation>,
    /// Last round in which a leader asked this node.
    pub round: Round,
    /// Releases on this node, with their service definitions.
    pub library: &'a ReleaseManager,
}

/// Controller of one service on this node.
#[derive(Debug)]
pub struct ServiceController {
    group: GroupName,
    assignment: Assignment,
    journal: Journal,
    process: Process,
    restart: RestartPolicy,
    state: ServiceState,
    target: Option<ReleaseId>,
    /// Permit under which this incarnation has stopped the service, or found it stopped. Any process since then was
    /// started anew.
    renewed: Option<PermitId>,
    /// Names of the settings that the node has changed since the service was started.
    outdated: Option<String>,
    /// Last instruction to the balancer, and the last round in which a leader had asked before it.
    balance: Option<(Balance, Round)>,
    /// Time of that instruction, or the end of its hook.
    told_at: Instant,
    /// Weight that the balancer was told last.
    weight: Weight,
    hook: Option<HookRun>,
    /// Latest traffic update from the leader, and its arrival.
    traffic_update: Option<(Instant, TrafficUpdate)>,
    handed_back: Option<PermitId>,
    repeat_at: Instant,
    wake_at: Option<Instant>,
    /// Use of the service that the node's maintenance allows.
    usage: Usage,
    withdrawal: Option<Withdrawal>,
    /// When the deadline of the current step was first seen to have passed.
    overdue: Option<Instant>,
    /// Number of journals that are not on disk yet.
    writes: u32,
    /// Nonce of the last request to begin.
    nonce: Nonce,
    outputs: VecDeque<ControllerOutput>,
}

impl ServiceController {
    /// Creates a controller that continues from its journal and process. Its requests have higher numbers than `nonce`.
    pub fn new(
        group: GroupName,
        assignment: Assignment,
        journal: Journal,
        process: Process,
        nonce: Nonce,
        usage: Usage,
    ) -> Self {
        let mut controller = Self {
            group,
            assignment,
            journal,
            process,
            restart: RestartPolicy::default(),
            state: ServiceState::Steady,
            target: None,
            renewed: None,
            outdated: None,
            balance: None,
            told_at: Instant::ZERO,
            weight: Weight::FULL,
            hook: None,
            traffic_update: None,
            handed_back: None,
            repeat_at: Instant::ZERO,
            wake_at: None,
            usage: if usage == Usage::InUse { usage } else { Usage::Undecided },
            withdrawal: None,
            overdue: None,
            writes: 0,
            nonce,
            outputs: VecDeque::new(),
        };
        controller.restore_weight();
        // While an agent-check is down, the balancer keeps its last answer. If that may have been a drain, nothing is
        // sent until the process is known: the permit may be closed by now, and a wrong guess would take a working
        // service out.
        if controller.journal.begun().is_none() {
            controller.tell_balancer(Instant::ZERO, Round::default(), Balance::Up);
        }
        controller
    }

    /// Returns the process state, when the node leaves the group.
    pub fn into_process(self) -> Process {
        self.process
    }

    /// Handles a new assignment.
    pub fn assign(&mut self, at: Context<'_>, assignment: Assignment) {
        // New members need no permit, so only a new or resumed rollout revives their dead service.
        if assignment.attempt > self.assignment.attempt && assignment.standing == Standing::New {
            self.restart.reset();
        }
        self.assignment = assignment;
        self.advance(at);
    }

    /// Handles an event of the runtime.
    pub fn observe(&mut self, at: Context<'_>, event: &ServiceEvent) {
        let was_running = self.process.release().is_some();
        let is_to_run = self.state.is_to_run();
        self.suspect(at);
        self.process.observe(at.now, event);
        match event {
            ServiceEvent::Outdated(changed) => {
                // The log shortens the text in the same way. Otherwise it would be proposed again and again.
                let shorten = |names: &String| text::shorten(names, REASON_BYTES_MAX);
                self.outdated = changed.as_ref().map(shorten);
            }
            ServiceEvent::Started { .. } => self.outdated = None,
            ServiceEvent::HookEnded(result) => self.hook_ended(at.now, result),
            _ => {}
        }
        match (&mut self.state, event) {
            (ServiceState::Draining { quiet, .. }, ServiceEvent::Connections(count)) => {
                *quiet = *count == 0;
            }
            (_, ServiceEvent::Connections(count)) => {
                if let Some(withdrawal) = &mut self.withdrawal {
                    withdrawal.quiet = *count == 0;
                }
            }
            (_, ServiceEvent::GivenUp { .. }) => self.restart.give_up(),
            (_, ServiceEvent::Exited { .. } | ServiceEvent::StartFailed { .. })
                if was_running && is_to_run =>
            {
                self.restart.ended(at.now);
            }
            (_, ServiceEvent::Probed(Ok(()))) if is_to_run => self.restart.reset(),
            _ => {}
        }
        self.advance(at);
    }

    /// Returns the open permit of the service.
    pub fn permit(&self) -> Option<PermitId> {
        self.assignment.held.as_ref().map(|held| held.id)
    }

    /// Continues once the oldest pending journal is on disk.
    pub fn persisted(&mut self, at: Context<'_>) {
        self.writes = self.writes.saturating_sub(1);
        if let ServiceState::Recording(after) = self.state
            && self.writes == 0
        {
            match after {
                AfterRecording::Ask | AfterRecording::Adopt => self.enter(ServiceState::Steady),
                AfterRecording::Move { asked_at, untouched }
                    if at.now.since(asked_at) > ECHO_MAX && !mutant::active(Mutant::LateEcho) =>
                {
                    self.come_too_late(at, untouched);
                }
                AfterRecording::Move { .. } => {
                    failpoint::reach(Failpoint::BegunRecorded);
                    self.move_on(at);
                }
                AfterRecording::Start => self.start(),
            }
        }
        self.advance(at);
    }

    /// Returns the next output.
    pub fn poll_output(&mut self) -> Option<ControllerOutput> {
        self.outputs.pop_front()
    }

    /// Returns releases that must stay on disk for this controller.
    pub fn needs(&self) -> impl Iterator<Item = ReleaseId> {
        let held = self.assignment.held.as_ref().map(|held| held.release);
        let all = [self.journal.installed, self.process.release(), self.target, held];
        all.into_iter().chain([self.assignment.installable]).flatten()
    }

    fn installed_ready_since(&self) -> Option<Instant> {
        self.journal.installed.and_then(|release| self.process.ready_since(release))
    }

    /// Returns the definition of the service that drains, or else of the target.
    fn spec<'a>(&self, library: &'a ReleaseManager) -> Option<&'a ServiceSpec> {
        let release = match self.state {
            ServiceState::Draining { .. } => self.process.release(),
            _ => self.target,
        };
        release.and_then(|release| library.service(release))
    }

    fn service(&mut self, action: ServiceAction) {
        self.outputs.push_back(ControllerOutput::Service(action));
    }

    fn propose(&mut self, command: Command) {
        self.outputs.push_back(ControllerOutput::Propose(command));
    }

    fn record(&mut self, after: AfterRecording) {
        self.enter(ServiceState::Recording(after));
        self.persist();
    }

    fn persist(&mut self) {
        self.writes += 1;
        self.outputs.push_back(ControllerOutput::Persist(self.journal));
    }
}
