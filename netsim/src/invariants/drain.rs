//! Rule Drain: a service stops only after its balancer has stopped sending to it, also for clients with a cookie. Only a
//! holder that has heard nothing of the balancer for long may stop without that.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_protocol::agent::controller::{Balance, ServiceAction};
use baton_protocol::time::Instant;

use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Time for which a holder must wait for news of the balancer.
const BLIND_AFTER: Duration = Duration::from_secs(10);

/// Age from which a state of the balancer can no longer be on its way to a holder.
const OUTDATED_AFTER: Duration = Duration::from_secs(15);

/// Drains, and their effect on the balancer.
#[derive(Debug, Default)]
pub(super) struct Drains {
    /// Start of each host's last drain, by its own clock.
    begun: BTreeMap<Host, Instant>,
    /// Last time at which the balancer sent nothing to each host.
    cut_off: BTreeMap<Host, Instant>,
}

impl Drains {
    /// Records that the balancer sends nothing to `host`.
    pub(super) fn cut_off(&mut self, now: Instant, host: Host) {
        self.cut_off.insert(host, now);
    }

    /// Checks an action that the agent of `host` is about to take.
    pub(super) fn check(
        &mut self,
        now: Instant,
        host: Host,
        machine: &SimulatedHost,
        action: &ServiceAction,
    ) -> Result<(), String> {
        let is_sent_to = self.cut_off.get(&host).is_none_or(|at| now.since(*at) > OUTDATED_AFTER);
        let now = machine.local(now);
        if *action == ServiceAction::Balance(Balance::Drain) {
            self.begun.insert(host, now);
        }
        let known =
            machine.daemon.as_ref().and_then(|daemon| daemon.fleet().groups().get(&group()));
        let is_watched = known.is_some_and(|group| !group.watchers.is_empty());
        let is_early = self.begun.get(&host).is_some_and(|since| now.since(*since) < BLIND_AFTER);
        if *action == ServiceAction::Stop && is_watched && is_early && is_sent_to {
            return Err(format!(
                "rule Drain: host {host} stops, and the balancer still sends to it"
            ));
        }
        Ok(())
    }
}
