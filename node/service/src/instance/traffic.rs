//! Traffic of an instance: the state that balancers see, connection counts, and the drain when the
//! machine shuts down.

use std::io;
use std::net::SocketAddr;

use baton_agent::controller::BalancerInstruction;
use baton_agent::service::{ProbeFailure, ServiceEvent};
use baton_agent::shutdown::{Input, ShutdownDrain, ShutdownStep};
use baton_base::failpoint::{self, Failpoint};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::InstanceTask;
use crate::agent_check::AgentState;
use crate::drain;
use crate::supervisor::Supervisor;
use baton_host::config::Hook;

impl<S: Supervisor> InstanceTask<S> {
    /// Publishes the new state to the balancers. `Up` waits for the first successful probe: a
    /// daemon that has just started, perhaps together with its machine, does not yet know whether
    /// the service works.
    pub(super) fn publish_state(&self) {
        let Some(instruction) = self.balancer_instruction.clone() else { return };
        let is_draining = instruction == BalancerInstruction::Drain;
        let state = match instruction {
            BalancerInstruction::Up if !self.was_ready => return,
            BalancerInstruction::Up => AgentState::Up { weight_percent: self.weight.0 },
            BalancerInstruction::Drain => AgentState::Drain,
            BalancerInstruction::Out => AgentState::DownDrain,
            BalancerInstruction::Idle => AgentState::Idle,
            BalancerInstruction::Down { reason } => AgentState::Down { reason },
        };
        if let Some(agent_check) = &self.context.agent_check {
            agent_check.set(self.context.launcher.balancer_name(), state);
        }
        if is_draining {
            failpoint::reach(Failpoint::Draining);
        }
    }

    /// Publishes which release is running, so that a balancer can fetch a page's assets from the
    /// right instance.
    pub(super) fn publish_release(&self) {
        if let Some((agent_check, running)) =
            self.context.agent_check.as_ref().zip(self.running_launch.as_ref())
        {
            agent_check.set_release(self.context.launcher.balancer_name(), running.release);
        }
    }

    pub(super) async fn count_connections(&mut self) {
        let clients = self.clients(drain::established_peers).await;
        if let (Some(clients), Some(activity)) = (clients, &mut self.drain_activity) {
            if let Some((listen, running)) =
                self.running_launch.as_ref().and_then(|it| Some((it.listen_address?, it)))
            {
                activity.watch(listen, running.spec.ready.probe.path());
            }
            let count = activity.count(Instant::now(), &clients);
            self.report(ServiceEvent::Connections(count)).await;
        }
    }

    /// Lists the service's clients with `list_peers`; `None` if that fails.
    async fn clients(
        &self,
        list_peers: fn(SocketAddr) -> io::Result<Vec<SocketAddr>>,
    ) -> Option<Vec<SocketAddr>> {
        let running = self.running_launch.as_ref()?;
        let listen = running.listen_address?;
        let result = match running.isolated_container() {
            // The host only forwards the container's packets, and has no sockets for them.
            Some(container) => {
                let (process, port) =
                    (container.pid().await?, container.config.container_port(listen.port()));
                spawn_blocking(move || drain::established_peers_in(process, port)).await
            }
            None => spawn_blocking(move || list_peers(listen)).await,
        };
        match result.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            Ok(clients) => Some(clients),
            Err(error) => {
                tracing::warn!(%error, "counting connections");
                None
            }
        }
    }

    /// Drains and stops the service because the machine shuts down.
    pub(super) async fn shut_down(&mut self) {
        let Some(running) = &self.running_launch else { return };
        let (group, agent_check) = (&self.context.group, self.context.agent_check.as_ref());
        tracing::info!(%group, "the machine shuts down: draining and stopping the service");
        let mut steps = ShutdownDrain::new(&running.spec.drain, agent_check.is_some());
        loop {
            let input = match steps.step() {
                ShutdownStep::Withdraw => {
                    self.report(ServiceEvent::Probed(Err(ProbeFailure::ShuttingDown))).await;
                    agent_check.inspect(|agent| {
                        agent.set(self.context.launcher.balancer_name(), AgentState::DownDrain)
                    });
                    Input::Withdrawn
                }
                ShutdownStep::RunHook { timeout: time_limit } => {
                    let hook = self.context.hooks.run(Hook::BeforeDrain, Some(running));
                    timeout(time_limit, hook).await.map_or(Input::Timeout, |_| Input::HookEnded)
                }
                ShutdownStep::Wait(time) => {
                    sleep(time).await;
                    Input::Timeout
                }
                ShutdownStep::Count { timeout: time_limit } => {
                    match timeout(time_limit, self.clients(drain::peers_awaiting_response)).await {
                        Ok(clients) => Input::Counted(clients.map(|it| it.len())),
                        Err(_) => Input::Timeout,
                    }
                }
                ShutdownStep::Stop => return self.supervisor.shut_down(&running.spec.run).await,
            };
            if let Some(warning) = steps.handle(self.awake_time(), input) {
                tracing::warn!(%group, "{warning}");
            }
        }
    }
}
