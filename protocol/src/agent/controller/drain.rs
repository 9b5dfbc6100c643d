//! Draining: the balancers stop sending to the service, and its running requests end.

use core::time::Duration;

use crate::agent::balancer::{AgentLink, Traffic, TrafficUpdate};
use crate::artifact::service::ServiceSpec;
use crate::id::Round;
use crate::limits::EVIDENCE_AGE_MAX;
use crate::time::Instant;

use super::instance::Instance;
use super::output::{Balance, TrafficHook};
use super::state::ServiceState;
use super::timing::probe_time;
use super::withdrawal::Usage;
use super::{Context, ServiceController};

/// How long a drain waits for a traffic update if a node reads the balancers. The leader asks every second, a reading
/// takes half a second, and HAProxy runs an agent-check every two seconds by default.
const UPDATE_WITHIN: Duration = Duration::from_secs(10);

/// Pause between two checks of a drain. After a gap longer than `SLEEPS_FROM`, the node has slept in between.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(500);
pub(super) const SLEEPS_FROM: Duration = Duration::from_secs(1);

pub(super) fn balancer_delay(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(Duration::ZERO, |spec| spec.drain.balancer_delay)
}

pub(super) fn drain_timeout(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(Duration::ZERO, |spec| spec.drain.timeout)
}

impl ServiceController {
    pub(super) fn draining(
        &mut self,
        at: Context<'_>,
        since: Instant,
        awake: Instant,
        quiet: bool,
    ) {
        // While the node slept, no balancer could query it, so that time does not count.
        let slept = at.now.since(awake) > SLEEPS_FROM;
        let since = if self.move_sticky_clients(at) || slept { at.now } else { since };
        if self.active.process.release().is_none() {
            return self.record_and_start();
        }
        let spec = self.spec(at.library);
        let waited = since.after(self.blind_wait(spec));
        let (settled, idle) = self.drained(&self.active, at, since);
        // Connections counted before the balancer has reacted to the drain prove nothing.
        let quiet = quiet && settled;
        self.enter(ServiceState::Draining { since, awake: at.now, quiet });
        if settled && (quiet || idle) {
            return self.stop();
        }
        let (timeout, look) = (drain_timeout(spec), probe_time(spec));
        if self.is_over(at.now, waited.after(timeout), look) {
            let what = self.drain_obstacle(&self.active, settled);
            self.give_up(at, format!("not drained within {timeout:?}: {what}"));
        }
    }

    /// Tells the balancers to send clients with a cookie elsewhere, if only these are left. Returns whether they were told
    /// just now. Other drains do without this step, because HAProxy can be set to cut running requests at it.
    pub(super) fn move_sticky_clients(&mut self, at: Context<'_>) -> bool {
        let is_due = self.traffic(&self.active, at.now) == Traffic::Sticky
            && !self.active.is_told(&Balance::Out);
        if is_due {
            self.tell_balancer(at.now, at.round, Balance::Out);
        }
        is_due
    }

    /// Returns whether the balancers no longer send to the running service, by their readings or after enough time
    /// `since` they were told, and whether no requests are left there.
    pub(super) fn drained(
        &self,
        instance: &Instance,
        at: Context<'_>,
        since: Instant,
    ) -> (bool, bool) {
        if self.awaits_hook(instance, TrafficHook::BeforeDrain) {
            return (false, false);
        }
        let since = since.max(instance.told_at);
        let spec = instance.spec(at.library);
        let counts = spec.is_some_and(|spec| spec.drain.listen.is_some());
        match self.traffic(instance, at.now) {
            Traffic::Nowhere { sessions } => (true, sessions == 0),
            Traffic::Everywhere | Traffic::Somewhere | Traffic::Sticky => (false, false),
            Traffic::Unknown => (at.now >= since.after(self.blind_wait(spec)), !counts),
        }
    }

    /// Describes why a drain takes too long, and the remedy.
    pub(super) fn drain_obstacle(&self, instance: &Instance, settled: bool) -> String {
        if self.awaits_hook(instance, TrafficHook::BeforeDrain) {
            return instance
                .hook_error()
                .unwrap_or_else(|| "the hook before_drain has not ended".to_owned());
        }
        let group = &self.group;
        let agent = self.traffic_update.map(|(_, update)| update.agent).unwrap_or_default();
        match (settled, agent) {
            (true, _) if self.assignment.watched => "connections stay open".to_owned(),
            (true, _) => "connections stay open: a balancer that no node reads still sends, or keeps idle \
                 connections to this server"
                .to_owned(),
            (false, AgentLink::Works) => "the balancer still sends".to_owned(),
            (false, AgentLink::Unreachable) => "the balancer still sends, because it cannot connect to the \
                 agent-check of this server: open its port (7401, or `agent_check` in the node's config)"
                .to_owned(),
            (false, AgentLink::Missing) => format!(
                "the balancer still sends, because it has no agent-check for this server: on its machine, \
                 run baton lb haproxy -g {group} --apply /etc/haproxy/haproxy.cfg"
            ),
        }
    }

    /// Returns how long a drain waits for balancers whose state is unknown.
    pub(super) fn blind_wait(&self, spec: Option<&ServiceSpec>) -> Duration {
        let update = if self.assignment.watched { UPDATE_WITHIN } else { Duration::ZERO };
        balancer_delay(spec).max(update)
    }

    /// Returns the traffic since the last instruction to the balancers; unknown without a recent update.
    pub(super) fn traffic(&self, instance: &Instance, now: Instant) -> Traffic {
        let told = instance.balance.as_ref().map(|(_, round)| *round).unwrap_or_default();
        match self.traffic_update {
            Some((at, update)) if now.since(at) < EVIDENCE_AGE_MAX && update.round > told => {
                update.to(instance.slot)
            }
            _ => Traffic::Unknown,
        }
    }

    /// Handles a traffic update from the leader.
    pub fn receive_traffic(&mut self, at: Context<'_>, update: TrafficUpdate) {
        self.traffic_update = Some((at.now, update));
        self.advance(at);
    }

    /// Instructs the balancers. During maintenance, they are never told to send.
    pub(super) fn tell_balancer(&mut self, now: Instant, round: Round, balance: Balance) {
        let balance = match (self.usage, balance) {
            (Usage::Undecided, Balance::Up) => return,
            // A drain would let the clients with a cookie back in.
            (Usage::Withdrawn, _) | (_, Balance::Drain) if self.active.is_told(&Balance::Out) => {
                return;
            }
            (_, Balance::Out) => Balance::Out,
            (Usage::Withdrawn, _) => Balance::Drain,
            (_, balance) => balance,
        };
        self.outputs.extend(self.active.tell(now, round, balance));
    }
}
