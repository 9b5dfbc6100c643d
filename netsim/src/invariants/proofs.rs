//! Rule Closing, at the holder: a service is reported ready only after it was so for `min_healthy`, on the named
//! release and without a restart. The balancer must also have been seen to send to it again or, if no node reads the
//! balancer, have had its delay.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::id::{Incarnation, NodeId, PermitId};
use baton_base::time::Instant;
use baton_rollout::cluster::command::CloseProof;

use super::Judge;
use super::cap::takes_place;
use crate::engine::event::Host;
use crate::host::service::{AgentAnswer, Service};
use crate::host::service_steps::PROBE_EVERY;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::{BALANCER_DELAY, group};

/// Rounding error of the clocks.
const SLACK: Duration = Duration::from_millis(1);

/// Longest sleep of a machine that a holder may count as time in which its service was ready: two probes, each with its
/// interval and timeout.
const UNSEEN_MAX: Duration = Duration::from_secs(3);

/// Longest time that a slow disk may hide a leader's own proposal from the judge.
const SEEN_LATE_MAX: Duration = Duration::from_secs(5);

/// Recent state of a service, by the clock of its host. This clock includes sleep, but a sleep longer than
/// [`UNSEEN_MAX`] counts as an interruption.
#[derive(Debug, Default)]
pub(super) struct Standing {
    /// Process that is ready, and since when.
    ready: Option<(u64, Instant)>,
    /// Time since which the service is not ready any more.
    broken: Option<Instant>,
    /// Time since which the balancer is told to send.
    up: Option<Instant>,
    /// Last period in which the balancer was told to send.
    was_up: Option<(Instant, Instant)>,
}

impl Standing {
    /// Updates the state after the service may have changed.
    pub(super) fn note(&mut self, local: Instant, service: &Service) {
        match service.answer {
            AgentAnswer::Up => _ = self.up.get_or_insert(local),
            AgentAnswer::Drain | AgentAnswer::Down | AgentAnswer::Idle => {
                if let Some(since) = self.up.take() {
                    self.was_up = Some((since, local));
                }
            }
            AgentAnswer::Nothing => {}
        }
        let same = self.ready.is_some_and(|(process, _)| process == service.number);
        if !service.is_ready() {
            _ = self.broken.get_or_insert(local);
            return;
        }
        // No probe sees an interruption that ends before the next probe.
        let seen = self.broken.take().is_some_and(|since| local.since(since) >= PROBE_EVERY);
        if seen || !same {
            self.ready = Some((service.number, local));
        }
    }

    pub(super) fn slept(&mut self, by: Duration, local: Instant) {
        if by > UNSEEN_MAX {
            self.ready = self.ready.map(|(process, _)| (process, local));
            self.up = self.up.map(|_| local);
        }
    }

    pub(super) fn ready_for(&self, local: Instant) -> Option<Duration> {
        let well = self.broken.is_none_or(|since| local.since(since) < PROBE_EVERY);
        self.ready.filter(|_| well).map(|(_, since)| local.since(since))
    }

    /// Returns whether the service went down so recently that a leader's earlier proof may be seen only now.
    pub(super) fn has_just_gone(&self, local: Instant) -> bool {
        let lately = |(_, over): (_, Instant)| local.since(over) <= SEEN_LATE_MAX;
        self.up.is_none() && self.was_up.is_some_and(lately)
    }

    /// Returns how long the balancer has been told to send. A period that ends right now counts, because the messages
    /// and actions of one moment arrive here in any order.
    pub(super) fn up_for(&self, local: Instant) -> Option<Duration> {
        let just_over = self.was_up.filter(|(_, over)| *over == local).map(|(since, _)| since);
        self.up.or(just_over).map(|since| local.since(since))
    }
}

/// Requests of holders to close a permit, with their incarnation and proof.
#[derive(Debug, Default)]
pub(super) struct Proofs(BTreeSet<(NodeId, PermitId, Incarnation, CloseProof)>);

impl Proofs {
    pub(super) fn said(
        &mut self,
        by: NodeId,
        permit: PermitId,
        incarnation: Incarnation,
        proof: &CloseProof,
    ) {
        self.0.insert((by, permit, incarnation, proof.clone()));
    }

    pub(super) fn was_said(
        &self,
        by: NodeId,
        permit: PermitId,
        incarnation: Incarnation,
        proof: &CloseProof,
    ) -> bool {
        self.0.contains(&(by, permit, incarnation, proof.clone()))
    }
}

/// Checks the proof with which a holder asks to close its permit.
pub(super) fn check(
    judge: &Judge,
    now: Instant,
    machine: &SimulatedHost,
    host: Host,
    permit: PermitId,
    proof: &CloseProof,
) -> Result<(), String> {
    let release = match proof {
        CloseProof::Ready { release, .. } | CloseProof::Serves { release, .. } => Some(*release),
        CloseProof::Prepared { release, .. } => {
            return judge.check_prepared(machine, host, *release);
        }
        CloseProof::Left(()) => return super::documents::check_left(machine, host),
        CloseProof::Restored => machine.service.release(),
        CloseProof::NeverBegan | CloseProof::LeftUnready | CloseProof::TaskEnded(_) => {
            return Ok(());
        }
    };
    let cluster = &judge.newest;
    let known = cluster.permits().get(&permit).filter(|permit| takes_place(cluster, permit));
    let group = known.and_then(|_| cluster.groups().get(&group()));
    let Some(group) = group else { return Ok(()) }; // closed meanwhile and refused, or of a server that does not count
    let Some(standing) = judge.standing.get(&(host, machine.service.slot)) else { return Ok(()) };
    let local = machine.local(now);
    let (ready, up) = (standing.ready_for(local), standing.up_for(local));
    let watched = !group.watchers.is_empty();
    let delay = if watched { Duration::ZERO } else { BALANCER_DELAY };
    let long = |span: Option<Duration>, needed: Duration| {
        span.is_some_and(|span| span >= needed.saturating_sub(SLACK))
    };
    let runs = release.is_some() && machine.service.release() == release;
    let seen = !watched || !machine.service.unseen || judge.silence.excuses(now);
    if runs && seen && long(ready, judge.min_healthy(release)) && long(up, delay) {
        return Ok(());
    }
    Err(format!(
        "rule Closing (proof): host {host} says that {release:?} is ready under permit {permit}; its \
         service is ready for {ready:?}, its balancer was told to send for {up:?}, and watched \
         {watched}, has sent {seen}"
    ))
}
