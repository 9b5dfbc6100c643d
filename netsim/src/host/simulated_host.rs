//! Simulated host: a daemon that may be dead, and everything that outlives it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use baton_base::id::{LogIndex, PermitId, ReleaseId, RequestId};
use baton_base::slot::{SideBySide, Slot};
use baton_base::time::Instant;
use baton_protocol::node::settings::ProcessSettings;
use baton_protocol::node::{Input, Node, NodeConfig, Operation};

use crate::faults::disks::DiskDefect;
use crate::faults::liar::Liar;
use crate::faults::timed_effects::TimedEffects;
use crate::host::disk::Disk;
use crate::host::jobs::HostJobRun;
use crate::host::once::OnceWorker;
use crate::host::service::ServiceInstance;
use crate::host::shutdown::Shutdown;
use crate::host::store::SimulatedStore;
use crate::host::tasks::HostTask;

/// Maximum time that a sync takes on a healthy disk.
pub(crate) const SYNC_MILLIS: u64 = 8;

/// Denominator of clock drift.
const MILLION: u64 = 1_000_000;

/// Sender of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requester {
    /// An operator, who has already tried this many times, and tries another node if this one
    /// fails.
    Operator { tries: u32 },
    /// The `baton follow` process on the same host. `run` is the number of its start.
    Follower { run: u64 },
}

/// Request that a daemon has not answered yet.
#[derive(Debug)]
pub(crate) struct OpenRequest {
    pub(crate) operation: Operation,
    pub(crate) requester: Requester,
    /// End of the log at the time of the request.
    pub(crate) log_end_at_request: LogIndex,
}

pub(crate) struct SimulatedHost {
    pub(crate) config: NodeConfig,
    pub(crate) daemon: Option<Node>,
    /// Changes with each start and crash of the daemon. Events of an earlier run are ignored.
    pub(crate) daemon_run: u64,
    /// Whether the machine is gone for good.
    pub(crate) is_lost: bool,
    /// Time at which its daemon was last upgraded or downgraded.
    pub(crate) installed_at: Instant,
    /// Whether its first start founds the mesh.
    pub(crate) is_founder: bool,
    /// Whether its disk was restored to an older state, which the mesh may not accept.
    pub(crate) has_restored_disk: bool,
    /// Whether its disk refuses writes.
    pub(crate) is_disk_full: bool,
    /// What is wrong with its disk, until an admin repairs it.
    pub(crate) disk_defect: Option<DiskDefect>,
    /// Number of batches that wait for that repair.
    pub(crate) held_batches: usize,
    /// Corrupted chunks per thousand that reach the host.
    pub(crate) garbled_permille: u64,
    pub(crate) liar: Option<Liar>,
    /// Number of times that the host began to lie.
    pub(crate) lie_count: u64,
    /// Number of the process that a fault keeps from being ready.
    pub(crate) unready_process: Option<u64>,
    /// Effects of faults, and how long they last.
    pub(crate) effects: TimedEffects,
    pub(crate) disk: Disk,
    pub(crate) store: SimulatedStore,
    /// Instance that the agent has chosen to serve.
    pub(crate) service: ServiceInstance,
    /// Instance in the other slot.
    pub(crate) spare: ServiceInstance,
    /// Release of the site of files that the web server serves.
    pub(crate) site: Option<ReleaseId>,
    /// Settings with which the daemon starts the service.
    pub(crate) process_settings: ProcessSettings,
    /// Releases whose static files the service has.
    pub(crate) assets: BTreeSet<ReleaseId>,
    /// Releases for which a check has found room in the site's directory.
    pub(crate) fitting_releases: BTreeSet<ReleaseId>,
    /// Tasks that were started since the machine's last boot.
    pub(crate) tasks: BTreeMap<PermitId, HostTask>,
    /// Worker that may run on only one host of the group.
    pub(crate) once_worker: OnceWorker,
    /// Last run of the job since the boot.
    pub(crate) job_run: Option<HostJobRun>,
    /// Monotonic clock of the host at the start of the simulation, in microseconds.
    pub(crate) clock_offset: u64,
    /// Parts per million by which the monotonic clock runs faster than virtual time.
    pub(crate) drift_ppm: i64,
    /// Seconds by which the wall clock is ahead.
    pub(crate) wall_clock_offset: i64,
    /// Inputs that wait while the daemon is suspended. `None` if it is not suspended.
    pub(crate) suspended: Option<VecDeque<Input>>,
    /// Clean shutdown in progress.
    pub(crate) shutdown: Option<Shutdown>,
    /// Maximum time of a sync, in milliseconds.
    pub(crate) sync_millis: u64,
    /// Time of the daemon's next wake-up.
    pub(crate) wake_at: Option<Instant>,
    /// Time at which the last pending batch will be synced.
    pub(crate) synced_until: Instant,
    pub(crate) requests: BTreeMap<RequestId, OpenRequest>,
    pub(crate) request_count: u64,
}

impl SimulatedHost {
    pub(crate) fn new(config: NodeConfig, clock_offset: u64) -> Self {
        Self {
            config,
            daemon: None,
            daemon_run: 0,
            is_lost: false,
            installed_at: Instant::ZERO,
            is_founder: false,
            has_restored_disk: false,
            is_disk_full: false,
            disk_defect: None,
            held_batches: 0,
            garbled_permille: 0,
            liar: None,
            lie_count: 0,
            unready_process: None,
            effects: TimedEffects::default(),
            disk: Disk::default(),
            store: SimulatedStore::default(),
            service: ServiceInstance::new(Slot::First, 0),
            spare: ServiceInstance::new(Slot::Second, 0),
            site: None,
            process_settings: ProcessSettings::default(),
            assets: BTreeSet::new(),
            fitting_releases: BTreeSet::new(),
            tasks: BTreeMap::new(),
            job_run: None,
            once_worker: OnceWorker::default(),
            clock_offset,
            drift_ppm: 0,
            wall_clock_offset: 0,
            suspended: None,
            shutdown: None,
            sync_millis: SYNC_MILLIS,
            wake_at: None,
            synced_until: Instant::ZERO,
            requests: BTreeMap::new(),
            request_count: 0,
        }
    }

    pub(crate) fn side_by_side(&self) -> Option<SideBySide> {
        self.config.groups.values().next()?.side_by_side
    }

    pub(crate) fn shares_socket(&self) -> bool {
        self.side_by_side() == Some(SideBySide::Socket)
    }

    /// Returns the slots of the host: two if it can run two instances side by side, otherwise one.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        Slot::BOTH.into_iter().take(1 + usize::from(self.side_by_side().is_some()))
    }

    pub(crate) fn instance(&self, slot: Slot) -> &ServiceInstance {
        if self.service.slot == slot { &self.service } else { &self.spare }
    }

    pub(crate) fn instance_mut(&mut self, slot: Slot) -> &mut ServiceInstance {
        if self.service.slot == slot { &mut self.service } else { &mut self.spare }
    }

    /// Makes the instance in `slot` the one that is meant to serve.
    pub(crate) fn choose_slot(&mut self, slot: Slot) {
        if self.service.slot != slot {
            core::mem::swap(&mut self.service, &mut self.spare);
            self.service.taken_down = false;
        }
    }

    /// Returns the speed of the monotonic clock, in millionths of the speed of virtual time.
    fn clock_rate(&self) -> u128 {
        u128::from(MILLION.saturating_add_signed(self.drift_ppm))
    }

    /// Converts virtual time to the monotonic clock of this host.
    pub(crate) fn local_time(&self, now: Instant) -> Instant {
        let elapsed_micros = u128::from(now.as_micros()) * self.clock_rate() / u128::from(MILLION);
        Instant::from_micros(self.clock_offset.saturating_add(elapsed_micros as u64))
    }

    /// Returns the first virtual time at which this host's clock shows `local`.
    pub(crate) fn virtual_time(&self, local: Instant) -> Instant {
        let elapsed_micros = u128::from(local.as_micros().saturating_sub(self.clock_offset));
        Instant::from_micros(
            (elapsed_micros * u128::from(MILLION)).div_ceil(self.clock_rate()) as u64
        )
    }
}
