//! The spare slot, which holds a second instance of the service before and after its time in use
//! (rule Handover of `docs/safety.md`). A permit is the leader's permission to replace the service.
//!
//! ```text
//! InUse → Draining → Idle ⇄ Retiring
//! ```
//! These states are not stored. After a restart of the daemon, a running spare counts as in use
//! until it is seen not to be.

use super::drain::{CHECK_INTERVAL, Drain, DrainProgress};
use super::output::{BalancerInstruction, ServiceAction, TrafficHook};
use super::state::ServiceState;
use super::{ControllerContext, ServiceController};
use crate::service::{InstanceProcess, ServiceEvent};
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_rollout::health::report::{ServiceCondition, SpareReport};
use baton_rollout::maintenance::agent::ServiceUsage;
use baton_rollout::rollout::blue_green::Standby;
use baton_traffic::balancer::reading::InstanceTraffic;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpareState {
    /// The instance may get requests.
    InUse,
    /// The balancers send no new requests, and running ones end.
    Draining(Drain),
    /// No user depends on the slot. Its instance may start or stop.
    Idle { since: Instant },
    /// The instance stops.
    Retiring,
}

impl ServiceController {
    pub(super) fn observe_spare(&mut self, now: Instant, event: &ServiceEvent) {
        self.spare.observe(now, event, self.spare_state != SpareState::Retiring);
        match (&mut self.spare_state, event) {
            (SpareState::Draining(drain), ServiceEvent::Connections(count)) => {
                drain.record_connections(*count)
            }
            (SpareState::Retiring, ServiceEvent::Retired) => {
                self.spare_state = SpareState::Idle { since: now };
                self.record_spare(None);
            }
            _ => {}
        }
    }

    /// Takes the steps of the spare slot that are due.
    pub(super) fn advance_spare(&mut self, context: ControllerContext<'_>) {
        if self.assignment.side_by_side.is_none() || self.spare.process == InstanceProcess::Unknown
        {
            return;
        }
        if self.spare_state == SpareState::InUse && self.may_spare_leave(context) {
            self.take_spare_out(context);
        }
        if let SpareState::Draining(drain) = self.spare_state {
            self.drain_spare(context, drain);
        }
        // A node with a permit changes nothing until it has begun in this run of the daemon.
        let awaits_begin = self.journal.begun_permit().is_some() && !self.state.is_under_permit();
        let may_act = context.incarnation.is_some() && self.pending_writes == 0 && !awaits_begin;
        if matches!(self.spare_state, SpareState::Idle { .. }) && may_act {
            self.supervise_spare(context);
        }
    }

    /// Returns whether the users can do without the spare.
    fn may_spare_leave(&self, context: ControllerContext<'_>) -> bool {
        let Some(release) = self.spare.process.release() else { return true };
        let gets_no_traffic = self.spare.instruction.is_none()
            && matches!(self.traffic(&self.spare, context.now), InstanceTraffic::Nowhere { .. });
        if !self.shares_socket() && (gets_no_traffic || self.usage == ServiceUsage::Withdrawn) {
            return true;
        }
        let next_release = self
            .assignment
            .held_permit
            .as_ref()
            .map(|held| held.release)
            .or(self.pending_switch_release());
        let runs_next_release =
            next_release == Some(release) && next_release != self.journal.installed;
        let overlaps = self.assignment.standby == Some(Standby::Overlapping)
            && !mutant::active(Mutant::SwitchInOneStep);
        let makes_room =
            matches!(self.state, ServiceState::Preparing { is_slot_cleared: false, .. });
        context.incarnation.is_some()
            && (makes_room
                || !(runs_next_release || overlaps || self.spare_weight_beside_canary().is_some()))
            && self.has_active_taken_over(context)
    }

    /// Returns whether the active instance is proven, and is seen to get traffic.
    fn has_active_taken_over(&self, context: ControllerContext<'_>) -> bool {
        let is_proven = |ready_since| {
            context.now >= self.proven_at(ready_since, self.active.spec(context.release_manager))
        };
        let is_serving = self.installed_ready_since().is_some_and(is_proven)
            && self.receives_traffic(context.now);
        self.active.is_instructed(&BalancerInstruction::Up)
            && (is_serving || mutant::active(Mutant::RetireUnseen))
    }

    fn take_spare_out(&mut self, context: ControllerContext<'_>) {
        if self.shares_socket() {
            // Only its stop signal keeps an instance from accepting further connections.
            self.spare_state = SpareState::Idle { since: context.now };
            return;
        }
        // A drain would let clients with a cookie reach an instance that may never have been in
        // use.
        self.instruct_spare(
            context,
            if self.spare.is_instructed(&BalancerInstruction::Up) {
                BalancerInstruction::Drain
            } else {
                BalancerInstruction::Idle
            },
        );
        self.outputs.push_back(self.spare.action(ServiceAction::WatchConnections(true)));
        self.spare_state = SpareState::Draining(Drain::new(context.now));
    }

    fn drain_spare(&mut self, context: ControllerContext<'_>, drain: Drain) {
        if self.traffic(&self.spare, context.now) == InstanceTraffic::Sticky {
            self.instruct_spare(context, BalancerInstruction::Idle);
        }
        let drain = self.check_drain(drain, &self.spare, context);
        self.spare_state = SpareState::Draining(drain);
        if let DrainProgress::Ended { left_open } = drain.progress {
            self.connections_left_open = left_open;
        }
        // A crashed instance is drained as well. Otherwise its successor could get requests that
        // were meant for it.
        let is_stopped = self.spare.process.release().is_none();
        if matches!(drain.progress, DrainProgress::Ended { .. })
            || (is_stopped && (drain.is_cut_off() || self.journal.spare.is_none()))
        {
            self.instruct_spare(context, BalancerInstruction::Idle);
            self.outputs.push_back(self.spare.action(ServiceAction::WatchConnections(false)));
            self.spare_state = SpareState::Idle { since: context.now };
        }
    }

    fn instruct_spare(&mut self, context: ControllerContext<'_>, instruction: BalancerInstruction) {
        if instruction != BalancerInstruction::Idle || !mutant::active(Mutant::SpareExposed) {
            self.outputs.extend(self.spare.instruct(context.now, context.round, instruction));
        }
    }

    /// Stops an instance that is no longer wanted, and starts one that is.
    fn supervise_spare(&mut self, context: ControllerContext<'_>) {
        let desired_release = self.desired_spare(context.now);
        let is_switched_off = matches!(self.spare.process, InstanceProcess::SwitchedOff { .. });
        // Switching back to an outdated spare could bring back a password that has been replaced.
        let is_outdated = self.runs_other_settings(&self.spare);
        if is_outdated
            || self
                .spare_release()
                .map_or(is_switched_off, |release| Some(release) != desired_release)
        {
            // If the active instance has failed since it took over, the rollback needs this one.
            let is_only_ready_instance =
                self.active.ready_since().is_none() && self.spare.ready_since().is_some();
            if !is_only_ready_instance
                || desired_release.is_some()
                || matches!(self.state, ServiceState::Preparing { .. })
            {
                self.outputs.push_back(self.spare.action(ServiceAction::Retire));
                self.spare_state = SpareState::Retiring;
            }
        } else if self.journal.spare != desired_release {
            self.record_spare(desired_release);
        } else if let Some(release) =
            desired_release.filter(|release| context.release_manager.is_staged(*release))
            && (self.shares_socket() || !self.awaits_hook(&self.spare, TrafficHook::BeforeDrain))
            && self.spare.try_start(context.now, release)
        {
            self.outputs.push_back(self.spare.action(ServiceAction::Prepare { release }));
        }
    }

    fn record_spare(&mut self, release: Option<ReleaseId>) {
        self.journal.spare = release;
        self.spare.restart_policy.reset();
        self.persist();
    }

    /// Returns the release that the spare slot is to run. Only a permit or a switch brings a new
    /// one there.
    fn desired_spare(&self, now: Instant) -> Option<ReleaseId> {
        if self.is_changing_port(self.spare.slot)
            && (self.is_spare_empty() || self.is_spare_dispensable())
        {
            return None;
        }
        if let ServiceState::Preparing { is_slot_cleared: cleared, .. } = self.state {
            return self.target.filter(|_| cleared);
        }
        self.pending_switch_release()
            .or(self.spare_release().filter(|release| self.keeps_spare(now, *release)))
    }

    /// Whether the spare may give way to a new port: it fails, or is only kept for a quick
    /// rollback.
    fn is_spare_dispensable(&self) -> bool {
        self.spare.process.is_failing()
            || (self.assignment.attempt.is_none() && self.pending_switch_release().is_none())
    }

    /// Returns whether a spare that runs `release` is still needed.
    fn keeps_spare(&self, now: Instant, release: ReleaseId) -> bool {
        let is_target =
            self.assignment.held_permit.as_ref().is_some_and(|held| held.release == release);
        let is_standby = match (self.assignment.standby, self.spare_state) {
            (Some(Standby::Blue(_, keep_for)), SpareState::Idle { since })
                if now.since(since) >= keep_for =>
            {
                false
            }
            (Some(Standby::Blue(standby, _) | Standby::Green(standby)), _) => standby == release,
            (Some(Standby::Overlapping), _) => true,
            (None, _) => false,
        };
        (is_target || (is_standby && !self.shares_socket()))
            && self.journal.installed != Some(release)
    }

    /// Returns the release that runs in the spare slot, or is meant to.
    fn spare_release(&self) -> Option<ReleaseId> {
        self.spare.process.release().or(self.journal.spare)
    }

    pub(super) fn is_spare_empty(&self) -> bool {
        matches!(self.spare_state, SpareState::Idle { .. }) && self.spare_release().is_none()
    }

    /// Returns whether the balancers may still send to the spare's own port.
    pub(super) fn may_spare_get_traffic(&self) -> bool {
        let has_port = self.assignment.side_by_side.is_some() && !self.shares_socket();
        has_port && matches!(self.spare_state, SpareState::InUse | SpareState::Draining { .. })
    }

    pub(super) fn is_spare_leaving(&self) -> bool {
        matches!(self.spare_state, SpareState::Draining { .. } | SpareState::Retiring)
    }

    /// Returns whether a permit has nothing left to do in the spare slot.
    pub(super) fn is_spare_settled(&self, now: Instant) -> bool {
        let SpareState::Idle { since } = self.spare_state else {
            return self.assignment.side_by_side.is_none()
                || self.spare_weight_beside_canary().is_some();
        };
        // On a shared socket, the old instance may have answered all earlier probes.
        let is_probed = matches!(self.active.process, InstanceProcess::Running { probed_at: last_probe_at, .. } if last_probe_at > since);
        self.spare_release() == self.desired_spare(now) && (is_probed || !self.shares_socket())
    }

    /// Describes why the drain of the spare has taken too long, if it has.
    pub(super) fn spare_drain_failure(&self, context: ControllerContext<'_>) -> Option<String> {
        let SpareState::Draining(drain) = self.spare_state else { return None };
        let DrainProgress::Stuck(blocker) = drain.progress else { return None };
        let (timeout, reason) =
            (self.drain_timeout(&self.spare, context), self.describe_blocker(blocker, &self.spare));
        Some(format!("the old instance is not drained within {timeout:?}: {reason}"))
    }

    /// Returns when the spare slot must be checked again.
    pub(super) fn next_spare_check_at(&self, now: Instant) -> Option<Instant> {
        let is_busy =
            self.spare_release().is_some() || matches!(self.state, ServiceState::Preparing { .. });
        is_busy.then(|| now.after(CHECK_INTERVAL))
    }

    pub(super) fn spare_report(&self, now: Instant) -> Option<SpareReport> {
        let release = self.spare_release()?;
        let proven_at = self
            .spare
            .ready_since()
            .map(|ready_since| ready_since.after(self.assignment.min_healthy));
        let condition = match self.spare_state {
            SpareState::Retiring => ServiceCondition::Moving { step: "stopping".to_owned() },
            _ if proven_at.is_some() && self.awaits_visit(&self.spare) => {
                ServiceCondition::Moving { step: self.spare.visits.describe_step() }
            }
            _ => self.spare.condition(now, proven_at),
        };
        Some(SpareReport { release, condition, in_use: self.spare_state == SpareState::InUse })
    }
}
