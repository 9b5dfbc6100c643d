//! Traffic of an instance: what balancers are told, its connections, and the drain at a shutdown.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use baton_protocol::agent::controller::Balance;
use baton_protocol::agent::service::ServiceEvent;
use baton_protocol::failpoint::{self, Failpoint};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::{COUNT_EVERY, Service};
use crate::balancer::agent_check::AgentState;
use crate::config::Hook;
use crate::service::drain;
use crate::service::supervisor::Supervisor;

/// Least time that a balancer gets, at the machine's shutdown, to see that the service goes: HAProxy asks an
/// agent every 2 s by default. A longer `balancer_delay` wins.
const BALANCER_SEES_WITHIN: Duration = Duration::from_secs(3);

/// Time for the hook at the machine's shutdown. The drain and the stop must still fit into systemd's 90 s.
const SHUTDOWN_HOOK_WITHIN: Duration = Duration::from_secs(10);

impl<S: Supervisor> Service<S> {
    /// Tells the balancer the new state. `Up` waits for the first successful probe: a daemon that has just
    /// started, perhaps together with its machine, does not know yet whether the service works.
    pub(super) fn tell_balancer(&self) {
        let Some(balance) = self.balance.clone() else { return };
        let drains = balance == Balance::Drain;
        let state = match balance {
            Balance::Up if !self.was_ready => return,
            Balance::Up => AgentState::Up { weight_percent: self.weight.0 },
            Balance::Drain => AgentState::Drain,
            Balance::Out => AgentState::DownDrain,
            Balance::Idle => AgentState::Idle,
            Balance::Down { reason } => AgentState::Down { reason },
        };
        if let Some(agent_check) = &self.setup.agent_check {
            agent_check.set(self.setup.launcher.balanced_as(), state);
        }
        if drains {
            failpoint::reach(Failpoint::Draining);
        }
    }

    pub(super) async fn count(&mut self) {
        let clients = self.clients(drain::established).await;
        if let (Some(clients), Some(arrivals)) = (clients, &mut self.arrivals) {
            let count = arrivals.count(Instant::now(), &clients);
            self.tell(ServiceEvent::Connections(count)).await;
        }
    }

    /// Returns the clients of the service's connections by `count`; `None` if they cannot be counted.
    async fn clients(
        &self,
        count: fn(SocketAddr) -> io::Result<Vec<SocketAddr>>,
    ) -> Option<Vec<SocketAddr>> {
        let running = self.running.as_ref()?;
        let listen = running.listen?;
        let counted = match running.isolated() {
            // The server only forwards the packets, and has no sockets for them.
            Some(container) => {
                let (process, port) =
                    (container.process().await?, container.config.port_inside(listen.port()));
                spawn_blocking(move || drain::established_in(process, port)).await
            }
            None => spawn_blocking(move || count(listen)).await,
        };
        match counted.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            Ok(clients) => Some(clients),
            Err(error) => {
                tracing::warn!(%error, "counting connections");
                None
            }
        }
    }

    /// Drains and stops the service because the machine shuts down. Reports that the service is not ready, but
    /// not that it has ended, because an end would count against its release.
    pub(super) async fn shut_down(&mut self) {
        let Some(running) = &self.running else { return };
        let (group, drain) = (&self.setup.group, &running.spec.drain);
        tracing::info!(%group, "the machine shuts down: draining and stopping the service");
        self.tell(ServiceEvent::Probed(Err("the server is shutting down".to_owned()))).await;
        let mut delay = drain.balancer_delay;
        if let Some(agent_check) = &self.setup.agent_check {
            agent_check.set(self.setup.launcher.balanced_as(), AgentState::DownDrain);
            delay = delay.max(BALANCER_SEES_WITHIN);
        }
        let hook = self.setup.hooks.run(Hook::BeforeDrain, Some(running));
        if timeout(SHUTDOWN_HOOK_WITHIN, hook).await.is_err() {
            tracing::warn!(%group, "the hook before_drain has not ended within {SHUTDOWN_HOOK_WITHIN:?}");
        }
        sleep(delay).await;
        if timeout(drain.timeout, self.all_answered()).await.is_err() {
            tracing::warn!(%group, "requests are not answered within {:?}", drain.timeout);
        }
        self.supervisor.shut_down(&running.spec.run).await;
    }

    /// Returns when no request waits for an answer any more, or when that cannot be found out.
    async fn all_answered(&self) {
        while self.clients(drain::unanswered).await.is_some_and(|it| !it.is_empty()) {
            sleep(COUNT_EVERY).await;
        }
    }
}
