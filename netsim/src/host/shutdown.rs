//! Clean shutdown of a machine that has not asked the leader for a permit to go down: each instance
//! is drained and stopped, and then the machine powers off.
//!
//! The node keeps running meanwhile. As in the real daemon, the service runtime takes no further
//! actions and reports nothing.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_agent::controller::TrafficHook;
use baton_agent::service::{ProbeFailure, ServiceEvent};
use baton_agent::shutdown::{Input, ShutdownDrain, ShutdownStep};
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_protocol::node;

use crate::engine::event::{self, Event, Host};
use crate::engine::world::World;
use crate::host::service::{AgentResponse, ProcessState};
use crate::invariants::shutdown::ShutdownStop;
use crate::run::mesh::{DRAIN_TIMEOUT, group};

/// Longest time that a hook takes: some take longer than a shutdown allows.
const HOOK_DURATION_MAX: Duration = Duration::from_secs(15);

pub(crate) struct Shutdown {
    /// Start, in virtual time.
    started_at: Instant,
    /// Time from the end of the shutdown to the next boot.
    off_duration: Duration,
    /// Instances that still run.
    instances: BTreeMap<Slot, DrainingInstance>,
}

struct DrainingInstance {
    drain: ShutdownDrain,
    /// Time at which the slowest request is answered.
    busy_until: Instant,
}

impl World {
    /// Starts to shut down a machine, which boots again `off_duration` after it powers off. Returns
    /// whether its daemon is notified.
    pub(crate) fn shut_down(&mut self, host: Host, off_duration: Duration) -> bool {
        let machine = &self.hosts[host];
        if machine.daemon.is_none() || machine.suspended.is_some() || machine.shutdown.is_some() {
            return false;
        }
        let mut instances = BTreeMap::new();
        for slot in machine.slots() {
            instances.extend(self.instance_to_drain(host, slot).map(|it| (slot, it)));
        }
        let slots: Vec<_> = instances.keys().copied().collect();
        self.hosts[host].shutdown =
            Some(Shutdown { started_at: self.now, off_duration, instances });
        self.power_off_if_stopped(host);
        for slot in slots {
            self.take_shutdown_step(host, slot);
        }
        true
    }

    fn instance_to_drain(&mut self, host: Host, slot: Slot) -> Option<DrainingInstance> {
        let (ProcessState::Starting(release) | ProcessState::Running { release, .. }) =
            self.hosts[host].instance(slot).process
        else {
            return None;
        };
        let settings = &self.catalog.get(&release)?.contents.service.as_ref()?.drain;
        let drain = ShutdownDrain::new(settings, self.balancer.is_some());
        // Most instances have no slow request: the wait for it would hide a stop that comes too
        // early for the balancer.
        let request_duration_max =
            if self.rng.chance(1, 3) { DRAIN_TIMEOUT * 2 } else { Duration::ZERO };
        Some(DrainingInstance {
            drain,
            busy_until: self.now.after(self.random_up_to(request_duration_max)),
        })
    }

    /// Finishes the current shutdown step of an instance, unless its daemon has ended since.
    pub(crate) fn end_shutdown_step(
        &mut self,
        host: Host,
        slot: Slot,
        daemon_run: u64,
        input: Input,
    ) {
        let machine = &mut self.hosts[host];
        let local_now = machine.local_time(self.now);
        let shutdown = machine.shutdown.as_mut().filter(|_| machine.daemon_run == daemon_run);
        let Some(instance) = shutdown.and_then(|it| it.instances.get_mut(&slot)) else { return };
        if let Some(overdue) = instance.drain.handle(local_now, input) {
            self.note(&format!("host {} warns: {overdue}", slot.with_name(&host)));
        }
        if input == Input::HookEnded && self.shape.has_hooks {
            self.hosts[host].instance_mut(slot).last_hook = Some(TrafficHook::BeforeDrain);
        }
        self.take_shutdown_step(host, slot);
    }

    fn take_shutdown_step(&mut self, host: Host, slot: Slot) {
        let Some(shutdown) = &self.hosts[host].shutdown else { return };
        let Some(instance) = shutdown.instances.get(&slot) else { return };
        let (started_at, is_busy) = (shutdown.started_at, self.now < instance.busy_until);
        let (step_duration, input) = match instance.drain.step() {
            ShutdownStep::Withdraw => {
                self.withdraw_from_balancer(host, slot);
                (Duration::ZERO, Input::Withdrawn)
            }
            ShutdownStep::RunHook { timeout } => {
                let hook_duration = self.random_up_to(if self.shape.has_hooks {
                    HOOK_DURATION_MAX
                } else {
                    Duration::ZERO
                });
                if hook_duration < timeout {
                    (hook_duration, Input::HookEnded)
                } else {
                    (timeout, Input::Timeout)
                }
            }
            ShutdownStep::Wait(time) => (time, Input::Timeout),
            ShutdownStep::Count { .. } => {
                (Duration::ZERO, Input::Counted(Some(usize::from(is_busy))))
            }
            ShutdownStep::Stop => return self.stop_at_shutdown(host, slot, started_at, is_busy),
        };
        let machine = &self.hosts[host];
        let (ends_at, daemon_run) = (
            machine.virtual_time(machine.local_time(self.now).after(step_duration)),
            machine.daemon_run,
        );
        self.schedule_at(ends_at, Event::ShutdownStep { host, slot, daemon_run, input });
    }

    fn withdraw_from_balancer(&mut self, host: Host, slot: Slot) {
        let failed_probe = ServiceEvent::Probed(Err(ProbeFailure::ShuttingDown));
        self.feed(host, node::Input::Service(slot.with_name(&group()), failed_probe));
        let machine = &mut self.hosts[host];
        // On a shared socket, the balancer sees both instances as one server. The chosen instance
        // holds the agent's response for both.
        let responding_slot = if machine.shares_socket() { machine.service.slot } else { slot };
        let instance = machine.instance_mut(responding_slot);
        (instance.agent_response, instance.drained) = (AgentResponse::Down, true);
        self.checker.on_service_changed(self.now, &self.hosts, host);
    }

    fn stop_at_shutdown(&mut self, host: Host, slot: Slot, started_at: Instant, is_busy: bool) {
        let machine = &mut self.hosts[host];
        let server = (host, if machine.shares_socket() { Slot::First } else { slot });
        let gets_traffic = self.balancer.as_ref().is_some_and(|balancer| balancer.reaches(server));
        let elapsed = machine.local_time(self.now).since(machine.local_time(started_at));
        self.checker.check_shutdown_stop(host, &ShutdownStop { elapsed, gets_traffic, is_busy });
        if let Some(shutdown) = &mut machine.shutdown {
            shutdown.instances.remove(&slot);
        }
        let process = machine.instance(slot).process_number;
        self.service_step(host, process, event::ProcessStep::Dies);
        self.power_off_if_stopped(host);
    }

    fn power_off_if_stopped(&mut self, host: Host) {
        let finished_shutdown =
            self.hosts[host].shutdown.as_ref().filter(|it| it.instances.is_empty());
        if let Some(off_duration) = finished_shutdown.map(|it| it.off_duration) {
            self.power_off(host, off_duration);
        }
    }
}
