//! Invariant: a server closes its permit to restart only with a true proof (rule Closing, checked
//! at the permit's holder). It reports its service as ready only after the service has been ready
//! for `min_healthy`, on the named release and without a restart.
//!
//! The balancer must also have been seen to send traffic to the service again. If no node polls the
//! balancer, the balancer delay must have passed instead.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::id::{Incarnation, NodeId, PermitId};
use baton_base::time::Instant;
use baton_rollout::log::command::CloseProof;

use super::InvariantChecker;
use super::cap::counts_against_cap;
use crate::engine::event::Host;
use crate::host::service::{AgentResponse, ServiceInstance};
use crate::host::service_steps::PROBE_INTERVAL;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::{BALANCER_DELAY, group};

/// Rounding error of the clocks.
const SLACK: Duration = Duration::from_millis(1);

/// Longest sleep of a machine that a holder may count as time in which its service was ready: two
/// probes, each with its interval and timeout.
const UNNOTICED_SLEEP_MAX: Duration = Duration::from_secs(3);

/// Longest time that a slow disk may hide a leader's own proposal from the checker.
const PROPOSAL_DELAY_MAX: Duration = Duration::from_secs(5);

/// Recent state of a service, by the clock of its host. This clock includes sleep, but a sleep
/// longer than [`UNNOTICED_SLEEP_MAX`] counts as an interruption.
#[derive(Debug, Default)]
pub(super) struct ReadinessHistory {
    /// Process that is ready, and since when.
    ready_process: Option<(u64, Instant)>,
    unready_since: Option<Instant>,
    /// Time since which the balancer is told to send.
    up_since: Option<Instant>,
    /// Last period in which the balancer was told to send.
    last_up_period: Option<(Instant, Instant)>,
}

impl ReadinessHistory {
    /// Updates the state after the service may have changed.
    pub(super) fn update(&mut self, local_now: Instant, service: &ServiceInstance) {
        match service.agent_response {
            AgentResponse::Up => _ = self.up_since.get_or_insert(local_now),
            AgentResponse::Drain | AgentResponse::Down | AgentResponse::Idle => {
                if let Some(since) = self.up_since.take() {
                    self.last_up_period = Some((since, local_now));
                }
            }
            AgentResponse::Nothing => {}
        }
        let is_same_process =
            self.ready_process.is_some_and(|(process, _)| process == service.process_number);
        if !service.is_ready() {
            _ = self.unready_since.get_or_insert(local_now);
            return;
        }
        // No probe sees an interruption that ends before the next probe.
        let was_interrupted =
            self.unready_since.take().is_some_and(|since| local_now.since(since) >= PROBE_INTERVAL);
        if was_interrupted || !is_same_process {
            self.ready_process = Some((service.process_number, local_now));
        }
    }

    pub(super) fn record_sleep(&mut self, duration: Duration, local_now: Instant) {
        if duration > UNNOTICED_SLEEP_MAX {
            self.ready_process = self.ready_process.map(|(process, _)| (process, local_now));
            self.up_since = self.up_since.map(|_| local_now);
        }
    }

    pub(super) fn ready_for(&self, local_now: Instant) -> Option<Duration> {
        let appears_ready =
            self.unready_since.is_none_or(|since| local_now.since(since) < PROBE_INTERVAL);
        self.ready_process.filter(|_| appears_ready).map(|(_, since)| local_now.since(since))
    }

    /// Returns whether the service went down so recently that a leader's earlier proof may be seen
    /// only now.
    pub(super) fn went_down_recently(&self, local_now: Instant) -> bool {
        let ended_recently =
            |(_, ended_at): (_, Instant)| local_now.since(ended_at) <= PROPOSAL_DELAY_MAX;
        self.up_since.is_none() && self.last_up_period.is_some_and(ended_recently)
    }

    /// Returns how long the balancer has been told to send. A period that ends right now counts,
    /// because the messages and actions of one moment arrive here in any order.
    pub(super) fn up_for(&self, local_now: Instant) -> Option<Duration> {
        let just_ended_since = self
            .last_up_period
            .filter(|(_, ended_at)| *ended_at == local_now)
            .map(|(since, _)| since);
        self.up_since.or(just_ended_since).map(|since| local_now.since(since))
    }
}

/// Requests of holders to close a permit, with their incarnation and proof.
#[derive(Debug, Default)]
pub(super) struct CloseRequests(BTreeSet<(NodeId, PermitId, Incarnation, CloseProof)>);

impl CloseRequests {
    pub(super) fn record(
        &mut self,
        holder: NodeId,
        permit: PermitId,
        incarnation: Incarnation,
        proof: &CloseProof,
    ) {
        self.0.insert((holder, permit, incarnation, proof.clone()));
    }

    pub(super) fn contains(
        &self,
        holder: NodeId,
        permit: PermitId,
        incarnation: Incarnation,
        proof: &CloseProof,
    ) -> bool {
        self.0.contains(&(holder, permit, incarnation, proof.clone()))
    }
}

/// Checks the proof with which a holder asks to close its permit.
pub(super) fn check(
    checker: &InvariantChecker,
    now: Instant,
    machine: &SimulatedHost,
    host: Host,
    permit: PermitId,
    proof: &CloseProof,
) -> Result<(), String> {
    let release = match proof {
        CloseProof::Ready { release, .. } | CloseProof::Serves { release, .. } => Some(*release),
        CloseProof::Prepared { release, .. } => {
            return checker.check_prepared(machine, host, *release);
        }
        CloseProof::Left(()) => return super::documents::check_left(machine, host),
        CloseProof::Restored => machine.service.release(),
        CloseProof::NeverBegan | CloseProof::LeftUnready | CloseProof::TaskEnded(_) => {
            return Ok(());
        }
    };
    let cluster = &checker.newest_state;
    let open_permit =
        cluster.permits().get(&permit).filter(|permit| counts_against_cap(cluster, permit));
    let group = open_permit.and_then(|_| cluster.groups().get(&group()));
    let Some(group) = group else { return Ok(()) }; // closed meanwhile and refused, or of a server that does not count
    let Some(readiness) = checker.readiness.get(&(host, machine.service.slot)) else {
        return Ok(());
    };
    let local_now = machine.local_time(now);
    let (ready_for, up_for) = (readiness.ready_for(local_now), readiness.up_for(local_now));
    let has_balancer_status = !group.watchers.is_empty();
    let delay = if has_balancer_status { Duration::ZERO } else { BALANCER_DELAY };
    let is_long_enough = |span: Option<Duration>, needed: Duration| {
        span.is_some_and(|span| span >= needed.saturating_sub(SLACK))
    };
    let runs_release = release.is_some() && machine.service.release() == release;
    let has_had_traffic = !has_balancer_status
        || !machine.service.awaits_traffic
        || checker.balancer_outage.was_bypassed_recently(now);
    if runs_release
        && has_had_traffic
        && is_long_enough(ready_for, checker.min_healthy(release))
        && is_long_enough(up_for, delay)
    {
        return Ok(());
    }
    Err(format!(
        "rule Closing (proof): host {host} says that {release:?} is ready under permit {permit}; its \
         service is ready for {ready_for:?}, its balancer was told to send for {up_for:?}, and watched \
         {has_balancer_status}, has sent {has_had_traffic}"
    ))
}
