//! Parallel simulation of meshes without faults that are too large to handle event by event. All inputs of a short
//! moment are passed to the daemons on all processors, because no frame gets from one to another within it. The speed
//! of the threads changes nothing: one thread at a time drives each daemon, with its inputs in order and at their own
//! times. The outputs take effect afterwards, in order of time. Events that follow within the same moment, such as a
//! short timer or a fast disk's sync, happen at its end.

use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind};

use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_protocol::node::{Input, Output};

use crate::engine::event::{Event, Host};
use crate::engine::world::{World, panic_text};
use crate::host::simulated_host::SimulatedHost;

/// Number of inputs that are not worth a second thread.
const THREAD_WORTH: usize = 16;

/// Input for a daemon, with its time.
struct Heard {
    at: Instant,
    host: Host,
    input: Input,
}

/// Outputs of a daemon for one input.
struct Said {
    at: Instant,
    host: Host,
    outputs: Vec<Output>,
    /// Time at which the daemon wants to be woken, by its own clock. Only its last input of a moment sets this.
    wake: Option<Instant>,
    panic: Option<String>,
}

impl World {
    /// Handles the next event and all others within `moment` after it, up to the first one that concerns more than one
    /// daemon. Returns false if there is none. No frame may take less than `moment`.
    pub(crate) fn happen_together(&mut self, moment: Duration) -> bool {
        debug_assert!(self.judge.sampled, "the other checks look at each event");
        let Some(first) = self.pop() else { return false };
        let end = self.now.after(moment);
        let (mut heard, mut other) = (Vec::new(), None);
        let mut next = Some(first);
        while let Some(event) = next {
            match self.heard_alone(event, &heard) {
                Ok(news) => heard.extend(news),
                Err(event) => {
                    other = Some((self.now, event));
                    break;
                }
            }
            next = self.pop_until(end);
        }
        heard.sort_by_key(|it| it.host); // stable: each host's inputs stay in order of time
        let mut said = drive_all(&mut self.hosts, 0, heard);
        said.sort_by_key(|it| it.at);
        for said in said {
            self.take_up(said);
        }
        if let Some((at, event)) = other {
            self.go_to(at);
            self.happen(event);
        }
        true
    }

    /// Returns the input that an event is for its daemon, or `Ok(None)` if that is dead. An event that concerns more
    /// than one daemon is given back.
    fn heard_alone(&mut self, event: Event, heard: &[Heard]) -> Result<Option<Heard>, Event> {
        let (host, input) = match event {
            Event::News(host, news) => (host, self.heard(host, news)),
            Event::Probe { host, daemon_run } if self.is_probed_alone(host, daemon_run, heard) => {
                (host, self.probed(host, daemon_run))
            }
            other => return Err(other),
        };
        Ok(input.map(|input| Heard { at: self.now, host, input }))
    }

    /// Returns whether a probe concerns only its daemon: an earlier input of the same moment may change the answer.
    fn is_probed_alone(&self, host: Host, daemon_run: u64, heard: &[Heard]) -> bool {
        let machine = &self.hosts[host];
        let answers = machine.daemon_run == daemon_run
            && machine.daemon.is_some()
            && !machine.service.is_watched();
        answers && heard.iter().all(|it| it.host != host)
    }

    fn take_up(&mut self, said: Said) {
        let Said { at, host, outputs, wake, panic } = said;
        self.go_to(at);
        if let Some(reason) = panic {
            return self.judge.fail(&format!("host {host} panics: {reason}"));
        }
        self.judge.follow(self.now, &self.hosts, host);
        for output in outputs {
            self.perform(host, output);
        }
        self.plan_wake(host, wake);
    }
}

/// Passes inputs, ordered by host, to the daemons. `first` is the number of the first host.
fn drive_all(hosts: &mut [SimulatedHost], first: Host, mut heard: Vec<Heard>) -> Vec<Said> {
    let middle = heard.get(heard.len() / 2).map_or(first, |it| it.host);
    let before = heard.partition_point(|it| it.host < middle);
    // If the first host has half of the inputs, split after that host.
    let second = if before == 0 { middle + 1 } else { middle };
    let before = heard.partition_point(|it| it.host < second);
    if heard.len() <= THREAD_WORTH || before == heard.len() {
        return drive(hosts, first, heard);
    }
    let later = heard.split_off(before);
    let (low, high) = hosts.split_at_mut(second - first);
    let (mut said, others) =
        rayon::join(|| drive_all(low, first, heard), || drive_all(high, second, later));
    said.extend(others);
    said
}

/// Passes inputs to the daemons on this thread alone.
fn drive(hosts: &mut [SimulatedHost], first: Host, heard: Vec<Heard>) -> Vec<Said> {
    let mut all = Vec::with_capacity(heard.len());
    let mut heard = heard.into_iter().peekable();
    while let Some(Heard { at, host, input }) = heard.next() {
        let Some(machine) = hosts.get_mut(host - first) else { continue };
        let local = machine.local(at);
        let Some(daemon) = &mut machine.daemon else { continue };
        let last = heard.peek().is_none_or(|next| next.host != host);
        let driven = catch_unwind(AssertUnwindSafe(|| {
            daemon.handle(local, input);
            let outputs = core::iter::from_fn(|| daemon.poll_output()).collect();
            (outputs, last.then(|| daemon.poll_timeout()).flatten())
        }));
        let ((outputs, wake), panic) = match driven {
            Ok(said) => (said, None),
            Err(panic) => {
                machine.daemon = None; // its state may be half changed
                (Default::default(), Some(panic_text(panic.as_ref())))
            }
        };
        all.push(Said { at, host, outputs, wake, panic });
    }
    all
}
