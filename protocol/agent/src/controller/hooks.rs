//! Traffic hooks: the admin's commands that take a service out of use and put it back, for
//! balancers that cannot query the node.
//!
//! The hooks follow the instructions for the balancer, one at a time. A failed hook is retried. A
//! restarted daemon knows nothing about earlier hooks, so it runs the due one again.
//!
//! For a release of files, `after_ready` is often what loads the files. So its lasting failure
//! counts against such a release.

use core::time::Duration;

use super::ServiceController;
use super::instance::Instance;
use super::output::{BalancerInstruction, ControllerOutput, ServiceAction, TrafficHook};
use super::probe_failure::ProbeState;
use crate::releases::ReleaseManager;
use baton_base::backoff::Backoff;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_rollout::health::report::ServiceCondition;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

/// Hook that was started last.
#[derive(Debug)]
pub(super) struct HookRun {
    hook: TrafficHook,
    state: HookState,
    /// Error of the last attempt that has failed.
    error: Option<String>,
    retries: Backoff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HookState {
    Running,
    Succeeded,
    Failed { retry_at: Instant },
}

impl ServiceController {
    /// Starts the hooks that are due.
    pub(super) fn start_due_hooks(&mut self, now: Instant) {
        if self.assignment.has_hooks {
            self.outputs.extend(self.active.start_hook(now));
            self.outputs.extend(self.spare.start_hook(now));
        }
    }

    /// Returns whether the service has hooks, and `hook` has not succeeded yet.
    pub(super) fn awaits_hook(&self, instance: &Instance, hook: TrafficHook) -> bool {
        // The deliberate bug, used in tests, that skips the wait for this hook.
        let skipping_mutant = match hook {
            TrafficHook::BeforeDrain => Mutant::StopBeforeHook,
            TrafficHook::AfterReady => Mutant::CloseBeforeHook,
        };
        let is_done = |run: &HookRun| run.hook == hook && run.state == HookState::Succeeded;
        self.assignment.has_hooks
            && !instance.last_hook.as_ref().is_some_and(is_done)
            && !mutant::active(skipping_mutant)
    }

    /// Returns the error of `after_ready` if it counts against the target release: the release has
    /// no process, the group is not going back to it, and the hook did not fail before the update.
    pub(super) fn hook_failure(&self, release_manager: &ReleaseManager) -> Option<String> {
        let is_for_files = self.target_spec(release_manager).is_some_and(|spec| spec.is_files_only);
        let is_rollback = self.begun_permit().is_none_or(|held_permit| held_permit.is_rollback);
        let is_suspect = is_for_files && !is_rollback && !self.had_hook_failure_before_update;
        self.active.after_ready_error().filter(|_| is_suspect)
    }

    /// Returns the status of a service that is ready, while its hook has not put it into use.
    pub(super) fn hook_condition(&self) -> Option<ServiceCondition> {
        let unready = |reason| ServiceCondition::Unready { reason };
        self.awaits_hook(&self.active, TrafficHook::AfterReady)
            .then(|| self.active.hook_error().map_or(ServiceCondition::Settling, unready))
    }
}

impl Instance {
    /// Returns the output that starts a hook, if one is due.
    fn start_hook(&mut self, now: Instant) -> Option<ControllerOutput> {
        let hook = self.desired_hook()?;
        match &mut self.last_hook {
            Some(run) if run.state == HookState::Running => return None,
            Some(run) if run.hook == hook => match run.state {
                HookState::Failed { retry_at: next_try_at } if now >= next_try_at => {
                    run.state = HookState::Running
                }
                _ => return None,
            },
            last_run => {
                *last_run = Some(HookRun {
                    hook,
                    state: HookState::Running,
                    error: None,
                    retries: RETRY_BACKOFF,
                })
            }
        }
        Some(self.action(ServiceAction::RunHook(hook)))
    }

    fn desired_hook(&self) -> Option<TrafficHook> {
        match self.instruction.as_ref()? {
            // The probe fails, but the service stays in its balancers for now.
            (BalancerInstruction::Up, _)
                if matches!(self.probe_state, ProbeState::Shared | ProbeState::Leaving { .. }) =>
            {
                Some(TrafficHook::AfterReady)
            }
            // A daemon that has just started says `Up` before its first probe.
            (BalancerInstruction::Up, _) => self.ready_since().map(|_| TrafficHook::AfterReady),
            (
                BalancerInstruction::Drain
                | BalancerInstruction::Out
                | BalancerInstruction::Idle
                | BalancerInstruction::Down { .. },
                _,
            ) => Some(TrafficHook::BeforeDrain),
        }
    }

    /// Records the result of the running hook.
    pub(super) fn on_hook_ended(&mut self, now: Instant, result: &Result<(), String>) {
        let Some(run) = &mut self.last_hook else { return };
        run.error = result.clone().err();
        run.state = match result {
            Ok(()) => HookState::Succeeded,
            Err(_) => HookState::Failed { retry_at: now.after(run.retries.fail()) },
        };
        self.instructed_at = now; // `balancer_delay` counts from here
    }

    /// Returns the error of a hook that is being repeated.
    pub(super) fn hook_error(&self) -> Option<String> {
        self.last_hook.as_ref()?.error.clone()
    }

    pub(super) fn after_ready_error(&self) -> Option<String> {
        self.last_hook.as_ref().filter(|run| run.hook == TrafficHook::AfterReady)?.error.clone()
    }

    /// Returns when a failed hook runs again.
    pub(super) fn hook_retry_at(&self) -> Option<Instant> {
        match self.last_hook.as_ref()?.state {
            HookState::Failed { retry_at: next_try_at } => Some(next_try_at),
            HookState::Running | HookState::Succeeded => None,
        }
    }
}
