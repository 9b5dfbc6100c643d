//! Controller of one service: keeps it running, and moves it from release to release.
//!
//! Taking the service out of use needs a permit from the leader; a node that has one is a holder. A
//! holder proposes `Begin`, and acts only if the log echoes its nonce in time. After a crash, the
//! new incarnation (run of the daemon) repeats that handshake and continues from the process that
//! it finds. The journal on disk stores no step that can be observed instead.
//!
//! A node can have two slots for a service. The active slot serves users, and the spare slot lets a
//! new release start beside the old one.
//!
//! - Core: `state` (states and transitions), `timing`, `instance` (the service in one slot),
//!   [`assignment`] (input from the log), [`output`] and `condition` (the reported status).
//! - Without a permit: `supervision`, `catch_up` (after a missed rollout), `first_release`,
//!   `probe_failure` (failed probes and crashes) and [`withdrawal`] (maintenance).
//! - Under a permit, in order: `permit`, `replacement`, `drain`, `readiness` and `visit` (test
//!   requests to the new instance).
//! - Traffic: `traffic` (instructions to the balancers), `weight` and `hooks`.
//! - Two slots: `side_by_side` and `spare`.
//! - Special cases: `preparation` (static files and disk space for a new release), `workers`,
//!   `file_switch` (releases without a process), `settings` and `vacancy` (a new port, or leaving
//!   the group).

pub mod assignment;
mod catch_up;
mod condition;
mod drain;
mod file_switch;
mod first_release;
mod hooks;
mod instance;
pub mod output;
mod permit;
mod preparation;
mod probe_failure;
mod readiness;
mod replacement;
mod settings;
mod side_by_side;
mod spare;
mod state;
mod supervision;
mod timing;
mod traffic;
mod vacancy;
mod visit;
mod weight;
mod withdrawal;
mod workers;

use core::time::Duration;
use std::collections::VecDeque;

use crate::releases::ReleaseManager;
use crate::service::{InstanceProcess, ProbeFailure, ServiceEvent};
pub use assignment::{Assignment, HeldPermit, VariableAccess};
use baton_base::failpoint::Failpoint;
use baton_base::id::{
    GroupName, Incarnation, Nonce, PermitId, ReleaseId, RevisionId, RolloutId, Round,
};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::Mutant;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_base::{failpoint, mutant, text};
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::{FilesReport, NOTES_MAX};
use baton_rollout::health::state::CrashReport;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::maintenance::agent::ServiceUsage;
use baton_rollout::permit::journal::Journal;
use baton_rollout::permit::timing::ECHO_TIMEOUT;
use baton_spec::service::ServiceSpec;
use baton_traffic::balancer::reading::TrafficUpdate;
use drain::Drain;
use first_release::FirstRelease;
use instance::Instance;
pub use output::{BalancerInstruction, ControllerOutput, ServiceAction, TrafficHook};
use preparation::PreparationStep;
use readiness::start_timeout;
use spare::SpareState;
use state::{AfterRecording, ServiceState};
use visit::ServiceVisits;

/// External state that the controller needs.
#[derive(Clone, Copy, Debug)]
pub struct ControllerContext<'a> {
    pub now: Instant,
    /// Incarnation of the node, once the log has confirmed it.
    pub incarnation: Option<Incarnation>,
    /// Whether the daemon has just started, and still waits for an up-to-date log.
    pub awaits_log: bool,
    /// Last report round that this node has seen.
    pub round: Round,
    /// Releases on this node, with their service definitions.
    pub release_manager: &'a ReleaseManager,
}

#[derive(Debug)]
pub struct ServiceController {
    group: GroupName,
    assignment: Assignment,
    journal: Journal,
    /// Instance that serves, or is meant to.
    active: Instance,
    /// Instance in the other slot, where the node has two.
    spare: Instance,
    spare_state: SpareState,
    assets: PreparationStep,
    room: PreparationStep,
    /// Upcoming release whose copy was requested.
    copied_ahead: Option<ReleaseId>,
    state: ServiceState,
    target: Option<ReleaseId>,
    /// Revision of the settings that the target was to have when it was chosen.
    target_settings: RevisionId,
    /// Permit under which this incarnation has stopped the service, or found it stopped. Any
    /// process since then was started anew.
    restarted_under: Option<PermitId>,
    /// Latest traffic update from the leader, and its arrival.
    traffic_update: Option<(Instant, TrafficUpdate)>,
    /// Permit that this node has proposed to close as never begun.
    handed_back: Option<PermitId>,
    /// When to repeat the pending proposal.
    repeat_at: Instant,
    wake_at: Option<Instant>,
    /// Use of the service that the node's maintenance allows.
    usage: ServiceUsage,
    /// Drain for the maintenance.
    withdrawal: Option<Drain>,
    /// When the deadline of the current step was first seen to have passed.
    overdue_since: Option<Instant>,
    /// Whether `after_ready` was failing already when the current permit began.
    had_hook_failure_before_update: bool,
    /// Connections that were still open when the last drain under the current permit ended.
    connections_left_open: u32,
    crashes: Option<CrashReport>,
    /// Notes on users' files, with the rollout in which they were made.
    notes: Option<(RolloutId, Vec<String>)>,
    is_unadopt_interrupted: bool,
    /// Whether a balancer checks only the whole server, and so cannot tell the slots apart.
    is_checked_as_whole: bool,
    files_report: FilesReport,
    /// Time for which the active instance must be ready.
    min_healthy: Duration,
    visits: ServiceVisits,
    /// Time by which the process that was started last must be ready.
    ready_deadline: Instant,
    /// Whether the `baton.toml` of the release that was started last names its `ready.deadline`.
    has_explicit_deadline: bool,
    first_release: Option<FirstRelease>,
    /// Whether the machine shuts down. No step succeeds then, and no release is to blame for that.
    is_shutting_down: bool,
    /// Number of journals that are not on disk yet.
    pending_writes: u32,
    /// Nonce of the last request to begin.
    nonce: Nonce,
    outputs: VecDeque<ControllerOutput>,
}

impl ServiceController {
    /// Creates a controller that continues from its journal and process. Its requests use nonces
    /// above `nonce`.
    pub fn new(
        group: GroupName,
        assignment: Assignment,
        journal: Journal,
        processes: [InstanceProcess; 2],
        nonce: Nonce,
        usage: ServiceUsage,
    ) -> Self {
        let journal = match assignment.side_by_side {
            Some(_) => journal,
            None => Journal { slot: Slot::First, spare: None, ..journal },
        };
        let instance = |slot: Slot| Instance::new(slot, slot.pick(processes.each_ref()).clone());
        let mut controller = Self {
            group,
            assignment,
            journal,
            active: instance(journal.slot),
            spare: instance(journal.slot.other()),
            spare_state: SpareState::InUse,
            assets: PreparationStep::default(),
            room: PreparationStep::default(),
            copied_ahead: None,
            state: ServiceState::Steady,
            target: None,
            target_settings: RevisionId::default(),
            restarted_under: None,
            traffic_update: None,
            handed_back: None,
            repeat_at: Instant::ZERO,
            wake_at: None,
            usage: if usage == ServiceUsage::InUse { usage } else { ServiceUsage::Undecided },
            withdrawal: None,
            overdue_since: None,
            had_hook_failure_before_update: false,
            connections_left_open: 0,
            crashes: None,
            notes: None,
            is_unadopt_interrupted: false,
            is_checked_as_whole: false,
            files_report: FilesReport::default(),
            min_healthy: Duration::MAX,
            visits: ServiceVisits::default(),
            ready_deadline: Instant::ZERO,
            has_explicit_deadline: false,
            first_release: None,
            is_shutting_down: false,
            pending_writes: 0,
            nonce,
            outputs: VecDeque::new(),
        };
        controller.restore_weight();
        controller.announce_roles();
        // While an agent-check is down, the balancer keeps its last answer. If that may have been a
        // drain, nothing is sent until the process is known: the permit may be closed by now, and a
        // wrong guess would take a working service out.
        if controller.journal.begun_permit().is_none() {
            controller.instruct_balancer(Instant::ZERO, Round::default(), BalancerInstruction::Up);
        }
        controller
    }

    /// Returns the process of each slot, when the node leaves the group.
    pub fn into_processes(self) -> [InstanceProcess; 2] {
        match self.active.slot {
            Slot::First => [self.active.process, self.spare.process],
            Slot::Second => [self.spare.process, self.active.process],
        }
    }

    pub fn assign(&mut self, context: ControllerContext<'_>, assignment: Assignment) {
        // New members need no permit, so only a new or resumed rollout revives their dead service.
        if assignment.attempt > self.assignment.attempt
            && assignment.member_state == MemberState::New
        {
            self.active.restart_policy.reset();
        }
        if assignment.attempt > self.assignment.attempt {
            self.spare.restart_policy.reset();
            self.active.visits.clear_failure();
            self.spare.visits.clear_failure();
        }
        // A rollback uses a shorter `min_healthy`. When the normal value returns, it must not make
        // the last servers unavailable again.
        if self.assignment.min_healthy < assignment.min_healthy && self.assignment.is_rollback {
            self.active.proven_since = self.installed_ready_since().filter(|ready_since| {
                context.now.since(*ready_since) >= self.assignment.min_healthy
            });
        }
        if assignment.last_rollout != self.assignment.last_rollout {
            self.notes = None;
            self.forget_visits();
        }
        self.assignment = assignment;
        self.advance(context);
    }

    pub fn observe(&mut self, context: ControllerContext<'_>, slot: Slot, event: &ServiceEvent) {
        self.expire_readiness(context);
        self.is_shutting_down |=
            matches!(event, ServiceEvent::Probed(Err(ProbeFailure::ShuttingDown)))
                && !mutant::active(Mutant::ShutdownBlamed);
        match (&mut self.state, event) {
            (_, ServiceEvent::AssetsShared(release, result)) => {
                self.assets.finish(context.now, *release, result)
            }
            (_, ServiceEvent::RoomChecked(release, result)) => {
                self.room.finish(context.now, *release, &result.clone().map_err(|it| it.reason))
            }
            (_, ServiceEvent::Visited(number, result)) => {
                self.on_visited(context, slot, *number, result)
            }
            (_, ServiceEvent::Note(note)) => self.add_note(note),
            (_, ServiceEvent::CheckedAsWhole(value)) => self.is_checked_as_whole = *value,
            (_, ServiceEvent::ExplicitDeadline(value)) => self.has_explicit_deadline = *value,
            (_, ServiceEvent::HalfGivenBack(value)) => self.is_unadopt_interrupted = *value,
            (_, ServiceEvent::StartedWith(_) | ServiceEvent::Overrides(_)) => {
                self.replay_settings_event(slot, event)
            }
            (step, ServiceEvent::Workers(state)) => {
                let is_new_start = matches!(step, ServiceState::Probing { .. });
                let instance =
                    if slot == self.active.slot { &mut self.active } else { &mut self.spare };
                instance.workers.observe(context.now, state, self.assignment.min_healthy);
                match is_new_start {
                    true => instance.recurring_worker_failures = Default::default(),
                    false => instance.recurring_worker_failures.observe(context.now, state),
                }
            }
            _ if slot != self.active.slot => {
                self.count_crash(slot, event);
                self.observe_spare(context.now, event);
            }
            // A file switch stops nothing first, so it can overtake a restart of the release
            // before.
            (
                ServiceState::Starting,
                ServiceEvent::Started { release } | ServiceEvent::StartFailed { release, .. },
            ) if self.journal.installed != Some(*release) => {}
            // This answers a `Stop` whose process had already ended, or had failed to start.
            (ServiceState::Starting, ServiceEvent::Exited { .. })
                if matches!(self.active.process, InstanceProcess::Starting { .. }) => {}
            (ServiceState::Draining(drain), ServiceEvent::Connections(count)) => {
                drain.record_connections(*count)
            }
            (_, ServiceEvent::Connections(count)) => {
                if let Some(withdrawal) = &mut self.withdrawal {
                    withdrawal.record_connections(*count);
                }
            }
            _ => {
                if let ServiceEvent::Started { release } = event {
                    self.ready_deadline =
                        context.now.after(start_timeout(context.release_manager.service(*release)));
                }
                self.count_crash(slot, event);
                self.observe_first_release(context.now, event);
                self.active.observe(context.now, event, self.state.should_run());
            }
        }
        self.advance(context);
    }

    fn add_note(&mut self, note: &str) {
        let Some(rollout) = self.assignment.last_rollout else { return };
        let mut notes = self
            .notes
            .take()
            .filter(|(notes_rollout, _)| *notes_rollout == rollout)
            .unwrap_or_default()
            .1;
        if notes.len() < NOTES_MAX {
            notes.push(text::shorten(note, REASON_BYTES_MAX / 2));
        }
        self.notes = Some((rollout, notes));
    }

    pub fn permit(&self) -> Option<PermitId> {
        self.assignment.held_permit.as_ref().map(|held| held.id)
    }

    /// Continues once the oldest pending journal is on disk.
    pub fn on_persisted(&mut self, context: ControllerContext<'_>) {
        self.pending_writes = self.pending_writes.saturating_sub(1);
        if let ServiceState::Recording(next_step) = self.state
            && self.pending_writes == 0
        {
            match next_step {
                AfterRecording::Request | AfterRecording::Adopt => self.enter(ServiceState::Steady),
                AfterRecording::Move { requested_at: asked_at, untouched }
                    if context.now.since(asked_at) > ECHO_TIMEOUT
                        && !mutant::active(Mutant::LateEcho) =>
                {
                    self.retry_after_late_echo(context, untouched);
                }
                AfterRecording::Move { .. } => {
                    failpoint::reach(Failpoint::BegunRecorded);
                    self.continue_replacement(context);
                }
                AfterRecording::Start if self.is_start_outdated() => {
                    self.enter(ServiceState::Steady)
                }
                AfterRecording::Start => self.start(),
                AfterRecording::Shift => self.on_shifted(context),
            }
        }
        self.advance(context);
    }

    pub fn poll_output(&mut self) -> Option<ControllerOutput> {
        self.outputs.pop_front()
    }

    /// Returns releases that must stay on disk for this controller.
    pub fn needed_releases(&self) -> impl Iterator<Item = ReleaseId> {
        let permit_release = self.assignment.held_permit.as_ref().map(|held| held.release);
        let releases =
            [self.journal.installed, self.active.process.release(), self.target, permit_release];
        releases
            .into_iter()
            .chain([
                self.assignment.installable_release,
                self.assignment.catch_up_release,
                self.spare.process.release(),
            ])
            .flatten()
    }

    fn installed_ready_since(&self) -> Option<Instant> {
        self.journal.installed.and_then(|release| self.active.process.ready_since(release))
    }

    fn target_spec<'a>(&self, release_manager: &'a ReleaseManager) -> Option<&'a ServiceSpec> {
        release_manager.service(self.target?)
    }

    fn act_on_active(&mut self, action: ServiceAction) {
        self.outputs.push_back(self.active.action(action));
    }

    fn propose(&mut self, command: ClusterCommand) {
        self.outputs.push_back(ControllerOutput::Propose(command));
    }

    fn write_journal_then(&mut self, next_step: AfterRecording) {
        self.enter(ServiceState::Recording(next_step));
        self.persist();
    }

    fn persist(&mut self) {
        self.pending_writes += 1;
        self.outputs.push_back(ControllerOutput::Persist(self.journal));
    }
}
