//! Model of a service instance. It holds the ground truth about what runs, whatever the nodes
//! believe.
//!
//! A host has up to two slots, so that an old and a new instance can run side by side. The agent is
//! the part of the daemon that controls them.

use std::sync::Arc;

use baton_agent::controller::{BalancerInstruction, ServiceAction, TrafficHook};
use baton_agent::port_owner::{ForeignProcess, Listener, PortCheck, PortCheckResult};
use baton_agent::service::{Connections, ServiceEvent};
use baton_agent::warm_up::WarmUp;
use baton_base::id::ReleaseId;
use baton_base::slot::Slot;
use baton_protocol::node::settings::DecryptedRevision;
use baton_traffic::balancer::weight::Weight;

use crate::engine::event::ProcessStep;
use crate::host::shared_socket::SocketStart;

/// Process of a service. It survives its daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessState {
    None,
    Starting(ReleaseId),
    Running {
        release: ReleaseId,
        /// Whether the probe succeeds.
        ready: bool,
    },
    Ending(ReleaseId),
}

/// Response of the agent to the balancer's agent check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentResponse {
    /// The daemon has not answered since it started.
    Nothing,
    Up,
    Drain,
    Down,
    /// Down, with a weight of 0.
    Idle,
}

/// Owner of the port of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortOwner {
    Own,
    /// Another process will have the port when the service next starts.
    TakenAtNextStart,
    /// Another process answers on the port. The current process of the service never gets ready.
    Taken,
}

/// Real state of the service in one slot.
#[derive(Debug)]
pub(crate) struct ServiceInstance {
    pub(crate) slot: Slot,
    /// Whether the process was started as a spare, and has not been opened to users since.
    pub(crate) is_hidden: bool,
    /// Whether the process ends because its slot is emptied.
    is_retiring: bool,
    pub(crate) process: ProcessState,
    /// Number of the current process. Steps of earlier ones are ignored.
    pub(crate) process_number: u64,
    /// Whether the agent has told the balancer to send nothing.
    pub(crate) drained: bool,
    /// Whether the agent took the service down, until it serves again.
    pub(crate) taken_down: bool,
    /// Whether the agent has stopped the process, so that only the agent can bring the service
    /// back.
    stopped: bool,
    /// Whether no balancer has sent traffic to the service since it was taken down or started.
    pub(crate) awaits_traffic: bool,
    pub(crate) agent_response: AgentResponse,
    /// Weight that the agent reports when it asks for traffic.
    pub(crate) weight: Weight,
    /// Hook that has succeeded last.
    pub(crate) last_hook: Option<TrafficHook>,
    /// Whether a client keeps a connection to each process that has served, until that process
    /// ends.
    pub(crate) has_stream: bool,
    /// Whether the current process has served.
    has_served: bool,
    /// Whether the current process has been ready.
    pub(crate) was_ready: bool,
    reports_connections: bool,
    pub(crate) start_count: u64,
    /// What the daemon believes about the start on a shared socket.
    pub(crate) warm_up: WarmUp,
    /// Real progress of the start on a shared socket.
    pub(crate) socket_start: SocketStart,
    pub(crate) port: PortOwner,
    /// What the daemon believes about the port.
    port_check: PortCheck,
    /// Settings with which the process was last started.
    pub(crate) settings: Arc<DecryptedRevision>,
}

/// What the simulator must do after an action on the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FollowUp {
    Nothing,
    /// The process takes this step some time later.
    Later(ProcessStep),
    /// The runtime reports this event at once.
    Report(ServiceEvent),
    /// The runtime copies the static files of this release.
    Assets(ReleaseId),
    /// The daemon runs this hook.
    Hook(TrafficHook),
    /// The daemon makes the visit (its own test requests to the instance) with this number.
    Visit(u64),
}

impl ServiceInstance {
    /// Returns an empty slot. Its process numbers are above `process_number_base`, and never equal
    /// those of the other slot.
    pub(crate) fn new(slot: Slot, process_number_base: u64) -> Self {
        Self {
            slot,
            is_hidden: false,
            is_retiring: false,
            process: ProcessState::None,
            process_number: process_number_base + slot.pick([0, 1 << 32]),
            drained: false,
            taken_down: false,
            stopped: false,
            awaits_traffic: false,
            agent_response: AgentResponse::Nothing,
            weight: Weight::FULL,
            last_hook: None,
            has_stream: false,
            has_served: false,
            was_ready: false,
            reports_connections: false,
            start_count: 0,
            warm_up: WarmUp::default(),
            socket_start: SocketStart::default(),
            port: PortOwner::Own,
            port_check: PortCheck::default(),
            settings: Arc::default(),
        }
    }

    /// Returns whether clients are served.
    pub(crate) fn serves(&self) -> bool {
        !self.drained && self.is_ready()
    }

    /// Returns whether a drain has finished, so that the agent tells the balancer to send no
    /// traffic.
    pub(crate) fn is_out(&self) -> bool {
        self.drained && self.agent_response == AgentResponse::Down
    }

    /// Returns whether a health check succeeds.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.process, ProcessState::Running { ready: true, .. })
    }

    /// Returns whether the process has been ready, and still accepts connections.
    pub(crate) fn listens(&self) -> bool {
        self.was_ready && matches!(self.process, ProcessState::Running { .. })
    }

    /// Records that a balancer sends to the service.
    pub(crate) fn record_traffic(&mut self) {
        self.awaits_traffic &= !self.serves();
    }

    /// Returns the number of connections that never end by themselves.
    pub(crate) fn endless_connections(&self) -> u32 {
        u32::from(
            self.has_stream
                && self.has_served
                && matches!(self.process, ProcessState::Running { .. }),
        )
    }

    pub(crate) fn reports_connections(&self) -> bool {
        self.reports_connections
    }

    /// Returns whether the action stops or drains a process, which may be serving.
    pub(crate) fn is_disruptive(&self, action: &ServiceAction) -> bool {
        let has_process = !matches!(self.process, ProcessState::None);
        has_process
            && matches!(
                action,
                ServiceAction::Stop | ServiceAction::Balance(BalancerInstruction::Drain)
            )
    }

    /// Carries out an action of the agent.
    pub(crate) fn act(&mut self, action: &ServiceAction) -> FollowUp {
        let was_serving = self.serves();
        if *action == ServiceAction::Retire {
            self.warm_up.on_retired();
            self.socket_start = SocketStart::Answering;
        }
        let follow_up = match action {
            ServiceAction::Start { release } | ServiceAction::Prepare { release } => {
                self.is_hidden = matches!(action, ServiceAction::Prepare { .. });
                (self.is_retiring, self.has_served, self.was_ready) = (false, false, false);
                self.port = if self.port == PortOwner::TakenAtNextStart {
                    PortOwner::Taken
                } else {
                    PortOwner::Own
                };
                self.port_check = PortCheck::Required;
                self.process_number += 1;
                self.start_count += 1;
                self.awaits_traffic = true;
                self.process = ProcessState::Starting(*release);
                FollowUp::Later(ProcessStep::Started)
            }
            ServiceAction::ShareAssets { new, .. } => FollowUp::Assets(*new),
            ServiceAction::Stop | ServiceAction::Retire => match self.process {
                ProcessState::None if *action == ServiceAction::Retire => {
                    FollowUp::Report(ServiceEvent::Retired)
                }
                ProcessState::None => {
                    FollowUp::Report(ServiceEvent::Exited { reason: "there was none".to_owned() })
                }
                ProcessState::Starting(release)
                | ProcessState::Ending(release)
                | ProcessState::Running { release, .. } => {
                    self.process = ProcessState::Ending(release);
                    self.stopped = true;
                    self.is_retiring = *action == ServiceAction::Retire;
                    FollowUp::Later(ProcessStep::Ended)
                }
            },
            ServiceAction::Balance(instruction) => {
                self.drained = matches!(
                    instruction,
                    BalancerInstruction::Drain
                        | BalancerInstruction::Out
                        | BalancerInstruction::Idle
                );
                self.is_hidden &= *instruction != BalancerInstruction::Up;
                // If the service is still down, the agent is not the cause.
                self.taken_down &= self.drained || self.stopped;
                self.awaits_traffic |= self.drained;
                self.agent_response = match instruction {
                    BalancerInstruction::Up => AgentResponse::Up,
                    BalancerInstruction::Drain => AgentResponse::Drain,
                    BalancerInstruction::Idle => AgentResponse::Idle,
                    BalancerInstruction::Out | BalancerInstruction::Down { .. } => {
                        AgentResponse::Down
                    }
                };
                FollowUp::Nothing
            }
            ServiceAction::Visit(request) => FollowUp::Visit(request.number),
            ServiceAction::RunHook(hook) => FollowUp::Hook(*hook),
            ServiceAction::SetActive(_)
            | ServiceAction::CopyAhead { .. }
            | ServiceAction::CheckRoom { .. } => FollowUp::Nothing,
            ServiceAction::SetWeight(weight) => {
                self.weight = *weight;
                FollowUp::Nothing
            }
            ServiceAction::WatchConnections(is_enabled) => {
                self.reports_connections = *is_enabled;
                if *is_enabled { FollowUp::Later(ProcessStep::Drained) } else { FollowUp::Nothing }
            }
        };
        if was_serving && !self.serves() {
            self.taken_down = true;
        }
        self.update_flags();
        follow_up
    }

    fn update_flags(&mut self) {
        self.was_ready |= self.is_ready();
        if self.serves() {
            (self.taken_down, self.stopped) = (false, false);
            self.has_served |= !self.is_hidden;
        }
    }

    /// Applies a step of the process. Returns what its runtime sees, if anything.
    pub(crate) fn step(&mut self, step: ProcessStep) -> Option<ServiceEvent> {
        let event = match (step, self.process) {
            (ProcessStep::Started, ProcessState::Starting(release)) => {
                self.process = ProcessState::Running { release, ready: false };
                Some(ServiceEvent::Started { release })
            }
            (ProcessStep::Ready, ProcessState::Running { release, .. })
                if self.port != PortOwner::Taken =>
            {
                self.process = ProcessState::Running { release, ready: true };
                if self.socket_start == SocketStart::Warming {
                    self.socket_start = SocketStart::Answering;
                }
                None
            }
            (ProcessStep::Unready, ProcessState::Running { release, .. }) => {
                self.process = ProcessState::Running { release, ready: false };
                None
            }
            (ProcessStep::Ended, ProcessState::Ending(_)) => self.end("asked to"),
            // As in the daemon, every start gets an answer.
            (ProcessStep::Dies, ProcessState::Starting(release)) => {
                self.process = ProcessState::None;
                Some(ServiceEvent::StartFailed { release, reason: "by itself".to_owned() })
            }
            (ProcessStep::Dies, ProcessState::Running { .. } | ProcessState::Ending(_)) => {
                self.end("by itself")
            }
            (ProcessStep::Drained, _) if self.reports_connections => {
                Some(ServiceEvent::Connections(Connections {
                    open: self.endless_connections(),
                    newest_age: None,
                    last_request_age: None,
                }))
            }
            _ => None,
        };
        self.update_flags();
        event
    }

    fn end(&mut self, reason: &str) -> Option<ServiceEvent> {
        self.process = ProcessState::None;
        Some(if self.is_retiring {
            ServiceEvent::Retired
        } else {
            ServiceEvent::Exited { reason: reason.to_owned() }
        })
    }

    /// Returns the result of a probe, or `None` if nothing runs.
    pub(crate) fn probe(&mut self) -> Option<ServiceEvent> {
        let is_taken = self.port == PortOwner::Taken;
        match self.process {
            ProcessState::Running { ready, .. } if ready || is_taken => {
                let foreign_process = is_taken.then_some(ForeignProcess::Hidden);
                let listener = Listener { address: ([0, 0, 0, 0], 80).into(), foreign_process };
                Some(ServiceEvent::Probed(match self.port_check.evaluate(&[listener], None) {
                    PortCheckResult::Passed | PortCheckResult::Warned(_) => Ok(()),
                    PortCheckResult::Failed(reason) => Err(reason.into()),
                }))
            }
            ProcessState::Running { .. } => {
                Some(ServiceEvent::Probed(Err("503".to_owned().into())))
            }
            _ => None,
        }
    }

    /// Returns the release of the process, if there is one.
    pub(crate) fn release(&self) -> Option<ReleaseId> {
        match self.process {
            ProcessState::None => None,
            ProcessState::Starting(release)
            | ProcessState::Ending(release)
            | ProcessState::Running { release, .. } => Some(release),
        }
    }

    /// Returns what a starting daemon finds.
    pub(crate) fn found_event(&self) -> ServiceEvent {
        ServiceEvent::Found { running: self.release() }
    }
}
