//! Soak test: runs many rollouts in a row under load, and injects a fault in the middle of each.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};
use serde::Serialize;

use crate::client::LoadClient;
use crate::cross_check;
use crate::faults::{ALL_FAULTS, InjectedFault, SoakFault, inject, max_down};
use crate::haproxy::Haproxy;
use crate::mesh::{BalancerMode, MeshOptions, TestMesh, wait};
use crate::prober::{DowntimeReport, PortChange, PortProber, probe};
use crate::processes::{ProcessRole, find_processes};
use crate::resource_usage::{ResourceUsage, count_files};

/// Number of rollouts before the baseline of the daemon's resources is taken.
const WARM_UP_ROLLOUTS: usize = 5;

/// Time limit of a rollout, including the effects of the fault.
const ROLLOUT_TIMEOUT: &str = "180s";

/// How often a paused rollout is resumed before it counts as stuck.
const RESUMES_MAX: usize = 3;

/// Maximum number of failure messages that are kept for one rollout.
const FAILURES_MAX: usize = 4;

#[derive(Clone, Copy, Debug)]
pub struct SoakOptions<'a> {
    /// Path of HAProxy.
    pub haproxy: &'a Path,
    pub rollouts: usize,
    pub nodes: usize,
    /// Number of services that may be down at once.
    pub cap: usize,
    /// Requests per second.
    pub per_second: u32,
    /// Seed of all random choices.
    pub seed: u64,
    /// Fault for every rollout, instead of a random one.
    pub fault: Option<SoakFault>,
}

#[derive(Debug, Default, Serialize)]
pub struct SoakSummary {
    /// Seed of all random choices.
    pub seed: u64,
    /// Number of rollouts that came to an end.
    pub rollouts: usize,
    /// Number of rollouts for each outcome, such as "done" or "rolled back".
    pub ends: BTreeMap<&'static str, usize>,
    /// Number of faults of each kind.
    pub deeds: BTreeMap<String, usize>,
    /// Maximum number of services that the mesh itself took down at once.
    pub most_down: usize,
    pub requests: u64,
    /// Number of failed requests, by the kind of fault at the time.
    pub failed_requests: BTreeMap<String, u64>,
    /// First failures of each rollout, from the client and from HAProxy's log.
    pub failures: Vec<String>,
    /// Resources of the daemon that is never killed: after the first rollouts, and at the end.
    pub daemon: (ResourceUsage, ResourceUsage),
    /// Message for each check that failed.
    pub violations: Vec<String>,
}

struct Soak<'a> {
    settings: SoakOptions<'a>,
    mesh: TestMesh,
    haproxy: Haproxy,
    rng: ChaCha8Rng,
    summary: SoakSummary,
}

/// Runs a soak, and passes a line about each rollout to `report`.
pub fn run(settings: SoakOptions<'_>, mut report: impl FnMut(&str)) -> SoakSummary {
    let cap = settings.cap.to_string();
    let plan = MeshOptions {
        nodes: settings.nodes,
        max_unavailable: &cap,
        min_healthy: "500ms",
        balancer: BalancerMode::Unmonitored,
        ..MeshOptions::default()
    };
    let mesh = TestMesh::start_with(plan);
    mesh.deploy("v0");
    let haproxy = Haproxy::start_unmonitored(settings.haproxy, &mesh);
    let rng = ChaCha8Rng::seed_from_u64(settings.seed);
    let summary = SoakSummary { seed: settings.seed, ..SoakSummary::default() };
    let mut soak = Soak { settings, mesh, haproxy, rng, summary };
    for number in 1..=settings.rollouts {
        let line = soak.run_rollout(number);
        report(&line);
        if soak.summary.rollouts < number {
            break; // the next would wait for this one
        }
    }
    soak.finish()
}

impl Soak<'_> {
    fn random_below(&mut self, below: usize) -> usize {
        usize::try_from(self.rng.next_u64() % below as u64).unwrap()
    }

    fn random_duration(&mut self, milliseconds: usize) -> Duration {
        Duration::from_millis(self.random_below(milliseconds) as u64)
    }

    /// Runs one rollout with one fault, and returns a line about both.
    fn run_rollout(&mut self, number: usize) -> String {
        let drawn = ALL_FAULTS[self.random_below(ALL_FAULTS.len())];
        let (fault, any) =
            (self.settings.fault.unwrap_or(drawn), self.random_below(self.settings.nodes));
        let (before, duration) = (self.random_duration(6_000), self.random_duration(4_000));
        self.wait_until_stable();
        if number == WARM_UP_ROLLOUTS + 1 {
            self.summary.daemon.0 = self.survivor_usage();
        }
        self.haproxy.take_log_summary();
        let prober = PortProber::start(&self.mesh.ports());
        let client = LoadClient::start(self.haproxy.frontend_port, self.settings.per_second);
        let version = format!("v{number}");
        let source = self.mesh.release(&version, "");
        let args = ["deploy", &source, "-g", "web", "--version", &version, "--no-wait"];
        self.mesh.cli(0, &args).assert_code(0);
        std::thread::sleep(before);
        let injected = inject(&mut self.mesh, fault, any, duration);
        let end = self.wait_for_end();
        let downtime = prober.finish();
        let served = client.finish();
        if !injected.took_down && cross_check::max_down(&downtime.log) != downtime.max_down {
            self.add_violation(number, "the second count of the services down is another one");
        }
        self.record(number, &downtime, injected, end);
        self.summary.requests += served.requests;
        *self.summary.failed_requests.entry(format!("{fault:?}")).or_default() += served.failed;
        let words = served.failures.into_iter().chain(self.haproxy.take_log_summary().failures);
        let words = words.take(FAILURES_MAX).map(|words| format!("rollout {number}: {words}"));
        self.summary.failures.extend(words);
        let victim = &self.mesh.nodes[injected.victim].name;
        format!(
            "{number}: {} with {fault:?} of {victim}; most down {}; {} of {} requests failed",
            end.unwrap_or("NO END"),
            downtime.max_down,
            served.failed,
            served.requests
        )
    }

    fn record(
        &mut self,
        number: usize,
        downtime: &DowntimeReport,
        injected: InjectedFault,
        end: Option<&'static str>,
    ) {
        let most = max_down(&downtime.changes, &injected);
        *self.summary.deeds.entry(format!("{:?}", injected.kind)).or_default() += 1;
        self.summary.most_down = self.summary.most_down.max(most);
        if most > self.settings.cap {
            let how = describe_changes(&downtime.changes, &injected);
            self.add_violation(number, &format!("{most} services were down at once: {how}"));
        }
        match end {
            Some(end) => {
                self.summary.rollouts += 1;
                *self.summary.ends.entry(end).or_default() += 1;
            }
            None => self.add_violation(number, "the rollout has no end"),
        }
    }

    fn add_violation(&mut self, number: usize, what: &str) {
        self.summary.violations.push(format!("rollout {number}: {what}"));
    }

    /// Waits for the rollout to end, and resumes it if it waits for an admin. Returns the outcome,
    /// or `None` if it is stuck.
    fn wait_for_end(&self) -> Option<&'static str> {
        let args = ["rollout", "show", "-g", "web", "--wait", "--timeout", ROLLOUT_TIMEOUT];
        for _ in 0..=RESUMES_MAX {
            match self.mesh.cli(0, &args).code {
                0 => return Some("done"),
                3 => return Some("rolled back"),
                // The node was down, or there was no leader, at this moment.
                1 | 6 => std::thread::sleep(Duration::from_secs(5)),
                4 | 9 => drop(self.mesh.cli(0, &["rollout", "resume", "-g", "web"])),
                _ => return None,
            }
        }
        None
    }

    /// Waits until every service answers and every node has exactly its three processes.
    fn wait_until_stable(&self) {
        for (index, node) in self.mesh.nodes.iter().enumerate() {
            wait("its service answers", || probe(node.service_port));
            wait("its daemon, its shim and its service, and nothing else", || {
                let mut parts: Vec<_> =
                    self.mesh.processes(index).into_iter().map(|it| it.role).collect();
                parts.sort_unstable();
                (parts == [ProcessRole::Daemon, ProcessRole::Shim, ProcessRole::Service])
                    .then_some(())
            });
        }
    }

    /// Returns the resources of the daemon that is never killed.
    fn survivor_usage(&self) -> ResourceUsage {
        let last = self.mesh.nodes.len() - 1;
        ResourceUsage::of_process(self.mesh.daemon_pid(last).as_raw_nonzero().get().unsigned_abs())
            .unwrap_or_default()
    }

    fn finish(mut self) -> SoakSummary {
        self.wait_until_stable();
        self.summary.daemon.1 = self.survivor_usage();
        let (before, after) = self.summary.daemon;
        if self.settings.rollouts > WARM_UP_ROLLOUTS && after.has_grown(&before) {
            self.summary.violations.push(format!("a daemon grew: {before:?}, {after:?}"));
        }
        for node in 0..self.mesh.nodes.len() {
            let left = count_files(&self.mesh.data_dir(node).join("staging"));
            if left > 0 {
                self.summary.violations.push(format!("n{}: {left} files half fetched", node + 1));
            }
        }
        let Self { mesh, haproxy, mut summary, .. } = self;
        let dir = mesh.dir().to_owned();
        drop((haproxy, mesh));
        if dir.exists() || !find_processes(&dir).is_empty() {
            summary.violations.push(format!("something is left of {}", dir.display()));
        }
        summary
    }
}

impl SoakSummary {
    /// Returns how many requests failed although no service was killed. None may fail.
    pub fn failed_without_cause(&self) -> u64 {
        let killed =
            [SoakFault::KillShim, SoakFault::KillService].map(|fault| format!("{fault:?}"));
        let failed = self.failed_requests.iter();
        failed.filter(|(fault, _)| !killed.contains(fault)).map(|(_, failed)| failed).sum()
    }

    /// Returns whether all checks passed.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.failed_without_cause() == 0
    }
}

/// Lists when each node went down or came up, in milliseconds relative to the fault, with the
/// duration of the probe.
fn describe_changes(changes: &[PortChange], injected: &InjectedFault) -> String {
    let describe = |change: &PortChange| {
        let after = change.observed_at.saturating_duration_since(injected.at).as_millis();
        let before = injected.at.saturating_duration_since(change.observed_at).as_millis();
        let word = if change.up { "up" } else { "down" };
        let took = (change.observed_at - change.at).as_millis();
        let sign = if before > 0 { format!("-{before}") } else { format!("{after}") };
        format!("{sign} n{} {word} ({took})", change.port + 1)
    };
    let all: Vec<_> = changes.iter().map(describe).collect();
    format!("{:?} of n{}: {}", injected.kind, injected.victim + 1, all.join(", "))
}
