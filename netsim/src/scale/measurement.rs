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
use baton_document::policy::cap::Cap;
use baton_leader::voters::desired_voter_count;
use baton_mesh::swarm::AnnounceTiming;
use baton_protocol::node::{Node, Operation};
use baton_rollout::rollout::state::RolloutPhase;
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
    pub has_full_fidelity: bool,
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
    /// `distribution_s` divided by its lower bound: the time to send the release over one link
    /// (Kumar and Ross, 2006).
    pub over_bound: f64,
    /// Most copies of the release that passed between two zones.
    pub copies_between_zones: f64,
    /// Frames that a node sent during the distribution, on average.
    pub frames_per_node: f64,
    /// Number of nodes that may be out at once.
    pub cap: u32,
    /// Time from the deploy command until the rollout was done, in seconds of virtual time.
    pub rollout_s: f64,
    /// `rollout_s` divided by the time of 1 + ceil((`nodes` - 1) / `cap`) median restarts, as the
    /// first server goes alone.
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
    has_full_fidelity: bool,
    report: &'a dyn Fn(&str),
    /// Number of chunks of the release.
    chunk_count: usize,
    rollout_limit: Option<Duration>,
    /// Time at which the measurement of the rollout ends.
    ends_at: Option<Instant>,
    observer: Option<LeaderObserver<'a>>,
}

/// Callback that observes the leader ten times per virtual second. Returning `false` ends the run.
pub type LeaderObserver<'a> = &'a (dyn Fn(&Node, Instant) -> bool + Sync);

/// Shows the leader of a large mesh to `observer`, while a release spreads and is rolled out. To
/// save time, the release and the links have a sixteenth of their size in [`scale`].
///
/// # Errors
/// Those of [`scale`], or `observer` has ended the run.
pub fn watch(nodes: usize, observer: LeaderObserver<'_>) -> Result<ScaleResults, String> {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(1).build();
    pool.map_err(|error| error.to_string())?.install(|| {
        let mut run = ScaleRun::new(
            ScaleOptions {
                nodes,
                seed: 1,
                has_full_fidelity: false,
                threads: 1,
                rollout_limit: None,
            },
            &|_| {},
        )?;
        (run.chunk_count, run.world.bulk.default_capacity, run.observer) =
            (CHUNKS / 16, LINK_BYTES_PER_MS / 16, Some(observer));
        run.complete()
    })
}

/// Runs a large mesh, and reports the progress to the callback, in virtual time.
///
/// # Errors
/// A property did not hold, or a part of the run did not end.
pub fn scale(
    options: ScaleOptions,
    report: &(dyn Fn(&str) + Sync),
) -> Result<ScaleResults, String> {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(options.threads).build();
    // Start on a thread of the pool, so that this thread need not be woken at each moment.
    pool.map_err(|error| error.to_string())?.install(|| ScaleRun::new(options, report)?.complete())
}

impl<'a> ScaleRun<'a> {
    fn new(options: ScaleOptions, report: &'a dyn Fn(&str)) -> Result<Self, String> {
        let ScaleOptions { nodes, seed, has_full_fidelity: full, rollout_limit, .. } = options;
        let count = (nodes * CAP_PERCENT / 100).max(1);
        let count = u32::try_from(count).ok();
        let mut policy = policy_with_cap(Cap { count, ..Cap::default() });
        policy.min_healthy = Some(MIN_HEALTHY);
        let pace = if full { AnnounceTiming::default() } else { BATCHED_ANNOUNCEMENTS };
        let shape = MeshShape {
            policy,
            log_tail: 1_024,
            announce_timing: pace,
            speedup: SPEEDUP,
            ..MeshShape::calm(nodes)
        };
        let mut world = World::new(Rng::new(seed), &shape, false);
        // The bound is that of a whole release.
        world.bulk.are_releases_unrelated = true;
        world.checker.is_sampled = true;
        world.trace.skips_hashing = true;
        world.bulk.default_capacity = LINK_BYTES_PER_MS;
        world.bulk.interval = (!full).then_some(TICK);
        world.meter = TrafficMeter::new(nodes);
        let first_release = world.mesh.plain_release(1, 4, 65_536);
        let configs: Vec<_> = world.hosts.iter().map(|machine| machine.config.clone()).collect();
        let InitialState { state, founder_disk: founder, journal } =
            found_mesh(&shape, &configs, &first_release)?;
        let release = first_release.signed.id();
        for host in 0..nodes {
            world.hosts[host].store.seed(&first_release);
            world.hosts[host].disk.preload_journal(group(), journal.clone());
            world.schedule_in(Duration::from_millis(host as u64 % 1_000), Event::Restart { host });
        }
        world.hosts[0].disk.preload(founder);
        world.catalog.insert(release, first_release);
        world.shared_initial_state = Some(state);
        Ok(Self {
            world,
            release,
            leader: 0,
            has_full_fidelity: full,
            report,
            chunk_count: CHUNKS,
            rollout_limit,
            ends_at: None,
            observer: None,
        })
    }

    fn complete(mut self) -> Result<ScaleResults, String> {
        self.run_until("all are ready, by the leader's evidence", Self::is_ready)?;
        self.world.shared_initial_state = None; // it holds all that follow
        let distribution_results = self.distribute()?;
        self.roll_out(distribution_results)
    }

    /// Runs the simulation until the condition holds. Returns how long that took.
    fn run_until(&mut self, goal: &str, condition: fn(&Self) -> bool) -> Result<Duration, String> {
        let started_at = self.world.now;
        let (mut poll_at, mut report_at) = (started_at, started_at.after(PROGRESS_INTERVAL));
        let window =
            if self.has_full_fidelity { Duration::ZERO } else { self.world.net.min_delay() };
        loop {
            if !self.world.handle_window(window) {
                return Err("nothing happens".to_owned());
            }
            if self.world.now < poll_at {
                continue;
            }
            poll_at = self.world.now.after(POLL_INTERVAL);
            self.leader = self.world.leader().unwrap_or(self.leader);
            let World { checker, hosts, .. } = &mut self.world;
            checker.sample(hosts, hosts[self.leader].daemon.as_ref());
            if let Some(reason) = self.world.checker.violation() {
                return Err(reason.to_owned());
            }
            let now = self.world.hosts[self.leader].local_time(self.world.now);
            if self
                .observer
                .zip(self.leader_daemon())
                .is_some_and(|(observer, leader)| !observer(leader, now))
            {
                return Err(format!("{goal}: ended early"));
            }
            let elapsed = self.world.now.since(started_at);
            if condition(self) {
                (self.report)(&format!("{goal}: after {:.1} s", elapsed.as_secs_f64()));
                return Ok(elapsed);
            }
            if self.world.now >= report_at {
                report_at = report_at.after(PROGRESS_INTERVAL);
                self.report_distribution(elapsed);
            }
            if elapsed > PHASE_TIMEOUT {
                return Err(format!("{goal}: not after {elapsed:?}"));
            }
        }
    }

    /// Reports the progress of the distribution.
    fn report_distribution(&self, elapsed: Duration) {
        let hosts = &self.world.hosts;
        let chunk_counts: Vec<_> =
            hosts.iter().filter_map(|it| it.store.chunks_of(self.release)).collect();
        let complete_count =
            chunk_counts.iter().filter(|chunks| **chunks == self.chunk_count).count();
        if self.world.shared_initial_state.is_none() && complete_count < hosts.len() {
            let percent =
                100 * chunk_counts.iter().sum::<usize>() / (self.chunk_count * hosts.len());
            let (seconds, started_count) = (elapsed.as_secs_f64(), chunk_counts.len());
            (self.report)(&format!(
                "{seconds:.1} s: {started_count} have begun, {complete_count} are done, {percent} % of all chunks have arrived"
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
        let now = self.world.hosts[self.leader].local_time(self.world.now);
        let Some(status) = daemon.group_status(now, &group()) else { return false };
        let cluster = status.cluster;
        let voters = cluster.voters();
        voters.voters.len() >= desired_voter_count(cluster.members().len())
            && !voters.is_joint()
            && status.unavailable().is_empty()
    }

    fn is_everywhere(&self) -> bool {
        self.world.hosts.iter().all(|machine| machine.store.is_sealed(self.release))
    }

    fn is_done(&self) -> bool {
        let rollouts = self
            .leader_daemon()
            .and_then(|daemon| daemon.cluster().groups().get(&group()))
            .map(|it| &it.rollouts);
        let last_rollout = rollouts.and_then(|rollouts| rollouts.last());
        last_rollout.is_some_and(|rollout| {
            rollout.release == self.release && rollout.phase == RolloutPhase::Done
        })
    }

    /// Seeds the release, and waits until every node has it.
    fn distribute(&mut self) -> Result<ScaleResults, String> {
        let nodes = self.world.hosts.len();
        let release = self.world.mesh.plain_release(2, self.chunk_count, CHUNK_BYTES);
        self.release = release.signed.id();
        let header = release.signed.clone();
        self.world.meter = TrafficMeter::new(nodes);
        self.world.seed(SEED_HOST, release);
        submit(&mut self.world, SEED_HOST, Operation::Register { header });
        // Only the distribution uses ticks: a rollout is timed to the millisecond, and has few
        // events at once.
        self.world.queue.tick = (!self.has_full_fidelity).then_some(TICK);
        let elapsed =
            self.run_until("the release is everywhere", Self::is_everywhere)?.as_secs_f64();
        self.world.queue.tick = None;
        let bytes = self.chunk_count as f64 * f64::from(CHUNK_BYTES);
        let link_bytes_per_second = self.world.bulk.default_capacity as f64 * 1_000.0;
        // All links are alike, so the bound is the time to send the release over one of them.
        let lower_bound = bytes / link_bytes_per_second;
        Ok(ScaleResults {
            nodes,
            distribution_s: elapsed,
            over_bound: elapsed / lower_bound,
            copies_between_zones: self.world.meter.most_chunks_between_zones() as f64
                / self.chunk_count as f64,
            frames_per_node: self.world.meter.total_frames_sent() as f64 / nodes as f64,
            ..ScaleResults::default()
        })
    }

    fn roll_out(mut self, distribution_results: ScaleResults) -> Result<ScaleResults, String> {
        let nodes = distribution_results.nodes;
        self.world.meter = TrafficMeter::new(nodes);
        submit(&mut self.world, SEED_HOST, deploy_forward(self.release));
        self.ends_at = self.rollout_limit.map(|limit| self.world.now.after(limit));
        let is_over =
            |run: &Self| run.is_done() || run.ends_at.is_some_and(|at| run.world.now >= at);
        let elapsed = self.run_until("the rollout is measured", is_over)?.as_secs_f64();
        let is_done = self.is_done();
        let cluster =
            self.leader_daemon().map(|daemon| daemon.cluster().clone()).unwrap_or_default();
        let limit = cluster.groups().get(&group()).map(|group| group.limit());
        let cap = limit.and_then(Result::ok).unwrap_or_default().max(1);
        let HostTraffic { sent, received } = self.world.meter.host_traffic(self.leader);
        let total_frames =
            self.world.meter.total_frames_sent() + self.world.meter.total_frames_received();
        let other_nodes_frames = total_frames - sent.frames - received.frames;
        let most_down = self.world.checker.peak_down_count;
        let virtual_s = self.world.now.since(Instant::ZERO).as_secs_f64();
        let mut restarts: Vec<_> =
            self.world.checker.restarts.into_closed().iter().map(|it| it.duration()).collect();
        restarts.sort();
        let median = restarts.get(restarts.len() / 2).map_or(0.0, Duration::as_secs_f64);
        let restarted_count = if is_done { nodes } else { restarts.len() };
        let rounds = (1 + restarted_count.saturating_sub(1).div_ceil(cap as usize)) as f64;
        Ok(ScaleResults {
            cap,
            rollout_s: elapsed,
            over_restarts: elapsed / (rounds * median),
            leader_frames_per_s: (sent.frames + received.frames) as f64 / elapsed,
            leader_bytes_per_s: (sent.bytes + received.bytes) as f64 / elapsed,
            node_frames_per_s: other_nodes_frames as f64 / (nodes - 1) as f64 / elapsed,
            most_down,
            virtual_s,
            ..distribution_results
        })
    }
}
