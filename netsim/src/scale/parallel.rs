//! Parallel simulation of meshes without faults that are too large to handle event by event.
//!
//! Time advances in windows that are shorter than any network delay, so no frame gets from one
//! daemon to another within a window. All inputs of a window can therefore be passed to the daemons
//! in parallel.
//!
//! The result does not depend on the speed of the threads. Only one thread drives each daemon, with
//! its inputs in order and at their own times. The outputs take effect afterwards, in order of
//! time. Events that these cause within the same window, such as a short timer or a fast disk sync,
//! happen at the end of the window.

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
    /// Time at which the daemon wants to be woken, by its own clock. Only its last input of a
    /// window sets this.
    wake: Option<Instant>,
    panic: Option<String>,
}

impl World {
    /// Handles the next event and all others in the time window after it, up to the first event
    /// that concerns more than one daemon. Returns `false` if no event is left. No frame may take
    /// less time than the window.
    pub(crate) fn handle_window(&mut self, window: Duration) -> bool {
        debug_assert!(self.checker.sampled, "the other checks look at each event");
        let Some(first) = self.pop() else { return false };
        let end = self.now.after(window);
        let (mut inputs, mut other) = (Vec::new(), None);
        let mut next = Some(first);
        while let Some(event) = next {
            match self.independent_input(event, &inputs) {
                Ok(news) => inputs.extend(news),
                Err(event) => {
                    other = Some((self.now, event));
                    break;
                }
            }
            next = self.pop_until(end);
        }
        inputs.sort_by_key(|it| it.host); // stable: each host's inputs stay in order of time
        let mut handled = drive_all(&mut self.hosts, 0, inputs);
        handled.sort_by_key(|it| it.at);
        for handled in handled {
            self.apply_timed_outputs(handled);
        }
        if let Some((at, event)) = other {
            self.set_time(at);
            self.handle_event(event);
        }
        true
    }

    /// Converts an event into an input for its daemon, or `Ok(None)` if the daemon is dead. An
    /// event that concerns more than one daemon is returned as `Err`.
    fn independent_input(
        &mut self,
        event: Event,
        inputs: &[TimedInput],
    ) -> Result<Option<TimedInput>, Event> {
        let (host, input) = match event {
            Event::Daemon(host, news) => (host, self.daemon_input(host, news)),
            Event::Probe { host, daemon_run }
                if self.is_probe_independent(host, daemon_run, inputs) =>
            {
                (host, self.probe_first_slot(host, daemon_run))
            }
            other => return Err(other),
        };
        Ok(input.map(|input| TimedInput { at: self.now, host, input }))
    }

    /// Returns whether a probe concerns only its daemon. An earlier input of the same window may
    /// change the result of the probe.
    fn is_probe_independent(&self, host: Host, daemon_run: u64, inputs: &[TimedInput]) -> bool {
        let machine = &self.hosts[host];
        let answers = machine.daemon_run == daemon_run
            && machine.daemon.is_some()
            && !machine.service.is_watched();
        answers && inputs.iter().all(|it| it.host != host)
    }

    fn apply_timed_outputs(&mut self, handled: TimedOutputs) {
        let TimedOutputs { at, host, outputs, wake, panic } = handled;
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

/// Passes inputs, ordered by host, to the daemons. `first` is the number of the first host.
fn drive_all(
    hosts: &mut [SimulatedHost],
    first: Host,
    mut inputs: Vec<TimedInput>,
) -> Vec<TimedOutputs> {
    let middle = inputs.get(inputs.len() / 2).map_or(first, |it| it.host);
    let before = inputs.partition_point(|it| it.host < middle);
    // If the first host has half of the inputs, split after that host.
    let second = if before == 0 { middle + 1 } else { middle };
    let before = inputs.partition_point(|it| it.host < second);
    if inputs.len() <= SEQUENTIAL_INPUTS_MAX || before == inputs.len() {
        return drive(hosts, first, inputs);
    }
    let later = inputs.split_off(before);
    let (low, high) = hosts.split_at_mut(second - first);
    let (mut handled, others) =
        rayon::join(|| drive_all(low, first, inputs), || drive_all(high, second, later));
    handled.extend(others);
    handled
}

/// Passes inputs to the daemons on this thread alone.
fn drive(hosts: &mut [SimulatedHost], first: Host, inputs: Vec<TimedInput>) -> Vec<TimedOutputs> {
    let mut all = Vec::with_capacity(inputs.len());
    let mut inputs = inputs.into_iter().peekable();
    while let Some(TimedInput { at, host, input }) = inputs.next() {
        let Some(machine) = hosts.get_mut(host - first) else { continue };
        let local = machine.local_time(at);
        let Some(daemon) = &mut machine.daemon else { continue };
        let last = inputs.peek().is_none_or(|next| next.host != host);
        let driven = catch_unwind(AssertUnwindSafe(|| {
            daemon.handle(local, input);
            let outputs = core::iter::from_fn(|| daemon.poll_output()).collect();
            (outputs, last.then(|| daemon.poll_timeout()).flatten())
        }));
        let ((outputs, wake), panic) = match driven {
            Ok(handled) => (handled, None),
            Err(panic) => {
                machine.daemon = None; // its state may be half changed
                (Default::default(), Some(panic_message(panic.as_ref())))
            }
        };
        all.push(TimedOutputs { at, host, outputs, wake, panic });
    }
    all
}
