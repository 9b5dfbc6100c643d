//! Rule Drain: a service stops only after its balancer has stopped sending traffic to it, including
//! clients with a sticky cookie. The exception is a holder that has had no balancer status for a
//! long time.
//!
//! A connection that stays open first gets the whole `drain.timeout`. With `on_timeout = "fail"`,
//! only a rollback closes it.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::time::Instant;
use baton_rollout::agent::controller::{BalancerInstruction, ServiceAction};
use baton_rollout::slot::Slot;
use baton_spec::service::OnTimeout;

use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::{DRAIN_TIMEOUT, group};

/// Time that a holder must wait for a balancer status before it stops without one.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Age from which a balancer status cannot still be on its way to a holder.
const STATUS_DELIVERY_DELAY_MAX: Duration = Duration::from_secs(15);

/// Drains, and their effect on the balancer.
#[derive(Debug, Default)]
pub(super) struct Drains {
    /// Start of each host's last drain, by its own clock.
    begun: BTreeMap<(Host, Slot), Instant>,
    /// Last time at which the balancer sent nothing to each host.
    last_without_traffic: BTreeMap<(Host, Slot), Instant>,
}

impl Drains {
    /// Records that the balancer sends nothing to a server.
    pub(super) fn record_no_traffic(&mut self, now: Instant, server: (Host, Slot)) {
        self.last_without_traffic.insert(server, now);
    }

    /// Returns whether the balancer has sent traffic to a server for so long that no status in
    /// transit can say otherwise.
    pub(super) fn is_sent_to(&self, now: Instant, server: (Host, Slot)) -> bool {
        self.last_without_traffic
            .get(&server)
            .is_none_or(|at| now.since(*at) > STATUS_DELIVERY_DELAY_MAX)
    }

    /// Checks an action that the agent of `host` is about to take.
    pub(super) fn check(
        &mut self,
        now: Instant,
        (host, slot): (Host, Slot),
        machine: &SimulatedHost,
        action: &ServiceAction,
    ) -> Result<(), String> {
        let stops = *action == ServiceAction::Stop
            || (*action == ServiceAction::Retire
                && !machine.shares_socket()
                && machine.instance(slot).is_ready());
        let server = (host, if machine.shares_socket() { Slot::First } else { slot });
        let is_sent_to = self.is_sent_to(now, server);
        let now = machine.local_time(now);
        if *action == ServiceAction::Balance(BalancerInstruction::Drain) {
            self.begun.insert(server, now);
        }
        let known =
            machine.daemon.as_ref().and_then(|daemon| daemon.cluster().groups().get(&group()));
        let is_watched = known.is_some_and(|group| !group.watchers.is_empty());
        let is_early =
            self.begun.get(&server).is_some_and(|since| now.since(*since) < STATUS_TIMEOUT);
        if stops && is_watched && is_early && is_sent_to {
            return Err(format!(
                "rule Drain: host {host} stops, and the balancer still sends to it"
            ));
        }
        let waited = self.begun.get(&server).map(|since| now.since(*since));
        let is_cut_short = waited.is_some_and(|waited| waited < DRAIN_TIMEOUT);
        if *action == ServiceAction::Stop && is_cut_short && machine.instance(slot).streams() > 0 {
            return Err(format!(
                "rule Drain: host {host} stops with an open connection before drain.timeout is over"
            ));
        }
        let instance = machine.instance(slot);
        let library = machine.daemon.as_ref().map(|daemon| daemon.agent().release_manager());
        let spec = library.zip(instance.release()).and_then(|(library, it)| library.service(it));
        let is_kept = spec.is_some_and(|spec| spec.drain.on_timeout == OnTimeout::Fail)
            && known.is_some_and(|group| group.returns_to().is_none());
        if *action == ServiceAction::Stop
            && is_kept
            && instance.is_ready()
            && instance.streams() > 0
        {
            return Err(format!(
                "rule Drain: host {host} ends a connection that its release asks to keep"
            ));
        }
        Ok(())
    }
}
