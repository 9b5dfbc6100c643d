//! Instance of a service: the process in one slot, and what its balancers were told. A server has
//! up to two slots, so that a new release can start beside the old one.

use super::hooks::HookRun;
use super::output::{BalancerInstruction, ControllerOutput, ServiceAction};
use super::probe_failure::ProbeState;
use super::visit::InstanceVisits;
use super::workers::{RecurringWorkerFailures, WorkerHealth};
use crate::releases::ReleaseManager;
use crate::service::{InstanceProcess, RestartPolicy, ServiceEvent};
use baton_base::id::{ReleaseId, RevisionId, Round};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::slot::Slot;
use baton_base::text;
use baton_base::time::Instant;
use baton_rollout::health::report::{MemoryShortage, OVERRIDES_MAX, ServiceCondition};
use baton_spec::service::ServiceSpec;
use baton_traffic::balancer::weight::Weight;

#[derive(Debug)]
pub(super) struct Instance {
    pub(super) slot: Slot,
    pub(super) process: InstanceProcess,
    pub(super) restart_policy: RestartPolicy,
    pub(super) probe_state: ProbeState,
    /// Cause of the last crash after which the supervisor restarted the process. Cleared when baton
    /// starts the process itself.
    crash_reason: Option<String>,
    /// Start of a series of successful probes that a rollback has accepted as proof.
    pub(super) proven_since: Option<Instant>,
    /// Names of the settings that the node has changed since the process was started.
    pub(super) outdated_settings: Option<String>,
    /// Whether an earlier daemon has made the last start. A new `persist` or `node.toml` always
    /// comes with a new daemon.
    is_inherited: bool,
    /// Revision of the group's settings with which the process was last started.
    pub(super) revision: RevisionId,
    /// Names of the group's settings that the server overrides.
    pub(super) overrides: Vec<String>,
    pub(super) memory_shortage: Option<MemoryShortage>,
    /// Warning that another process has the service's port.
    pub(super) foreign_port: Option<String>,
    /// Last instruction to the balancer, and the last report round that the node had seen before
    /// it.
    pub(super) instruction: Option<(BalancerInstruction, Round)>,
    /// Time of that instruction, or the time at which its hook finished.
    pub(super) instructed_at: Instant,
    /// Weight that the balancer was told last.
    pub(super) weight: Weight,
    pub(super) last_hook: Option<HookRun>,
    pub(super) workers: WorkerHealth,
    pub(super) recurring_worker_failures: RecurringWorkerFailures,
    /// State of baton's own test requests to this instance.
    pub(super) visits: InstanceVisits,
}

impl Instance {
    pub(super) fn new(slot: Slot, process: InstanceProcess) -> Self {
        Self {
            slot,
            process,
            restart_policy: RestartPolicy::default(),
            probe_state: ProbeState::default(),
            proven_since: None,
            outdated_settings: None,
            is_inherited: true,
            revision: RevisionId::default(),
            overrides: Vec::new(),
            memory_shortage: None,
            foreign_port: None,
            instruction: None,
            instructed_at: Instant::ZERO,
            weight: Weight::FULL,
            last_hook: None,
            workers: WorkerHealth::default(),
            recurring_worker_failures: RecurringWorkerFailures::default(),
            visits: InstanceVisits::default(),
            crash_reason: None,
        }
    }

    /// Handles an event of the runtime. If `should_run` is set, an exit is a failure.
    pub(super) fn observe(&mut self, now: Instant, event: &ServiceEvent, should_run: bool) {
        let replacement_event = self.visits.observe(event);
        let event = replacement_event.as_ref().unwrap_or(event);
        let was_running = self.process.release().is_some();
        if matches!(self.process, InstanceProcess::Starting { .. }) {
            (self.is_inherited, self.crash_reason) = (false, None);
        }
        self.process.observe(now, event);
        self.probe_state.observe(now, event);
        match event {
            // The log shortens the text in the same way. Otherwise it would be proposed again and
            // again.
            ServiceEvent::Outdated(changed_settings) => {
                self.outdated_settings =
                    changed_settings.as_ref().map(|names| text::shorten(names, REASON_BYTES_MAX));
            }
            ServiceEvent::Started { .. } => {
                (self.outdated_settings, self.memory_shortage, self.foreign_port, self.workers) =
                    Default::default()
            }
            ServiceEvent::ForeignPort(warning) => {
                self.foreign_port = Some(text::shorten(warning, REASON_BYTES_MAX))
            }
            ServiceEvent::Ending { reason } | ServiceEvent::Crashed { reason } => {
                self.crash_reason = Some(reason.clone())
            }
            ServiceEvent::Memory(shortage) => self.memory_shortage = *shortage,
            ServiceEvent::HookEnded(result) => self.on_hook_ended(now, result),
            ServiceEvent::GivenUp { .. } => self.restart_policy.give_up(),
            ServiceEvent::Exited { .. } | ServiceEvent::StartFailed { .. }
                if was_running && should_run =>
            {
                self.restart_policy.record_exit(now);
            }
            ServiceEvent::Probed(Ok(())) if should_run => self.restart_policy.reset(),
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

    /// Describes why the process has missed its deadline. A process in a crash loop may have just
    /// been restarted, so the last crash is included.
    pub(super) fn timeout_reason(&self) -> String {
        match &self.crash_reason {
            Some(reason) if self.process.is_unprobed() => format!("it does not stay up: {reason}"),
            Some(reason) if *reason != self.process.unready_reason() => {
                format!("{}. Earlier, {reason}", self.process.unready_reason())
            }
            _ => self.process.unready_reason(),
        }
    }

    /// Returns whether a process runs that may have another configuration than the server has now.
    pub(super) fn may_be_outdated(&self) -> bool {
        matches!(self.process, InstanceProcess::Running { .. })
            && (self.is_inherited || self.outdated_settings.is_some())
    }

    /// Records a start of `release` if no process runs and its restart is due, and returns whether
    /// it did.
    pub(super) fn try_start(&mut self, now: Instant, release: ReleaseId) -> bool {
        let is_due = matches!(self.process, InstanceProcess::Stopped { .. })
            && !self.restart_policy.is_given_up()
            && self.restart_policy.restart_at().is_none_or(|restart_at| restart_at <= now);
        if is_due {
            self.restart_policy.record_start();
            self.process = InstanceProcess::Starting { release };
        }
        is_due
    }

    /// Returns since when the process has been ready without a break.
    pub(super) fn ready_since(&self) -> Option<Instant> {
        self.process.ready_since(self.process.release()?)
    }

    /// Returns the definition of the release that runs.
    pub(super) fn spec<'a>(&self, release_manager: &'a ReleaseManager) -> Option<&'a ServiceSpec> {
        release_manager.service(self.process.release()?)
    }

    /// Returns the status of an instance that is meant to run. `proven_at` is `None` while it is
    /// not ready.
    pub(super) fn condition(&self, now: Instant, proven_at: Option<Instant>) -> ServiceCondition {
        match (&self.process, proven_at) {
            (InstanceProcess::SwitchedOff { reason }, _) => {
                ServiceCondition::SwitchedOff { reason: reason.clone() }
            }
            (InstanceProcess::Stopped { .. }, _) if self.restart_policy.is_given_up() => {
                ServiceCondition::Dead { reason: self.process.unready_reason() }
            }
            (_, Some(proven_at)) if now >= proven_at => ServiceCondition::Available,
            (_, Some(_)) => ServiceCondition::Settling,
            (process, None) if process.is_unprobed() => ServiceCondition::Unseen,
            (process, None) => ServiceCondition::Unready { reason: process.unready_reason() },
        }
    }

    /// Returns whether this was the last instruction to the balancers.
    pub(super) fn is_instructed(&self, instruction: &BalancerInstruction) -> bool {
        self.instruction
            .as_ref()
            .is_some_and(|(last_instruction, _)| last_instruction == instruction)
    }

    /// Records an instruction to the balancers, and returns the output for it if it is new.
    pub(super) fn instruct(
        &mut self,
        now: Instant,
        round: Round,
        instruction: BalancerInstruction,
    ) -> Option<ControllerOutput> {
        if self.is_instructed(&instruction) {
            return None;
        }
        (self.instruction, self.instructed_at) = (Some((instruction.clone(), round)), now);
        Some(self.action(ServiceAction::Balance(instruction)))
    }

    /// Returns the output for an action on this instance.
    pub(super) fn action(&self, action: ServiceAction) -> ControllerOutput {
        ControllerOutput::Service(self.slot, action)
    }
}

#[test]
fn timeout_reason_names_the_crash_of_a_restarted_process() {
    let (now, release) = (Instant::ZERO, ReleaseId([1; 32]));
    let mut instance = Instance::new(Slot::First, InstanceProcess::Unknown);
    for event in [
        ServiceEvent::Started { release },
        ServiceEvent::Ending { reason: "code 1".to_owned() },
        ServiceEvent::Started { release },
    ] {
        instance.observe(now, &event, true);
    }
    assert_eq!(instance.timeout_reason(), "it does not stay up: code 1");
    instance.process = InstanceProcess::Starting { release };
    instance.observe(now, &ServiceEvent::Started { release }, true);
    assert_eq!(instance.timeout_reason(), "no answer to a probe yet");
}
