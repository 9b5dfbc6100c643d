//! Times the steps of a rolling deployment from HAProxy's statistics and the servers' responses,
//! without querying the tool that deploys.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use baton_tests::lab::Lab;

use crate::median;
use crate::servers::{PORT, get};

/// Lines of HAProxy's configuration for the page with its statistics.
pub const STATISTICS: &str = "listen statistics\n bind :8404\n stats enable\n stats uri /\n";
pub const STATISTICS_PORT: u16 = 8404;

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Events of a deployment, in seconds since its command started.
pub struct DeployTimeline {
    /// Times at which HAProxy stopped sending to a server, the earliest first.
    drained: Vec<f64>,
    /// Times at which a server first answered with the new version, the earliest first.
    ready: Vec<f64>,
    pub done: f64,
}

impl DeployTimeline {
    /// Watches the servers while `deploy` brings them to `version`.
    pub fn record(lab: &Lab, version: &str, deploy: impl FnOnce() + Send) -> Self {
        let (begun, mut left, mut ready) = (Instant::now(), BTreeMap::new(), BTreeMap::new());
        std::thread::scope(|scope| {
            let deployment = scope.spawn(deploy);
            while !deployment.is_finished() {
                for name in drained_servers((lab["lb1"].address, STATISTICS_PORT).into()) {
                    left.entry(name).or_insert(begun.elapsed().as_secs_f64());
                }
                for name in left.keys() {
                    let answer = || get((lab[name.as_str()].address, PORT).into(), "/ready");
                    if !ready.contains_key(name) && answer().is_ok_and(|it| it == version) {
                        ready.insert(name.clone(), begun.elapsed().as_secs_f64());
                    }
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        });
        assert_eq!(ready.len(), lab.servers().len() - 1, "servers that were drained and updated");
        let [left, ready] = [left, ready].map(|times| {
            let mut times = Vec::from_iter(times.into_values());
            times.sort_by(f64::total_cmp);
            times
        });
        Self { drained: left, ready, done: begun.elapsed().as_secs_f64() }
    }

    /// Returns the time until the first server leaves the balancer.
    pub fn before_first(&self) -> f64 {
        self.drained[0]
    }

    /// Returns the median time from a server's drain to its first response with the new version.
    pub fn restart(&self) -> f64 {
        median(self.drained.iter().zip(&self.ready).map(|(left, ready)| ready - left))
    }

    /// Returns the mean time from one server's drain to the drain of the server that takes its
    /// place under the `cap`. The first server is left out, because it is updated alone.
    pub fn step(&self, cap: usize) -> f64 {
        let pairs = self.drained.iter().zip(&self.drained[cap..]).skip(1);
        let steps = Vec::from_iter(pairs.map(|(left, next)| next - left));
        steps.iter().sum::<f64>() / steps.len() as f64
    }

    /// Returns the time from the last server's answer to the end of the command.
    pub fn after_last(&self) -> f64 {
        self.done - self.ready[self.ready.len() - 1]
    }
}

/// Returns the servers of the backend `web` to which HAProxy sends no new users.
pub fn drained_servers(statistics: SocketAddr) -> Vec<String> {
    let table = get(statistics, "/;csv").unwrap();
    let server = |line: &str| {
        // The columns are those of the management guide, section 9.1.
        let fields = Vec::from_iter(line.split(','));
        let is_server = fields.len() > 18 && fields[0] == "web" && fields[1] != "BACKEND";
        (is_server && (!fields[17].starts_with("UP") || fields[18] == "0"))
            .then(|| fields[1].to_owned())
    };
    table.lines().filter_map(server).collect()
}
