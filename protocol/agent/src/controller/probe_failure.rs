//! Decides whether a service that was ready, and fails its probe, leaves its balancers (rules
//! Shared failure and Last server of `docs/safety.md`).
//!
//! A failure is shared if most servers of the group have it, as when a common dependency is down.
//! The leader detects that, and the service then stays in its balancers.

use super::output::BalancerInstruction;
use super::spare::SpareState;
use super::{ControllerContext, ServiceController};
use crate::service::{InstanceProcess, ProbeFailure, ServiceEvent};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::Mutant;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_base::{mutant, text};
use baton_guard::probes::FailureExtent;
use baton_rollout::health::state::{CrashReport, SHARED_FAILURE_TIMEOUT};
use baton_rollout::maintenance::agent::ServiceUsage;
use baton_rollout::rollout::blue_green::Standby;

/// Summary of the probes of one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ProbeState {
    /// The process has passed no probe.
    #[default]
    NeverReady,
    /// The last probe has passed.
    Healthy,
    /// The process was ready, but accepts no connections any more.
    Closed,
    /// The probe fails. Unless the leader says to stay, the service leaves its balancers at this
    /// time.
    Leaving { at: Instant },
    /// The probe fails, and the leader has said that most other servers fail too, or that no other
    /// has users. This holds until a leader says otherwise, because an election must not take the
    /// whole group out.
    Shared,
}

impl ProbeState {
    pub(super) fn observe(&mut self, now: Instant, event: &ServiceEvent) {
        *self = match (event, *self) {
            (ServiceEvent::Probed(Ok(())), _) => Self::Healthy,
            (ServiceEvent::Probed(Err(_)), Self::NeverReady)
                if !mutant::active(Mutant::UnreadyKeptIn) =>
            {
                return;
            }
            (
                ServiceEvent::Probed(Err(ProbeFailure::Closed(_) | ProbeFailure::ShuttingDown)),
                _,
            ) => Self::Closed,
            (ServiceEvent::Probed(Err(_)), Self::Healthy) => {
                Self::Leaving { at: now.after(SHARED_FAILURE_TIMEOUT) }
            }
            (ServiceEvent::Probed(Err(_)), Self::Closed | Self::NeverReady) => {
                Self::Leaving { at: now }
            }
            (
                ServiceEvent::Started { .. }
                | ServiceEvent::Ending { .. }
                | ServiceEvent::Exited { .. }
                | ServiceEvent::GivenUp { .. }
                | ServiceEvent::SwitchedOff { .. }
                | ServiceEvent::Retired,
                _,
            ) => Self::NeverReady,
            _ => return,
        };
    }

    /// Returns when the wait for the leader's decision ends.
    pub(super) fn leaves_at(self) -> Option<Instant> {
        let Self::Leaving { at } = self else { return None };
        Some(at)
    }
}

impl ServiceController {
    /// Handles the leader's decision on whether the service stays in the balancers although it
    /// fails its probe.
    pub fn on_shared_failure(&mut self, context: ControllerContext<'_>, stays_in_balancers: bool) {
        self.active.probe_state = match (self.active.probe_state, stays_in_balancers) {
            (ProbeState::Leaving { .. }, true) => ProbeState::Shared,
            // The dependency may be back, so this service's next probe may pass.
            (ProbeState::Shared, false) => {
                ProbeState::Leaving { at: context.now.after(SHARED_FAILURE_TIMEOUT) }
            }
            (probe_state, _) => probe_state,
        };
        self.advance(context);
    }

    /// Tells the balancers about a process that runs and fails its probe.
    pub(super) fn handle_probe_failure(&mut self, context: ControllerContext<'_>, reason: String) {
        let may_wait =
            self.assignment.shares_failures && self.active.is_instructed(&BalancerInstruction::Up);
        let is_last_instance =
            self.assignment.is_last_server && !self.spare.is_instructed(&BalancerInstruction::Up);
        let instruction = match self.active.probe_state {
            ProbeState::Leaving { .. } | ProbeState::Shared if is_last_instance => {
                BalancerInstruction::Up
            }
            ProbeState::Shared if !mutant::active(Mutant::SharedFailureTakesOut) => {
                BalancerInstruction::Up
            }
            ProbeState::Leaving { at: leaves_at } if context.now < leaves_at && may_wait => return,
            _ => BalancerInstruction::Down { reason },
        };
        self.instruct_balancer(context.now, context.round, instruction);
    }

    /// Informs the balancers if a new instance fails after it has got users. A release without a
    /// process gets users without any probe.
    pub(super) fn handle_relapse(&mut self, context: ControllerContext<'_>) {
        let had_users = self.active.probe_state != ProbeState::NeverReady
            || self.target_spec(context.release_manager).is_some_and(|it| it.is_files_only);
        let is_undrained = matches!(
            self.active.instruction,
            Some((BalancerInstruction::Up | BalancerInstruction::Down { .. }, _))
        );
        if had_users && is_undrained && self.active.process.is_failing() {
            self.sync_balancers_with_readiness(context);
        }
    }

    /// Returns how badly the service fails, if it is meant to run and serve.
    pub(super) fn failure_extent(&self) -> Option<FailureExtent> {
        if self.usage != ServiceUsage::InUse || !self.state.should_run() || self.is_shutting_down {
            return None;
        }
        match (&self.active.process, self.active.probe_state) {
            (InstanceProcess::Running { .. }, ProbeState::Leaving { .. } | ProbeState::Shared) => {
                Some(FailureExtent::Partly)
            }
            (
                InstanceProcess::Running { unready: Some(_), .. }
                | InstanceProcess::Stopped { reason: Some(_) },
                _,
            ) => Some(FailureExtent::Wholly),
            _ => None,
        }
    }

    /// Counts an unexpected exit of the active process, or of green before its switch. systemd
    /// restarts green each time, so a rollout would otherwise wait for it for ever. Exits during
    /// maintenance do not count, because an admin may have caused them.
    pub(super) fn count_crash(&mut self, slot: Slot, event: &ServiceEvent) {
        let is_active = slot == self.active.slot;
        let instance = if is_active { &self.active } else { &self.spare };
        let should_run = |release| match is_active {
            true => self.state.should_run(),
            false => {
                self.assignment.standby == Some(Standby::Green(release))
                    && self.spare_state != SpareState::Retiring
            }
        };
        if let ServiceEvent::Crashed { reason } | ServiceEvent::Exited { reason } = event
            && let InstanceProcess::Running { release, .. } = instance.process
            && should_run(release)
            && self.usage == ServiceUsage::InUse
        {
            let count = self.crashes.as_ref().map_or(0, |it| it.count).saturating_add(1);
            self.crashes = Some(CrashReport {
                count,
                release,
                reason: text::shorten(reason, REASON_BYTES_MAX),
            });
        }
    }
}
