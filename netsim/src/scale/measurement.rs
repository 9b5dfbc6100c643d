//! Measurements of a large mesh without faults: how long a release takes to reach every node, how
//! long a rollout takes, and how many messages that costs.
//!
//! All nodes have joined at the start (see `founding`), and run the complete protocol. These
//! shortcuts save time:
//! - The nodes share the cluster states in memory.
//! - Chunks have 4 MiB, and one message announces several of them.
//! - While chunks spread, events happen only at ticks.
//! - Events of one short time window are handled together (see `parallel`).
//! - Properties are checked only at intervals.

use core::time::Duration;

use baton_base::id::ReleaseId;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_mesh::swarm::AnnounceTiming;
use baton_protocol::node::{Node, Operation};
use baton_rollout::cluster::cap::Cap;
use baton_rollout::cluster::rollout::RolloutPhase;
use baton_rollout::coordinator::voters::desired_voter_count;
use serde::Serialize;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::network::meter::{HostTraffic, TrafficMeter};
use crate::run::mesh::group;
use crate::run::operators::{deploy_forward, submit};
use crate::run::shape::{MeshShape, policy_with_cap};
use crate::scale::founding::{InitialState, found_mesh};

/// Release of 1 GiB, in chunks of 4 MiB.
const CHUNKS: usize = 256;
const CHUNK_BYTES: u32 = 4 * 1024 * 1024;

/// Capacity of each link in bytes per millisecond, each way: 1 Gbit/s.
const LINK_BYTES_PER_MS: u64 = 125_000;

/// Interval at which events happen and bandwidth is reallocated while the release spreads.
const TICK: Duration = Duration::from_millis(5);

/// Pace at which neighbors announce new chunks: slow enough for several in a message.
const BATCHED_ANNOUNCEMENTS: AnnounceTiming = AnnounceTiming {
    batch_delay: Duration::from_millis(400),
    urgent_gap: Duration::from_millis(100),
    tick: Duration::from_millis(100),
};

/// Interval at which the progress of the run is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which the progress of the distribution is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Percentage of nodes that may be out at once; at least one node.
const CAP_PERCENT: usize = 1;

/// Time for which a service must be ready. Services also stop and start faster than in other runs,
/// by the factor `SPEEDUP`, so a restart takes about 1.5 s.
const MIN_HEALTHY: Duration = Duration::from_millis(500);
const SPEEDUP: u32 = 8;

/// Time limit for each part of the run.
const PHASE_TIMEOUT: Duration = Duration::from_secs(4 * 3_600);

/// Host on which the release is seeded. It is not the founder, which leads.
const SEED_HOST: Host = 1;

/// Parameters of a large mesh.
#[derive(Clone, Copy, Debug)]
pub struct ScaleOptions {
    /// Number of nodes.
    pub nodes: usize,
    /// Seed of the run.
    pub seed: u64,
    /// Full fidelity: neighbors announce new chunks as often as real daemons do, and bandwidth is
    /// reallocated with each chunk.
    pub full: bool,
    /// Threads that drive the daemons. They change only how long the run takes.
    pub threads: usize,
    /// Virtual time after which the measurement stops, even if the rollout has not finished.
    pub rollout_limit: Option<Duration>,
}

/// Results of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ScaleResults {
    /// Number of nodes.
    pub nodes: usize,
    /// Time from seeding until all nodes have the whole release, in seconds of virtual time.
    pub distribution_s: f64,
    /// `distribution_s` divided by its lower bound, max{F/u, F/d, N F/Σu} (Kumar and Ross, 2006).
    pub over_bound: f64,
    /// Most copies of the release that passed between two zones.
    pub copies_between_zones: f64,
    /// Frames that a node sent during the distribution, on average.
    pub frames_per_node: f64,
    /// Number of nodes that may be out at once.
    pub cap: u32,
    /// Time from the deploy command until the rollout was done, in seconds of virtual time.
    pub rollout_s: f64,
    /// `rollout_s` divided by the time of 1 + ceil((N-1)/k) median restarts, as the first server
    /// goes alone.
    pub over_restarts: f64,
    /// Frames per second that the leader sent and received during the rollout.
    pub leader_frames_per_s: f64,
    /// Bytes per second in the leader's frames.
    pub leader_bytes_per_s: f64,
    /// Frames per second that any other node sent and received during the rollout, on average.
    pub node_frames_per_s: f64,
    /// Most services that were seen down at once.
    pub most_down: usize,
    /// Seconds of virtual time, from the first start to the end.
    pub virtual_s: f64,
}

struct ScaleRun<'a> {
    world: World,
    release: ReleaseId,
    leader: Host,
    full: bool,
    report: &'a dyn Fn(&str),
    /// Number of chunks of the release.
    chunks: usize,
    rollout_limit: Option<Duration>,
    /// Time at which the measurement of the rollout ends.
    ends_at: Option<Instant>,
    watcher: Option<LeaderObserver<'a>>,
}

/// Callback that observes the leader ten times per virtual second. Returning `false` ends the run.
pub type LeaderObserver<'a> = &'a (dyn Fn(&Node, Instant) -> bool + Sync);

/// Shows the leader of a large mesh to `watcher`, while a release spreads and is rolled out. To
/// save time, the release and the links have a sixteenth of their size in [`scale`].
///
/// # Errors
/// Those of [`scale`], or `watcher` has ended the run.
pub fn watch(nodes: usize, watcher: LeaderObserver<'_>) -> Result<ScaleResults, String> {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(1).build();
    pool.map_err(|error| error.to_string())?.install(|| {
        let mut run = ScaleRun::new(
            ScaleOptions { nodes, seed: 1, full: false, threads: 1, rollout_limit: None },
            &|_| {},
        )?;
        (run.chunks, run.world.bulk.default_capacity, run.watcher) =
            (CHUNKS / 16, LINK_BYTES_PER_MS / 16, Some(watcher));
        run.complete()
    })
}

/// Runs a large mesh, and reports the progress to the callback, in virtual time.
///
/// # Errors
/// A property did not hold, or a part of the run did not end.
pub fn scale(mesh: ScaleOptions, report: &(dyn Fn(&str) + Sync)) -> Result<ScaleResults, String> {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(mesh.threads).build();
    // Start on a thread of the pool, so that this thread need not be woken at each moment.
    pool.map_err(|error| error.to_string())?.install(|| ScaleRun::new(mesh, report)?.complete())
}

impl<'a> ScaleRun<'a> {
    fn new(mesh: ScaleOptions, report: &'a dyn Fn(&str)) -> Result<Self, String> {
        let ScaleOptions { nodes, seed, full, rollout_limit: rollout_for, .. } = mesh;
        let count = (nodes * CAP_PERCENT / 100).max(1);
        let count = u32::try_from(count).ok();
        let mut policy = policy_with_cap(Cap { count, ..Cap::default() });
        policy.min_healthy = Some(MIN_HEALTHY);
        let pace = if full { AnnounceTiming::default() } else { BATCHED_ANNOUNCEMENTS };
        let shape =
            MeshShape { policy, log_tail: 1_024, pace, speedup: SPEEDUP, ..MeshShape::calm(nodes) };
        let mut world = World::new(Rng::new(seed), &shape, false);
        world.checker.sampled = true;
        world.trace.skips_hashing = true;
        world.bulk.default_capacity = LINK_BYTES_PER_MS;
        world.bulk.interval = (!full).then_some(TICK);
        world.meter = TrafficMeter::new(nodes);
        let first = world.mesh.plain_release(1, 4, 65_536);
        let configs: Vec<_> = world.hosts.iter().map(|machine| machine.config.clone()).collect();
        let InitialState { state, founder, journal } = found_mesh(&shape, &configs, &first)?;
        let release = first.signed.id();
        for host in 0..nodes {
            world.hosts[host].store.seed(&first);
            world.hosts[host].disk.preload_journal(group(), journal.clone());
            world.schedule_in(Duration::from_millis(host as u64 % 1_000), Event::Restart { host });
        }
        world.hosts[0].disk.preload(founder);
        world.catalog.insert(release, first);
        world.state = Some(state);
        Ok(Self {
            world,
            release,
            leader: 0,
            full,
            report,
            chunks: CHUNKS,
            rollout_limit: rollout_for,
            ends_at: None,
            watcher: None,
        })
    }

    fn complete(mut self) -> Result<ScaleResults, String> {
        self.run_until("all are ready, by the leader's evidence", Self::is_ready)?;
        self.world.state = None; // it holds all that follow
        let spread = self.distribute()?;
        self.roll_out(spread)
    }

    /// Runs the simulation until the condition holds. Returns how long that took.
    fn run_until(&mut self, what: &str, condition: fn(&Self) -> bool) -> Result<Duration, String> {
        let begun = self.world.now;
        let (mut poll_at, mut report_at) = (begun, begun.after(PROGRESS_INTERVAL));
        let moment = if self.full { Duration::ZERO } else { self.world.net.min_delay() };
        loop {
            if !self.world.handle_window(moment) {
                return Err("nothing happens".to_owned());
            }
            if self.world.now < poll_at {
                continue;
            }
            poll_at = self.world.now.after(POLL_INTERVAL);
            self.leader = self.world.leader().unwrap_or(self.leader);
            let World { checker: judge, hosts, .. } = &mut self.world;
            judge.sample(hosts, hosts[self.leader].daemon.as_ref());
            if let Some(reason) = self.world.checker.violation() {
                return Err(reason.to_owned());
            }
            let now = self.world.hosts[self.leader].local_time(self.world.now);
            if self
                .watcher
                .zip(self.leader_daemon())
                .is_some_and(|(watcher, leader)| !watcher(leader, now))
            {
                return Err(format!("{what}: ended early"));
            }
            let took = self.world.now.since(begun);
            if condition(self) {
                (self.report)(&format!("{what}: after {:.1} s", took.as_secs_f64()));
                return Ok(took);
            }
            if self.world.now >= report_at {
                report_at = report_at.after(PROGRESS_INTERVAL);
                self.report_distribution(took);
            }
            if took > PHASE_TIMEOUT {
                return Err(format!("{what}: not after {took:?}"));
            }
        }
    }

    /// Reports the progress of the distribution.
    fn report_distribution(&self, took: Duration) {
        let hosts = &self.world.hosts;
        let held: Vec<_> = hosts.iter().filter_map(|it| it.store.chunks_of(self.release)).collect();
        let whole = held.iter().filter(|chunks| **chunks == self.chunks).count();
        if self.world.state.is_none() && whole < hosts.len() {
            let percent = 100 * held.iter().sum::<usize>() / (self.chunks * hosts.len());
            let (seconds, begun) = (took.as_secs_f64(), held.len());
            (self.report)(&format!(
                "{seconds:.1} s: {begun} have begun, {whole} are done, {percent} % of all chunks have arrived"
            ));
        }
    }

    fn leader_daemon(&self) -> Option<&Node> {
        self.world.hosts[self.leader].daemon.as_ref()
    }

    /// Returns whether the leader's health reports show all services as available, and all voters
    /// are appointed.
    fn is_ready(&self) -> bool {
        let Some(daemon) = self.leader_daemon() else { return false };
        let (cluster, Some(coordinator)) = (daemon.cluster(), daemon.coordinator()) else {
            return false;
        };
        let Some(all) = cluster.groups().get(&group()) else { return false };
        let now = self.world.hosts[self.leader].local_time(self.world.now);
        let voters = cluster.voters();
        voters.voters.len() >= desired_voter_count(cluster.members().len())
            && !voters.is_joint()
            && coordinator.reports().unavailable(now, cluster, &group(), all).is_empty()
    }

    fn is_everywhere(&self) -> bool {
        self.world.hosts.iter().all(|machine| machine.store.is_sealed(self.release))
    }

    fn is_done(&self) -> bool {
        let rollouts = self
            .leader_daemon()
            .and_then(|daemon| daemon.cluster().groups().get(&group()))
            .map(|it| &it.rollouts);
        let last = rollouts.and_then(|rollouts| rollouts.last());
        last.is_some_and(|rollout| {
            rollout.release == self.release && rollout.phase == RolloutPhase::Done
        })
    }

    /// Seeds the release, and waits until every node has it.
    fn distribute(&mut self) -> Result<ScaleResults, String> {
        let nodes = self.world.hosts.len();
        let built = self.world.mesh.plain_release(2, self.chunks, CHUNK_BYTES);
        self.release = built.signed.id();
        let header = built.signed.clone();
        self.world.meter = TrafficMeter::new(nodes);
        self.world.seed(SEED_HOST, built);
        submit(&mut self.world, SEED_HOST, Operation::Register { header });
        // Only the distribution uses ticks: a rollout is timed to the millisecond, and has few
        // events at once.
        self.world.queue.tick = (!self.full).then_some(TICK);
        let took = self.run_until("the release is everywhere", Self::is_everywhere)?.as_secs_f64();
        self.world.queue.tick = None;
        let bytes = self.chunks as f64 * f64::from(CHUNK_BYTES);
        let link = self.world.bulk.default_capacity as f64 * 1_000.0;
        // All links are alike, so the bound is the time to send the release over one of them.
        let bound = bytes / link;
        Ok(ScaleResults {
            nodes,
            distribution_s: took,
            over_bound: took / bound,
            copies_between_zones: self.world.meter.most_chunks_between_zones() as f64
                / self.chunks as f64,
            frames_per_node: self.world.meter.sent_by_all() as f64 / nodes as f64,
            ..ScaleResults::default()
        })
    }

    fn roll_out(mut self, spread: ScaleResults) -> Result<ScaleResults, String> {
        let nodes = spread.nodes;
        self.world.meter = TrafficMeter::new(nodes);
        submit(&mut self.world, SEED_HOST, deploy_forward(self.release));
        self.ends_at = self.rollout_limit.map(|length| self.world.now.after(length));
        let is_over =
            |run: &Self| run.is_done() || run.ends_at.is_some_and(|at| run.world.now >= at);
        let took = self.run_until("the rollout is measured", is_over)?.as_secs_f64();
        let is_done = self.is_done();
        let cluster =
            self.leader_daemon().map(|daemon| daemon.cluster().clone()).unwrap_or_default();
        let limit = cluster.groups().get(&group()).map(|group| group.limit(cluster.level()));
        let cap = limit.and_then(Result::ok).unwrap_or_default().max(1);
        let HostTraffic { sent, received: heard } = self.world.meter.host_traffic(self.leader);
        let all = self.world.meter.sent_by_all() + self.world.meter.received_by_all();
        let others = all - sent.frames - heard.frames;
        let most_down = self.world.checker.most_down;
        let virtual_s = self.world.now.since(Instant::ZERO).as_secs_f64();
        let mut restarts: Vec<_> =
            self.world.checker.restarts.into_closed().iter().map(|it| it.duration()).collect();
        restarts.sort();
        let median = restarts.get(restarts.len() / 2).map_or(0.0, Duration::as_secs_f64);
        let restarted = if is_done { nodes } else { restarts.len() };
        let rounds = (1 + restarted.saturating_sub(1).div_ceil(cap as usize)) as f64;
        Ok(ScaleResults {
            cap,
            rollout_s: took,
            over_restarts: took / (rounds * median),
            leader_frames_per_s: (sent.frames + heard.frames) as f64 / took,
            leader_bytes_per_s: (sent.bytes + heard.bytes) as f64 / took,
            node_frames_per_s: others as f64 / (nodes - 1) as f64 / took,
            most_down,
            virtual_s,
            ..spread
        })
    }
}
