//! The shape of a mesh: its size, policy, clocks, latencies and features. A seed or scenario fixes
//! these before the run starts.

use core::time::Duration;

use baton_base::level::Level;
use baton_base::limits::LOG_TAIL_ENTRIES;
use baton_base::rng::Rng;
use baton_base::slot::SideBySide;
use baton_base::time::Instant;
use baton_document::policy::RolloutStrategy;
use baton_document::policy::cap::Cap;
use baton_document::stored_v7::PolicyChange;
use baton_mesh::swarm::AnnounceTiming;

use crate::engine::event::Host;
use crate::host::balancer::BalancerParams;
use crate::host::users::UserLoad;
use crate::invariants::freeze;
use crate::network::link::{Latency, ZONES};
use crate::run::mesh::{gate, name};

/// Maximum drift of a host's clock, in parts per million: twice that of a poor crystal.
const DRIFT_PPM_MAX: u64 = 200;

/// Time for which some balancers ignore weights: usually until the second rollout has begun.
const UNWEIGHTED_DURATION: Duration = Duration::from_secs(150);

/// Time after which the group stops counting an unreachable server (it becomes absent) in a mesh
/// with churn, in milliseconds.
const ABSENCE_TIMEOUT_MS: u64 = 30_000;

/// Whether operators look after a mesh whose servers come and go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Churn {
    /// All other faults happen too, and operators repair the damage.
    Attended,
    /// Operators only deploy, and override the restart permit of a lost server, because permits
    /// never expire.
    Unattended,
}

#[derive(Clone, Debug)]
pub(crate) struct MeshShape {
    pub(crate) hosts: usize,
    /// Whether the last host is a voter without services.
    pub(crate) has_witness: bool,
    pub(crate) policy: PolicyChange,
    /// Number of entries between two snapshots of the log.
    pub(crate) log_tail: usize,
    /// Clock drift of each host, in parts per million.
    pub(crate) drift_ppm: Vec<i64>,
    /// Seconds by which each host's wall clock is ahead.
    pub(crate) wall_clock_offsets: Vec<i64>,
    pub(crate) latency: Latency,
    /// Pace at which neighbors announce new chunks.
    pub(crate) announce_timing: AnnounceTiming,
    /// Whether every service takes the same time for the same step.
    pub(crate) has_uniform_timing: bool,
    /// Factor by which the steps of a service are faster than usual. It does not shorten the
    /// minimum time of a step.
    pub(crate) speedup: u32,
    /// Whether faults also happen while the mesh is founded and joined.
    pub(crate) has_early_faults: bool,
    /// Whether the first release is replaced halfway through its rollout.
    pub(crate) replaces_first_release: bool,
    /// Balancer on one of the hosts, whose daemon polls it.
    pub(crate) balancer: Option<BalancerParams>,
    /// Whether hooks take the services out of use and put them back.
    pub(crate) has_hooks: bool,
    /// Hosts on which a client keeps a connection for as long as the process lives, as with a
    /// WebSocket.
    pub(crate) hosts_with_stream: Vec<usize>,
    /// Host that joins after the first rollout, and whose front page always fails.
    pub(crate) broken_new_server: Option<Host>,
    /// How each host runs its second slot. Empty if no host has one.
    pub(crate) side_by_side: Vec<Option<SideBySide>>,
    /// Whether releases have static files.
    pub(crate) has_assets: bool,
    /// Whether the hosts also have a site of files, in a group of its own.
    pub(crate) has_site: bool,
    /// Whether the hosts run an activation command after each switch of that site.
    pub(crate) has_activation: bool,
    /// Timeout of the job that releases have, if they have one.
    pub(crate) job_timeout: Option<Duration>,
    /// Compatibility level of the daemons that the hosts begin with.
    pub(crate) level: Level,
    /// Whether the level rises by itself a minute after the last upgrade, instead of a week.
    pub(crate) has_quick_level_rise: bool,
    /// Whether servers come and go, and who looks after the mesh then.
    pub(crate) churn: Option<Churn>,
}

impl MeshShape {
    /// Returns a mesh without special features, in which 10 % of the servers may be down at once.
    pub(crate) fn calm(hosts: usize) -> Self {
        Self {
            hosts,
            has_witness: false,
            policy: policy_with_cap(Cap { percent: Some(10), ..Cap::default() }),
            log_tail: LOG_TAIL_ENTRIES,
            announce_timing: AnnounceTiming::default(),
            speedup: 1,
            drift_ppm: vec![0; hosts],
            wall_clock_offsets: vec![0; hosts],
            latency: latency(500, |_| 2000),
            has_uniform_timing: true,
            has_early_faults: false,
            replaces_first_release: false,
            balancer: None,
            has_hooks: false,
            hosts_with_stream: Vec::new(),
            broken_new_server: None,
            side_by_side: Vec::new(),
            has_assets: false,
            has_site: false,
            has_activation: false,
            job_timeout: None,
            level: Level::HIGHEST,
            has_quick_level_rise: false,
            churn: None,
        }
    }

    pub(crate) fn random(hosts: usize, rng: &mut Rng) -> Self {
        let cap = match rng.below(5) {
            0 => Cap { count: Some(1), ..Cap::default() },
            1 => Cap { percent: Some(25), ..Cap::default() },
            2 => Cap { count: Some(3), percent: Some(20), ..Cap::default() },
            _ => Cap { percent: Some(10), ..Cap::default() },
        };
        let mut policy = policy_with_cap(cap);
        if rng.chance(1, 3) {
            policy.stages = Some(vec![5, 25, 100]);
            policy.soak = Some(Duration::from_secs(rng.below(6)));
            policy.gates = rng.chance(2, 3).then(|| vec![gate()]);
        }
        let random_drift = |rng: &mut Rng| {
            let ppm = rng.below(2 * DRIFT_PPM_MAX + 1);
            i64::try_from(ppm).unwrap_or_default() - DRIFT_PPM_MAX.cast_signed()
        };
        let random_clock_offset =
            |rng: &mut Rng| i64::try_from(rng.below(600)).unwrap_or_default() - 300;
        Self {
            hosts,
            has_witness: rng.chance(1, 3),
            policy,
            log_tail: if rng.chance(1, 2) { 24 + rng.below(64) as usize } else { LOG_TAIL_ENTRIES },
            announce_timing: AnnounceTiming::default(),
            speedup: 1,
            drift_ppm: (0..hosts).map(|_| random_drift(rng)).collect(),
            wall_clock_offsets: (0..hosts).map(|_| random_clock_offset(rng)).collect(),
            latency: latency(100 + rng.below(900), |_| 1000 + rng.below(39_000)),
            has_uniform_timing: false,
            has_early_faults: rng.chance(2, 3),
            replaces_first_release: rng.chance(1, 6),
            balancer: None,
            has_hooks: false,
            hosts_with_stream: Vec::new(),
            broken_new_server: None,
            side_by_side: Vec::new(),
            has_assets: false,
            has_site: false,
            has_activation: false,
            job_timeout: None,
            level: Level::HIGHEST,
            has_quick_level_rise: false,
            churn: None,
        }
    }

    /// Draws hooks, freeze windows, cookies and canaries. They have their own generator, so that
    /// runs without them stay the same.
    pub(crate) fn draw_options(&mut self, seed: u64) {
        let mut rng = Rng::new(seed ^ 0x0074_7261_6666_6963);
        self.draw_streams(seed);
        self.has_hooks = rng.chance(1, 5);
        self.policy.freeze = rng.chance(1, 4).then(|| vec![name(freeze::WINDOW)]);
        let Some(balancer) = &mut self.balancer else { return };
        balancer.sticky = rng.chance(1, 3) && !balancer.is_steered;
        balancer.load = (!seed.is_multiple_of(3)).then(|| UserLoad {
            errors: seed % 40,
            routes: if balancer.is_steered { 12 } else { 0 },
            // The old release then fails far more requests than a bad new one.
            migration_errors: if seed % 4 == 1 { 400 } else { 0 },
            release_errors: if seed % 4 == 1 { 70 } else { 1_000 },
            ..UserLoad::default()
        });
        if rng.chance(1, 2) {
            self.policy.strategy = Some(RolloutStrategy::Canary);
            self.policy.stages = Some(vec![2, 4, 25, 100]);
            self.policy.soak = Some(Duration::from_millis(1 + 2000 * rng.below(3)));
            self.policy.gates = rng.chance(1, 2).then(|| vec![gate()]);
            if rng.chance(1, 4) {
                balancer.unweighted_until = Instant::ZERO.after(UNWEIGHTED_DURATION);
            }
        }
    }

    /// Gives up to three hosts of every fourth mesh a stream.
    fn draw_streams(&mut self, seed: u64) {
        let mut rng = Rng::new(seed ^ 0x0073_7472_6561_6d73);
        if rng.chance(1, 4) {
            self.hosts_with_stream =
                (0..3).map(|_| rng.below(self.hosts as u64) as usize).collect();
        }
    }

    /// Gives the hosts second slots. Half of the meshes deploy blue-green, and the others mix all
    /// kinds of hosts.
    pub(crate) fn draw_slots(&mut self, seed: u64) {
        let mut rng = Rng::new(seed ^ 0x0073_6c6f_7473);
        let by_port = Some(SideBySide::Port(81));
        self.has_assets = rng.chance(1, 3);
        if rng.chance(1, 2) {
            let kinds = [
                by_port,
                by_port,
                by_port,
                Some(SideBySide::Socket),
                Some(SideBySide::Socket),
                None,
            ];
            self.side_by_side =
                (0..self.hosts).map(|_| rng.pick(&kinds).copied().flatten()).collect();
            return;
        }
        self.side_by_side = vec![by_port; self.hosts];
        self.policy.strategy = Some(RolloutStrategy::BlueGreen);
        self.policy.stages = None;
        self.policy.soak = Some(Duration::from_secs(10 * (seed % 3)));
        self.policy.keep = Some(Duration::from_secs(20 * rng.below(4)));
        self.policy.gates = rng.chance(1, 2).then(|| vec![gate()]);
        // With a higher cap, more switches fall into the time of the faults.
        if rng.chance(2, 3) {
            self.policy.max_unavailable = Some(Cap { percent: Some(50), ..Cap::default() });
            self.policy.allow_half = Some(true);
        }
    }

    /// Lets servers come and go. Puts a balancer on a witness, whose status decides which servers
    /// become absent. Odd seeds have no operators, and no features that need one.
    pub(crate) fn add_churn(&mut self, seed: u64) {
        self.has_witness = true;
        self.balancer =
            Some(BalancerParams::haproxy(self.hosts - 1, Some(UserLoad::default()), seed));
        self.churn = Some(if seed % 2 == 1 { Churn::Unattended } else { Churn::Attended });
        if self.is_unattended() {
            (self.policy, self.replaces_first_release) = (policy_with_cap(Cap::default()), false);
            self.policy.max_unavailable =
                (seed % 4 == 1).then(|| Cap { count: Some(2), ..Cap::default() });
        }
        self.policy.absent_after_ms = Some(ABSENCE_TIMEOUT_MS);
    }

    pub(crate) fn is_unattended(&self) -> bool {
        self.churn == Some(Churn::Unattended)
    }

    pub(crate) fn is_witness(&self, host: Host) -> bool {
        self.has_witness && host + 1 == self.hosts
    }

    /// Returns whether the balancer runs on this host.
    pub(crate) fn runs_balancer(&self, host: Host) -> bool {
        self.balancer.as_ref().is_some_and(|balancer| balancer.host == host)
    }

    /// Returns the number of hosts that join before the first rollout.
    pub(crate) fn first_host_count(&self) -> usize {
        self.hosts - usize::from(self.broken_new_server.is_some())
    }

    /// Returns the number of servers among these hosts.
    pub(crate) fn server_count(&self) -> usize {
        self.first_host_count() - usize::from(self.has_witness)
    }
}

/// Returns the latency within a zone and from zone to zone, in microseconds.
fn latency(within_zone: u64, mut between_zones: impl FnMut(usize) -> u64) -> Latency {
    let mut latency = [[within_zone; ZONES]; ZONES];
    for (a, b) in (0..ZONES).flat_map(|a| (0..a).map(move |b| (a, b))) {
        let micros = between_zones(a);
        (latency[a][b], latency[b][a]) = (micros, micros);
    }
    latency
}

pub(crate) fn policy_with_cap(cap: Cap) -> PolicyChange {
    PolicyChange {
        max_unavailable: Some(cap),
        allow_half: Some(cap.allow_half),
        allow_downtime: Some(cap.allow_downtime),
        ..PolicyChange::default()
    }
}
