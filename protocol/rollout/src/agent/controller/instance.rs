//! Instance of a service: the process in one slot, and what its balancers were told.

use crate::agent::releases::ReleaseManager;
use crate::agent::report::{Condition, MemoryShortage, OVERRIDES_MAX};
use crate::agent::service::{Process, RestartPolicy, ServiceEvent};
use crate::fleet::canary::Weight;
use crate::slot::Slot;
use baton_base::id::{ReleaseId, RevisionId, Round};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;
use baton_base::time::Instant;
use baton_spec::service::ServiceSpec;

use super::ailment::Ailment;
use super::hooks::HookRun;
use super::output::{Balance, ControllerOutput, ServiceAction};
use super::visit::Visitor;
use super::workers::{WorkerHealth, WorkerRelapses};

/// Instance of a service.
#[derive(Debug)]
pub(super) struct Instance {
    pub(super) slot: Slot,
    pub(super) process: Process,
    pub(super) restart: RestartPolicy,
    pub(super) ailment: Ailment,
    /// Cause of the last end since baton's own start of the process, after which its supervisor has started it again.
    crash: Option<String>,
    /// Start of a series of successful probes that a rollback has accepted as proof.
    pub(super) proven_since: Option<Instant>,
    /// Names of the settings that the node has changed since the process was started.
    pub(super) outdated: Option<String>,
    /// Whether an earlier daemon has made the last start. A new `persist` or `node.toml` always comes with a new daemon.
    is_inherited: bool,
    /// Revision of the group's settings with which the process was last started.
    pub(super) revision: RevisionId,
    /// Names of the group's settings that the server overrides.
    pub(super) overrides: Vec<String>,
    pub(super) shortage: Option<MemoryShortage>,
    /// Warning that another program has the port of the process.
    pub(super) foreign_port: Option<String>,
    /// Last instruction to the balancer, and the last round in which a leader had asked before it.
    pub(super) balance: Option<(Balance, Round)>,
    /// Time of that instruction, or the end of its hook.
    pub(super) told_at: Instant,
    /// Weight that the balancer was told last.
    pub(super) weight: Weight,
    pub(super) hook: Option<HookRun>,
    pub(super) workers: WorkerHealth,
    pub(super) worker_relapses: WorkerRelapses,
    pub(super) visitor: Visitor,
}

impl Instance {
    pub(super) fn new(slot: Slot, process: Process) -> Self {
        Self {
            slot,
            process,
            restart: RestartPolicy::default(),
            ailment: Ailment::default(),
            proven_since: None,
            outdated: None,
            is_inherited: true,
            revision: RevisionId::default(),
            overrides: Vec::new(),
            shortage: None,
            foreign_port: None,
            balance: None,
            told_at: Instant::ZERO,
            weight: Weight::FULL,
            hook: None,
            workers: WorkerHealth::default(),
            worker_relapses: WorkerRelapses::default(),
            visitor: Visitor::default(),
            crash: None,
        }
    }

    /// Handles an event of the runtime. If the process `is_to_run`, its end is a failure.
    pub(super) fn observe(&mut self, now: Instant, event: &ServiceEvent, is_to_run: bool) {
        let corrected = self.visitor.observe(event);
        let event = corrected.as_ref().unwrap_or(event);
        let was_running = self.process.release().is_some();
        if matches!(self.process, Process::Starting { .. }) {
            (self.is_inherited, self.crash) = (false, None);
        }
        self.process.observe(now, event);
        self.ailment.observe(now, event);
        match event {
            // The log shortens the text in the same way. Otherwise it would be proposed again and again.
            ServiceEvent::Outdated(changed) => {
                self.outdated =
                    changed.as_ref().map(|names| text::shorten(names, REASON_BYTES_MAX));
            }
            ServiceEvent::Started { .. } => {
                (self.outdated, self.shortage, self.foreign_port, self.workers) = Default::default()
            }
            ServiceEvent::ForeignPort(warning) => {
                self.foreign_port = Some(text::shorten(warning, REASON_BYTES_MAX))
            }
            ServiceEvent::Ending { reason } | ServiceEvent::Crashed { reason } => {
                self.crash = Some(reason.clone())
            }
            ServiceEvent::Memory(shortage) => self.shortage = *shortage,
            ServiceEvent::HookEnded(result) => self.hook_ended(now, result),
            ServiceEvent::GivenUp { .. } => self.restart.give_up(),
            ServiceEvent::Exited { .. } | ServiceEvent::StartFailed { .. }
                if was_running && is_to_run =>
            {
                self.restart.ended(now);
            }
            ServiceEvent::Probed(Ok(())) if is_to_run => self.restart.reset(),
            _ => {}
        }
    }

    pub(super) fn observe_settings(&mut self, event: &ServiceEvent) {
        match event {
            ServiceEvent::StartedWith(revision) => self.revision = *revision,
            ServiceEvent::Overrides(names) => {
                self.overrides = names.iter().take(OVERRIDES_MAX).cloned().collect()
            }
            _ => {}
        }
    }

    /// Says why the process has missed its deadline. At that moment, one that crashes again and again may just have been started.
    pub(super) fn why_late(&self) -> String {
        match &self.crash {
            Some(reason) if self.process.is_unseen() => format!("it does not stay up: {reason}"),
            Some(reason) if *reason != self.process.complaint() => {
                format!("{}. Earlier, {reason}", self.process.complaint())
            }
            _ => self.process.complaint(),
        }
    }

    /// Returns whether a process runs that may have another configuration than the server has now.
    pub(super) fn may_be_outdated(&self) -> bool {
        matches!(self.process, Process::Running { .. })
            && (self.is_inherited || self.outdated.is_some())
    }

    /// Records a start of `release` if no process runs and its restart is due, and returns whether it did.
    pub(super) fn starts(&mut self, now: Instant, release: ReleaseId) -> bool {
        let is_due = matches!(self.process, Process::Stopped { .. })
            && !self.restart.is_given_up()
            && self.restart.due().is_none_or(|due| due <= now);
        if is_due {
            self.restart.started();
            self.process = Process::Starting { release };
        }
        is_due
    }

    /// Returns since when the process has been ready without a break.
    pub(super) fn ready_since(&self) -> Option<Instant> {
        self.process.ready_since(self.process.release()?)
    }

    /// Returns the definition of the release that runs.
    pub(super) fn spec<'a>(&self, library: &'a ReleaseManager) -> Option<&'a ServiceSpec> {
        library.service(self.process.release()?)
    }

    /// Returns the status of an instance that is meant to run. `proven_at` is `None` while it is not ready.
    pub(super) fn condition(&self, now: Instant, proven_at: Option<Instant>) -> Condition {
        match (&self.process, proven_at) {
            (Process::SwitchedOff { reason }, _) => {
                Condition::SwitchedOff { reason: reason.clone() }
            }
            (Process::Stopped { .. }, _) if self.restart.is_given_up() => {
                Condition::Dead { reason: self.process.complaint() }
            }
            (_, Some(proven_at)) if now >= proven_at => Condition::Available,
            (_, Some(_)) => Condition::Settling,
            (process, None) if process.is_unseen() => Condition::Unseen,
            (process, None) => Condition::Unready { reason: process.complaint() },
        }
    }

    /// Returns whether this was the last instruction to the balancers.
    pub(super) fn is_told(&self, balance: &Balance) -> bool {
        self.balance.as_ref().is_some_and(|(told, _)| told == balance)
    }

    /// Records an instruction to the balancers, and returns the output for it if it is new.
    pub(super) fn tell(
        &mut self,
        now: Instant,
        round: Round,
        balance: Balance,
    ) -> Option<ControllerOutput> {
        if self.is_told(&balance) {
            return None;
        }
        (self.balance, self.told_at) = (Some((balance.clone(), round)), now);
        Some(self.action(ServiceAction::Balance(balance)))
    }

    /// Returns the output for an action on this instance.
    pub(super) fn action(&self, action: ServiceAction) -> ControllerOutput {
        ControllerOutput::Service(self.slot, action)
    }
}

#[test]
fn a_process_that_was_just_started_again_is_late_because_of_its_crash() {
    let (now, release) = (Instant::ZERO, ReleaseId([1; 32]));
    let mut instance = Instance::new(Slot::First, Process::Unknown);
    for event in [
        ServiceEvent::Started { release },
        ServiceEvent::Ending { reason: "code 1".to_owned() },
        ServiceEvent::Started { release },
    ] {
        instance.observe(now, &event, true);
    }
    assert_eq!(instance.why_late(), "it does not stay up: code 1");
    instance.process = Process::Starting { release };
    instance.observe(now, &ServiceEvent::Started { release }, true);
    assert_eq!(instance.why_late(), "no answer to a probe yet");
}
