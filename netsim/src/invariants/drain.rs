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

/// Start of each drain that the balancer has not followed yet, by the holder's clock.
#[derive(Debug, Default)]
pub(super) struct Drains(BTreeMap<Host, Instant>);

impl Drains {
    /// Records that the balancer sends nothing to `host`.
    pub(super) fn cut_off(&mut self, host: Host) {
        self.0.remove(&host);
    }

    /// Checks an action that the agent of `host` is about to take.
    pub(super) fn check(
        &mut self,
        now: Instant,
        host: Host,
        rig: &SimulatedHost,
        action: &ServiceAction,
    ) -> Result<(), String> {
        let now = rig.local(now);
        if *action == ServiceAction::Balance(Balance::Drain) {
            self.0.insert(host, now);
        }
        let known = rig.daemon.as_ref().and_then(|daemon| daemon.fleet().groups().get(&group()));
        let is_watched = known.is_some_and(|group| !group.watchers.is_empty());
        let is_early = self.0.get(&host).is_some_and(|since| now.since(*since) < BLIND_AFTER);
        if *action == ServiceAction::Stop && is_watched && is_early {
            return Err(format!(
                "rule Drain: host {host} stops, and the balancer still sends to it"
            ));
        }
        Ok(())
    }
}
