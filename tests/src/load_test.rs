//! Runs an action, such as a rollout, on a mesh that is under load behind a real HAProxy. The
//! client, HAProxy's log and the prober each record its effects.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::client::{LoadClient, LoadStats};
use crate::cross_check;
use crate::haproxy::LogSummary;
use crate::mesh::{BalancerMode, MeshOptions, TestMesh};
use crate::monitored_haproxy::MonitoredHaproxy;
use crate::prober::{DowntimeReport, PortProber};

/// How long the load runs before and after the action.
const SETTLE_DURATION: Duration = Duration::from_secs(2);

/// Time limit for reaching the required number of requests.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(600);

/// Mesh behind HAProxy, which a witness monitors. Dropping it stops all processes.
pub struct LoadTest {
    /// HAProxy and its witness.
    pub balancer: MonitoredHaproxy,
    pub mesh: TestMesh,
}

#[derive(Debug)]
pub struct LoadTestReport {
    /// Results of the prober.
    pub downtime: DowntimeReport,
    /// Maximum number of services down at once, as the `downtime` binary counts them in the
    /// prober's log.
    pub cross_checked_max_down: usize,
    /// Results of the client.
    pub served: LoadStats,
    pub haproxy_log: LogSummary,
    /// Duration of the action.
    pub duration: Duration,
}

impl LoadTest {
    /// Starts a mesh on `v1`, and HAProxy in front of it, as `baton lb` configures it.
    pub fn start(haproxy: &Path, options: MeshOptions<'_>) -> Self {
        let mesh =
            TestMesh::start_with(MeshOptions { balancer: BalancerMode::Monitored, ..options });
        mesh.deploy("v1");
        let balancer = MonitoredHaproxy::start(haproxy, &mesh, |text| text);
        Self { balancer, mesh }
    }

    /// Performs an action under load. The load continues until at least `requests` requests have
    /// been sent.
    pub fn under_load(
        &mut self,
        per_second: u32,
        requests: u64,
        action: impl FnOnce(&mut TestMesh),
    ) -> LoadTestReport {
        self.balancer.haproxy.take_log_summary();
        // Nodes with two slots are not probed, because one of their ports is always closed.
        let single = self.mesh.nodes.iter().filter(|node| node.second_port.is_none());
        let prober = PortProber::start(&single.map(|node| node.service_port).collect::<Vec<_>>());
        let client = LoadClient::start(self.balancer.haproxy.frontend_port, per_second);
        std::thread::sleep(SETTLE_DURATION);
        let begun = Instant::now();
        action(&mut self.mesh);
        let took = begun.elapsed();
        std::thread::sleep(SETTLE_DURATION);
        while client.requests() < requests && begun.elapsed() < REQUESTS_TIMEOUT {
            std::thread::sleep(Duration::from_millis(100));
        }
        let served = client.finish();
        let seen = prober.finish();
        let second = cross_check::max_down(&seen.log);
        LoadTestReport {
            downtime: seen,
            cross_checked_max_down: second,
            served,
            haproxy_log: self.balancer.haproxy.take_log_summary(),
            duration: took,
        }
    }
}

impl LoadTestReport {
    /// Returns a message for each check that failed. No request may fail, neither for the client
    /// nor in HAProxy's log, which must have every request. At most `cap` services may be down at
    /// once, and both counts must agree.
    pub fn violations(&self, cap: usize) -> Vec<String> {
        let Self {
            downtime: seen,
            cross_checked_max_down: second,
            served,
            haproxy_log: logged,
            ..
        } = self;
        let checks = [
            (served.failed > 0, format!("the client: {:#?}", served.failures)),
            (logged.failed > 0, format!("HAProxy's log: {:#?}", logged.failures)),
            (logged.requests != served.requests, "the log has not every request".to_owned()),
            (seen.max_down > cap, format!("{} down at once, over {cap}", seen.max_down)),
            (seen.max_down != *second, format!("{second} down at once, by the second count")),
        ];
        checks.into_iter().filter_map(|(broken, message)| broken.then_some(message)).collect()
    }

    /// Asserts that all checks passed.
    #[track_caller]
    pub fn assert_passed(&self, cap: usize) {
        assert_eq!(self.violations(cap), [""; 0], "{self}");
    }
}

impl fmt::Display for LoadTestReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} requests, failed by the client {} and by HAProxy's log of {} {}, latest start {} ms \
             late; most down {}, ever down {}; took {:.1} s",
            self.served.requests,
            self.served.failed,
            self.haproxy_log.requests,
            self.haproxy_log.failed,
            self.served.max_start_delay.as_millis(),
            self.downtime.max_down,
            self.downtime.ever_down,
            self.duration.as_secs_f64(),
        )
    }
}
