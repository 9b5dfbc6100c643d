//! Parallel simulation of fault-free meshes that are too large to simulate one event at a time.
//!
//! Time advances in windows that are shorter than any network delay, so no frame gets from one
//! daemon to another within a window. All inputs of a window can therefore be passed to the daemons
//! in parallel.
//!
//! The result does not depend on the speed of the threads. Only one thread drives each daemon,
//! which gets its inputs in order, each with its own timestamp. The outputs take effect afterwards,
//! in order of time. Events that the outputs cause within the same window, such as a short timer or
//! a fast disk sync, happen at the end of the window.

use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind};

use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_protocol::node::{Input, Output};

use crate::engine::event::{Event, Host};
use crate::engine::world::{World, panic_message};
use crate::host::simulated_host::SimulatedHost;

/// Up to this number of inputs, a second thread is not worth its cost.
const SEQUENTIAL_INPUTS_MAX: usize = 16;

/// Input for a daemon, with its time.
struct TimedInput {
    at: Instant,
    host: Host,
    input: Input,
}

/// Outputs of a daemon for one input.
struct TimedOutputs {
    at: Instant,
    host: Host,
    outputs: Vec<Output>,
    /// Time at which the daemon wants to be woken, by its own clock. Set only for the daemon's last
    /// input in a window.
    wake_at: Option<Instant>,
    panic: Option<String>,
}

impl World {
    /// Handles the next event and all others in the time window after it, up to and including the
    /// first event that concerns more than one daemon. Returns `false` if no event is left.
    ///
    /// `window` must not exceed the shortest network delay.
    pub(crate) fn handle_window(&mut self, window: Duration) -> bool {
        debug_assert!(self.checker.is_sampled, "the other checks look at each event");
        let Some(first_event) = self.pop() else { return false };
        let end = self.now.after(window);
        let (mut inputs, mut shared_event) = (Vec::new(), None);
        let mut next_event = Some(first_event);
        while let Some(event) = next_event {
            match self.try_into_input(event, &inputs) {
                Ok(input) => inputs.extend(input),
                Err(event) => {
                    shared_event = Some((self.now, *event));
                    break;
                }
            }
            next_event = self.pop_until(end);
        }
        inputs.sort_by_key(|it| it.host); // stable: each host's inputs stay in order of time
        let mut all_outputs = drive_in_parallel(&mut self.hosts, 0, inputs);
        all_outputs.sort_by_key(|it| it.at);
        for timed_outputs in all_outputs {
            self.apply_timed_outputs(timed_outputs);
        }
        if let Some((at, event)) = shared_event {
            self.set_time(at);
            self.handle_event(event);
        }
        true
    }

    /// Converts an event into an input for its daemon, or `Ok(None)` if the daemon is dead. An
    /// event that concerns more than one daemon is returned as `Err`.
    fn try_into_input(
        &mut self,
        event: Event,
        inputs: &[TimedInput],
    ) -> Result<Option<TimedInput>, Box<Event>> {
        let (host, input) = match event {
            Event::Daemon(host, daemon_event) => (host, self.daemon_input(host, daemon_event)),
            Event::Probe { host, daemon_run }
                if self.is_probe_independent(host, daemon_run, inputs) =>
            {
                (host, self.probe_first_slot(host, daemon_run))
            }
            other => return Err(Box::new(other)),
        };
        Ok(input.map(|input| TimedInput { at: self.now, host, input }))
    }

    /// Returns whether a probe can be handled in parallel. It cannot if `inputs` already has an
    /// input for this host, because that input may change the probe's result.
    fn is_probe_independent(&self, host: Host, daemon_run: u64, inputs: &[TimedInput]) -> bool {
        let machine = &self.hosts[host];
        let is_plain_probe_of_live_daemon = machine.daemon_run == daemon_run
            && machine.daemon.is_some()
            && !machine.service.reports_connections();
        is_plain_probe_of_live_daemon && inputs.iter().all(|it| it.host != host)
    }

    fn apply_timed_outputs(&mut self, timed_outputs: TimedOutputs) {
        let TimedOutputs { at, host, outputs, wake_at: wake, panic } = timed_outputs;
        self.set_time(at);
        if let Some(reason) = panic {
            return self.checker.fail(&format!("host {host} panics: {reason}"));
        }
        self.checker.follow_log(self.now, &self.hosts, host);
        for output in outputs {
            self.apply_output(host, output);
        }
        self.schedule_wake(host, wake);
    }
}

/// Passes `inputs`, which are sorted by host, to the daemons in parallel. `first_host` is the host
/// number of `hosts[0]`.
fn drive_in_parallel(
    hosts: &mut [SimulatedHost],
    first_host: Host,
    mut inputs: Vec<TimedInput>,
) -> Vec<TimedOutputs> {
    let middle_host = inputs.get(inputs.len() / 2).map_or(first_host, |it| it.host);
    let inputs_before_middle = inputs.partition_point(|it| it.host < middle_host);
    // If the first host has half of the inputs, split after that host.
    let split_host = if inputs_before_middle == 0 { middle_host + 1 } else { middle_host };
    let split_index = inputs.partition_point(|it| it.host < split_host);
    if inputs.len() <= SEQUENTIAL_INPUTS_MAX || split_index == inputs.len() {
        return drive_sequentially(hosts, first_host, inputs);
    }
    let high_inputs = inputs.split_off(split_index);
    let (low_hosts, high_hosts) = hosts.split_at_mut(split_host - first_host);
    let (mut outputs, high_outputs) = rayon::join(
        || drive_in_parallel(low_hosts, first_host, inputs),
        || drive_in_parallel(high_hosts, split_host, high_inputs),
    );
    outputs.extend(high_outputs);
    outputs
}

/// Passes inputs to the daemons on this thread alone.
fn drive_sequentially(
    hosts: &mut [SimulatedHost],
    first_host: Host,
    inputs: Vec<TimedInput>,
) -> Vec<TimedOutputs> {
    let mut all_outputs = Vec::with_capacity(inputs.len());
    let mut inputs = inputs.into_iter().peekable();
    while let Some(TimedInput { at, host, input }) = inputs.next() {
        let Some(machine) = hosts.get_mut(host - first_host) else { continue };
        let local_now = machine.local_time(at);
        let Some(daemon) = &mut machine.daemon else { continue };
        let is_last_of_host = inputs.peek().is_none_or(|next| next.host != host);
        let result = catch_unwind(AssertUnwindSafe(|| {
            daemon.handle(local_now, input);
            let outputs = core::iter::from_fn(|| daemon.poll_output()).collect();
            (outputs, is_last_of_host.then(|| daemon.poll_timeout()).flatten())
        }));
        let ((outputs, wake), panic) = match result {
            Ok(outputs_and_wake) => (outputs_and_wake, None),
            Err(panic) => {
                machine.daemon = None; // its state may be half changed
                (Default::default(), Some(panic_message(panic.as_ref())))
            }
        };
        all_outputs.push(TimedOutputs { at, host, outputs, wake_at: wake, panic });
    }
    all_outputs
}
