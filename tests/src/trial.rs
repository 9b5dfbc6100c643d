//! Mesh under load behind a real HAProxy that a witness reads. The client, the balancer and the prober record the
//! effects of an action.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::client::{Client, LoadStats};
use crate::haproxy::Logged;
use crate::mesh::{Balancer, Mesh, Plan};
use crate::prober::{Prober, Seen};
use crate::second_opinion;
use crate::watched::Watched;

/// Time with requests before and after the action.
const CALM: Duration = Duration::from_secs(2);

/// Time limit for reaching the required number of requests.
const REQUESTS_WITHIN: Duration = Duration::from_secs(600);

/// Mesh whose services are balanced. Dropping it ends everything.
pub struct Trial {
    /// HAProxy and its witness.
    pub balancer: Watched,
    /// Mesh behind the balancer.
    pub mesh: Mesh,
}

/// Observations of one action.
#[derive(Debug)]
pub struct Judged {
    /// Results of the prober.
    pub seen: Seen,
    /// Most services down at once, as a separate program counts them in the prober's log.
    pub second: usize,
    /// Results of the client.
    pub served: LoadStats,
    /// Summary of HAProxy's log.
    pub logged: Logged,
    /// Duration of the action.
    pub took: Duration,
}

impl Trial {
    /// Starts a mesh on `v1`, and HAProxy in front of it, as `baton lb` configures it.
    pub fn start(haproxy: &Path, plan: Plan<'_>) -> Self {
        let mesh = Mesh::start_as(Plan { balancer: Balancer::Read, ..plan });
        mesh.deploy("v1");
        let balancer = Watched::start(haproxy, &mesh, |text| text);
        Self { balancer, mesh }
    }

    /// Performs an action under load, with at least this many requests in all.
    pub fn under_load(
        &mut self,
        per_second: u32,
        requests: u64,
        act: impl FnOnce(&mut Mesh),
    ) -> Judged {
        self.balancer.haproxy.take_logged();
        // Of two ports, one is always closed.
        let single = self.mesh.nodes.iter().filter(|node| node.second_port.is_none());
        let prober = Prober::start(&single.map(|node| node.service_port).collect::<Vec<_>>());
        let client = Client::start(self.balancer.haproxy.front, per_second);
        std::thread::sleep(CALM);
        let begun = Instant::now();
        act(&mut self.mesh);
        let took = begun.elapsed();
        std::thread::sleep(CALM);
        while client.requests() < requests && begun.elapsed() < REQUESTS_WITHIN {
            std::thread::sleep(Duration::from_millis(100));
        }
        let served = client.finish();
        let seen = prober.finish();
        let second = second_opinion::most_down(&seen.log);
        Judged { seen, second, served, logged: self.balancer.haproxy.take_logged(), took }
    }
}

impl Judged {
    /// Returns a message for each check that failed. No request may fail, neither for the client nor in HAProxy's
    /// log, which must have every request. At most `cap` services may be down at once, and both counts must agree.
    pub fn broken(&self, cap: usize) -> Vec<String> {
        let Self { seen, second, served, logged, .. } = self;
        let judged = [
            (served.failed > 0, format!("the client: {:#?}", served.failures)),
            (logged.failed > 0, format!("HAProxy's log: {:#?}", logged.failures)),
            (logged.requests != served.requests, "the log has not every request".to_owned()),
            (seen.most_down > cap, format!("{} down at once, over {cap}", seen.most_down)),
            (seen.most_down != *second, format!("{second} down at once, by the second count")),
        ];
        judged.into_iter().filter_map(|(broken, words)| broken.then_some(words)).collect()
    }

    /// Asserts that all checks passed.
    #[track_caller]
    pub fn assert_held(&self, cap: usize) {
        assert_eq!(self.broken(cap), [""; 0], "{self}");
    }
}

impl fmt::Display for Judged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} requests, failed by the client {} and by HAProxy's log of {} {}, latest start {} ms \
             late; most down {}, ever down {}; took {:.1} s",
            self.served.requests,
            self.served.failed,
            self.logged.requests,
            self.logged.failed,
            self.served.max_start_delay.as_millis(),
            self.seen.most_down,
            self.seen.ever_down,
            self.took.as_secs_f64(),
        )
    }
}
