//! Invariant: a service stops only after its balancer has stopped sending traffic to it, including
//! clients with a sticky cookie (rule Drain). The exception is a server that has had no balancer
//! status for a long time.
//!
//! A connection that stays open first gets the whole `drain.timeout`. With `on_timeout = "fail"`,
//! only a rollback closes it.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_agent::controller::{BalancerInstruction, ServiceAction};
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_spec::service::OnTimeout;

use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::{DRAIN_TIMEOUT, group};

/// Time that a server must wait for a balancer status before it stops its service without one.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Age from which a balancer status cannot still be on its way to a server.
const STATUS_DELIVERY_DELAY_MAX: Duration = Duration::from_secs(15);

/// Drains, and their effect on the balancer.
#[derive(Debug, Default)]
pub(super) struct Drains {
    /// Start of each host's last drain, by its own clock.
    started_at: BTreeMap<(Host, Slot), Instant>,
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
    pub(super) fn has_steady_traffic(&self, now: Instant, server: (Host, Slot)) -> bool {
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
        let has_steady_traffic = self.has_steady_traffic(now, server);
        let local_now = machine.local_time(now);
        if *action == ServiceAction::Balance(BalancerInstruction::Drain) {
            self.started_at.insert(server, local_now);
        }
        let local_group =
            machine.daemon.as_ref().and_then(|daemon| daemon.cluster().groups().get(&group()));
        let has_balancer_status = local_group.is_some_and(|group| !group.watchers.is_empty());
        let is_early = self
            .started_at
            .get(&server)
            .is_some_and(|since| local_now.since(*since) < STATUS_TIMEOUT);
        if stops && has_balancer_status && is_early && has_steady_traffic {
            return Err(format!(
                "rule Drain: host {host} stops, and the balancer still sends to it"
            ));
        }
        let waited = self.started_at.get(&server).map(|since| local_now.since(*since));
        let is_cut_short = waited.is_some_and(|waited| waited < DRAIN_TIMEOUT);
        if *action == ServiceAction::Stop
            && is_cut_short
            && machine.instance(slot).endless_connections() > 0
        {
            return Err(format!(
                "rule Drain: host {host} stops with an open connection before drain.timeout is over"
            ));
        }
        let instance = machine.instance(slot);
        let release_manager =
            machine.daemon.as_ref().map(|daemon| daemon.agent().release_manager());
        let spec = release_manager
            .zip(instance.release())
            .and_then(|(release_manager, it)| release_manager.service(it));
        let must_keep_connections = spec
            .is_some_and(|spec| spec.drain.on_timeout == OnTimeout::Fail)
            && local_group.is_some_and(|group| group.active_rollback_target().is_none());
        if *action == ServiceAction::Stop
            && must_keep_connections
            && instance.is_ready()
            && instance.endless_connections() > 0
        {
            return Err(format!(
                "rule Drain: host {host} ends a connection that its release asks to keep"
            ));
        }
        Ok(())
    }
}
