//! Polls the services' ports and records when each was down. Tests use this to check the cap from
//! outside. `baton demo` uses the same probes.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use baton_users::probe::{self, ProbeSample, fetch_body};

/// Generous, because a slow response on a busy machine is not an outage.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the body of a 200 from `/ready`; `None` if the service is down.
pub fn probe(port: u16) -> Option<String> {
    fetch_body(local(port), "/ready", RESPONSE_TIMEOUT).ok()
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Returns the id of the process that serves on a port, as the service reports it.
pub fn pid(port: u16) -> Option<u32> {
    fetch_body(local(port), "/pid", RESPONSE_TIMEOUT).ok()?.parse().ok()
}

/// Probes ports until [`PortProber::finish`].
pub struct PortProber {
    probes: probe::ReadinessProber,
    log: Arc<Mutex<Vec<PortChange>>>,
    ports: Vec<u16>,
    begun: Instant,
}

/// A port went down or came back up.
#[derive(Clone, Copy, Debug)]
pub struct PortChange {
    /// Start of the probe that saw the change.
    pub at: Instant,
    /// End of that probe.
    pub observed_at: Instant,
    /// Index of the port.
    pub port: usize,
    /// Whether the port is up now.
    pub up: bool,
}

#[derive(Debug)]
pub struct DowntimeReport {
    /// Maximum number of ports down at the same moment.
    pub max_down: usize,
    /// Number of ports that were down at least once.
    pub ever_down: usize,
    /// All changes in their order.
    pub changes: Vec<PortChange>,
    /// Log for other programs: a line for each port at the start, and for each change. Each has the
    /// microseconds since the start, the port, and `up` or `down`.
    pub log: String,
}

impl PortProber {
    /// Starts to probe ports of this host. Every port counts as up until a probe fails.
    pub fn start(ports: &[u16]) -> Self {
        Self::start_at(&ports.iter().copied().map(local).collect::<Vec<_>>())
    }

    /// Starts to probe ports of any hosts.
    pub fn start_at(addresses: &[SocketAddr]) -> Self {
        let (log, begun) = (Arc::new(Mutex::new(Vec::new())), Instant::now());
        let (changes, mut up) = (Arc::clone(&log), true);
        let probes = probe::ReadinessProber::start(
            addresses,
            RESPONSE_TIMEOUT,
            move |ProbeSample { index, started_at: began, result: answer }| {
                if answer.is_ok() != up {
                    up = answer.is_ok();
                    changes.lock().unwrap().push(PortChange {
                        at: began,
                        observed_at: Instant::now(),
                        port: index,
                        up,
                    });
                }
            },
        );
        Self { probes, log, ports: addresses.iter().map(SocketAddr::port).collect(), begun }
    }

    /// Stops, and returns the results.
    pub fn finish(self) -> DowntimeReport {
        drop(self.probes);
        let mut changes = self.log.lock().unwrap().clone();
        changes.sort_by_key(|change| change.at);
        let (most_down, ever_down) = count(&changes);
        let log = write_log(&self.ports, self.begun, &changes);
        DowntimeReport { max_down: most_down, ever_down, changes, log }
    }
}

/// Returns the most ports down at once, and how many were ever down.
fn count(changes: &[PortChange]) -> (usize, usize) {
    let (mut down, mut ever) = (BTreeSet::new(), BTreeSet::new());
    let mut most = 0;
    for change in changes {
        if change.up {
            down.remove(&change.port);
        } else {
            down.insert(change.port);
            ever.insert(change.port);
        }
        most = most.max(down.len());
    }
    (most, ever.len())
}

fn write_log(ports: &[u16], begun: Instant, changes: &[PortChange]) -> String {
    let mut log: String = ports.iter().map(|port| format!("0 {port} up\n")).collect();
    for PortChange { at, port, up, .. } in changes {
        let (after, state) = (at.duration_since(begun), if *up { "up" } else { "down" });
        // Writing to a String cannot fail.
        let _ = writeln!(log, "{} {} {state}", after.as_micros(), ports[*port]);
    }
    log
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_the_simultaneous_maximum_not_the_sum() {
        let at = Instant::now();
        let change = |(port, up)| PortChange { at, observed_at: at, port, up };
        let one_after_the_other = [(0, false), (0, true), (1, false), (1, true)].map(change);
        assert_eq!(count(&one_after_the_other), (1, 2));
        let together = [(0, false), (1, false), (0, true), (1, true)].map(change);
        assert_eq!(count(&together), (2, 2));
    }

    #[test]
    fn the_log_has_every_port_and_every_change() {
        let begun = Instant::now();
        let at = begun + Duration::from_millis(1234);
        let change = PortChange { at, observed_at: at, port: 1, up: false };
        let log = write_log(&[4001, 4002], begun, &[change]);
        assert_eq!(log, "0 4001 up\n0 4002 up\n1234000 4002 down\n");
    }

    #[test]
    fn a_port_without_a_service_is_down() {
        assert_eq!(probe(crate::ports::free_port()), None);
    }
}
