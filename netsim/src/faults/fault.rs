//! Faults as plain data. One value describes a fault completely, so that a plan of faults can be
//! numbered, read from a file, and shrunk.

use core::time::Duration;

use baton_base::id::ReleaseId;
use baton_rollout::log::command::RolloutOperation;
use serde::Deserialize;

use crate::engine::event::Host;
use crate::faults::disks::DiskDefect;
use crate::faults::liar::LiarBehavior;

/// A fault, or a command that an operator submits at an inconvenient time.
///
/// `wait` is how long the fault lasts. `ways` are directions between hosts, as (from, to). A permit
/// is the leader's permission for a server to take its service down.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Fault {
    /// Crashes a daemon, which loses its unsynced data, and starts it again after `wait`.
    Crash {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Crashes the current leader.
    CrashLeader {
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Crashes a random holder of a permit.
    CrashHolder {
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Cuts the power of many machines at once, including their services.
    PowerCut {
        hosts: Vec<Host>,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Takes a machine down with its service, and brings it back after `wait`.
    Away {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Shuts a machine down cleanly and without a permit. It boots again `wait` after it has
    /// powered off.
    ShutDown {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Kills the `baton follow` process of a host, and starts it again after `wait`.
    CrashFollower {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Suspends a daemon, as a stop signal or swapping does.
    Pause {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Loses a machine forever.
    Lose { host: Host },
    /// Loses a random holder of a permit forever.
    LoseHolder,
    /// Wipes the disk of a machine, which returns as a new node.
    Wipe {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Gives a machine another address.
    Move { host: Host },
    /// Gives all machines other addresses.
    MoveAll,
    /// Copies the disk of a daemon now, and restores that copy after `age`.
    Restore {
        host: Host,
        #[serde(with = "seconds")]
        age: Duration,
    },
    /// Restores an old copy of the disk of any daemon that is not a voter.
    RestoreNonVoter {
        #[serde(with = "seconds")]
        age: Duration,
    },
    /// Advances the monotonic clock of a machine, as if the machine had slept.
    Sleep {
        host: Host,
        #[serde(with = "seconds")]
        by: Duration,
    },
    /// Sets a wall clock forward or back, and corrects it after `wait`.
    WallClock {
        host: Host,
        by_seconds: i64,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Sets the wall clock of the current leader, which decides what has expired.
    LeaderClock {
        by_seconds: i64,
        #[serde(with = "seconds")]
        wait: Duration,
    },

    /// Blocks frames from some hosts to others for a while.
    Partition {
        ways: Vec<(Host, Host)>,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Isolates a host, together with some others, from all the rest.
    CutOff {
        host: Host,
        others: usize,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Blocks directions one after the other, and frees them in another order.
    Clog {
        ways: Vec<(Host, Host)>,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Breaks some random connections.
    Breaks { count: usize },
    /// Loses this share of a host's packets in both directions: frames are delayed, and chunks are
    /// slow.
    Loss {
        host: Host,
        permille: u64,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Limits the bandwidth of a host in both directions.
    Thin {
        host: Host,
        bytes_per_ms: u64,
        #[serde(with = "seconds")]
        wait: Duration,
    },

    /// Corrupts this share of the chunks that a host receives.
    Garble {
        host: Host,
        permille: u64,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Puts a server into maintenance at the balancer.
    Maintenance {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },

    /// Makes syncs of a disk take up to `millis`.
    SlowDisk {
        host: Host,
        millis: u64,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Makes a disk refuse writes.
    FullDisk {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Breaks a disk until an admin repairs it.
    BreakDisk { host: Host, defect: DiskDefect },
    /// Breaks the disk of the current leader.
    BreakLeaderDisk { defect: DiskDefect },
    /// Restarts a daemon, which finds its state damaged and sets it aside.
    DamageState { host: Host },
    /// Damages the state of the current leader.
    DamageLeaderState,
    /// Corrupts stored chunks on a disk. A node notices only when it hashes a chunk, to send it or
    /// to reuse it for another release. A node does not hash a whole release before starting it.
    Rot { host: Host, count: usize },

    /// Ends a service unexpectedly.
    ServiceDies { host: Host },
    /// Makes a running service not ready.
    ServiceIll {
        host: Host,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Ends a service unexpectedly again and again.
    ServiceFlaps { host: Host, times: u32 },

    /// Lets another process take the port before the next start of a service.
    PortTaken { host: Host },
    /// Stops the database, which all probes and half of the requests need.
    DatabaseDown {
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Fails this share of the requests on all servers, while their probes pass.
    Burst {
        permille: u64,
        #[serde(with = "seconds")]
        wait: Duration,
    },
    /// Reloads the balancer, which resets its counters.
    Reload,
    /// Installs the newest daemon on a host: the one with the highest compatibility level.
    Upgrade { host: Host },
    /// Installs the oldest daemon on a host: the one with the lowest compatibility level.
    Downgrade { host: Host },

    /// Makes a member dishonest for a while.
    Lies {
        host: Host,
        manner: LiarBehavior,
        #[serde(with = "seconds")]
        wait: Duration,
    },

    /// Operator command: roll out a release.
    #[serde(skip)]
    Deploy { release: ReleaseId },
    /// Operator command: restart all services.
    Restart,
    /// Operator command: pause, resume, promote, abort or roll back the active rollout.
    Steer { order: RolloutOperation },
    /// Operator command: let this many servers roll back at once.
    Hurry { count: u32 },
    /// Operator command: roll back to the previous release.
    GoBack,
    /// Operator command: deploy the release of the active rollout again.
    Repeat { allow_downtime: bool },
    /// Controls the active rollout with the key of this host.
    SteerOn { host: Host, order: RolloutOperation },
    /// Operator command: set the cap, which is the number of servers that may be down at once.
    Cap { count: u32 },
    /// Operator command: remove a node from the mesh.
    Remove { host: Host },
    /// Operator command: put a node into quarantine.
    Quarantine { host: Host },
    /// Operator command: declare that the balancer is off.
    BalancerOff,
    /// Operator command: override a permit that has not begun.
    Override { host: Host },
    /// Operator command: run a command on a server while it is out of service.
    Guard { host: Host },
    /// Operator command: reboot a server once it is out of service.
    Reboot { host: Host },
    /// Command on a server: leave the mesh.
    Leave { host: Host },
    /// Operator command: upgrade a server under a permit.
    AskForUpgrade { host: Host },
    /// Operator command: raise the level of the mesh.
    RaiseLevel,
}

/// Name under which a restored disk is counted.
pub(crate) const RESTORED: &str = "old disk restored";

impl Fault {
    /// Returns the name under which the fault is counted.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Crash { .. } => "crash",
            Self::CrashLeader { .. } => "crash of the leader",
            Self::CrashHolder { .. } => "crash of a permit's holder",
            Self::PowerCut { .. } => "power cut",
            Self::Away { .. } => "machine away",
            Self::ShutDown { .. } => "machine shuts down",
            Self::CrashFollower { .. } => "crash of a follower",
            Self::Pause { .. } => "daemon stands still",
            Self::Lose { .. } => "machine lost for ever",
            Self::LoseHolder => "a permit's holder lost for ever",
            Self::Wipe { .. } => "disk wiped",
            Self::Move { .. } => "address changed",
            Self::MoveAll => "all addresses changed",
            Self::Leave { .. } => "order: leave",
            Self::Restore { .. } | Self::RestoreNonVoter { .. } => RESTORED,
            Self::Sleep { .. } => "clock jumps",
            Self::WallClock { .. } => "wall clock set",
            Self::LeaderClock { .. } => "wall clock of the leader set",
            Self::Partition { .. } => "partition",
            Self::CutOff { .. } => "cut off",
            Self::Clog { .. } => "ways clogged",
            Self::Breaks { .. } => "connections break",
            Self::Loss { .. } => "packets lost",
            Self::Thin { .. } => "link slow",
            Self::Garble { .. } => "chunks garbled on the way",
            Self::Maintenance { .. } => "maintenance at the balancer",
            Self::SlowDisk { .. } => "disk slow",
            Self::FullDisk { .. } => "disk full",
            Self::BreakDisk { .. } => "disk broken",
            Self::BreakLeaderDisk { .. } => "disk of the leader broken",
            Self::DamageState { .. } | Self::DamageLeaderState => "state damaged",
            Self::Rot { .. } => "disk rots",
            Self::ServiceDies { .. } => "service dies",
            Self::ServiceIll { .. } => "service ill",
            Self::ServiceFlaps { .. } => "service flaps",
            Self::PortTaken { .. } => "port taken",
            Self::DatabaseDown { .. } => "database down",
            Self::Burst { .. } => "burst of errors",
            Self::Reload => "balancer reloaded",
            Self::Hurry { .. } => "order: limits of a rollback",
            Self::SteerOn { .. } => "order of a key",
            Self::GoBack => "order: go back",
            Self::Repeat { .. } => "order: deploy again",
            Self::Lies { manner, .. } => manner.kind(),
            Self::Deploy { .. } => "order: deploy",
            Self::Restart => "order: restart",
            Self::Steer { order: RolloutOperation::Pause } => "order: pause",
            Self::Steer { order: RolloutOperation::Resume } => "order: resume",
            Self::Steer { order: RolloutOperation::Promote } => "order: promote",
            Self::Steer { order: RolloutOperation::Abort } => "order: abort",
            Self::Steer { order: RolloutOperation::Rollback } => "order: rollback",
            Self::Cap { .. } => "order: cap",
            Self::Remove { .. } => "order: remove",
            Self::Quarantine { .. } => "order: quarantine",
            Self::BalancerOff => "order: the balancer is off",
            Self::Override { .. } => "order: override",
            Self::Guard { .. } => "order: guard",
            Self::Reboot { .. } => "order: reboot",
            Self::AskForUpgrade { .. } => "order: upgrade",
            Self::RaiseLevel => "order: raise the level",
            Self::Upgrade { .. } => "daemon upgraded",
            Self::Downgrade { .. } => "daemon downgraded",
        }
    }

    /// Returns how long the fault lasts at most.
    pub(crate) fn max_duration(&self) -> Duration {
        match self {
            Self::Crash { wait, .. }
            | Self::CrashLeader { wait }
            | Self::CrashHolder { wait }
            | Self::PowerCut { wait, .. }
            | Self::Away { wait, .. }
            | Self::CrashFollower { wait, .. }
            | Self::Pause { wait, .. }
            | Self::Wipe { wait, .. }
            | Self::Restore { age: wait, .. }
            | Self::RestoreNonVoter { age: wait }
            | Self::WallClock { wait, .. }
            | Self::LeaderClock { wait, .. }
            | Self::Partition { wait, .. }
            | Self::CutOff { wait, .. }
            | Self::Clog { wait, .. }
            | Self::Loss { wait, .. }
            | Self::Thin { wait, .. }
            | Self::Garble { wait, .. }
            | Self::Maintenance { wait, .. }
            | Self::SlowDisk { wait, .. }
            | Self::FullDisk { wait, .. }
            | Self::ServiceIll { wait, .. }
            | Self::DatabaseDown { wait }
            | Self::Burst { wait, .. }
            | Self::Lies { wait, .. } => *wait,
            Self::ShutDown { wait, .. } => SHUTDOWN_DURATION_MAX + *wait,
            Self::ServiceFlaps { times, .. } => FLAP_INTERVAL * *times,
            Self::Lose { .. }
            | Self::LoseHolder
            | Self::Sleep { .. }
            | Self::Breaks { .. }
            | Self::BreakDisk { .. }
            | Self::BreakLeaderDisk { .. }
            | Self::DamageState { .. }
            | Self::DamageLeaderState
            | Self::Rot { .. }
            | Self::ServiceDies { .. }
            | Self::Deploy { .. }
            | Self::Restart
            | Self::Steer { .. }
            | Self::Cap { .. }
            | Self::Remove { .. }
            | Self::Quarantine { .. }
            | Self::Override { .. }
            | Self::Guard { .. }
            | Self::Upgrade { .. }
            | Self::Downgrade { .. }
            | Self::AskForUpgrade { .. }
            | Self::RaiseLevel
            | Self::Move { .. }
            | Self::MoveAll
            | Self::Leave { .. }
            | Self::Reload
            | Self::BalancerOff
            | Self::PortTaken { .. }
            | Self::Hurry { .. }
            | Self::GoBack
            | Self::SteerOn { .. }
            | Self::Repeat { .. }
            | Self::Reboot { .. } => Duration::ZERO,
        }
    }

    /// Returns the hosts that the fault names.
    pub(crate) fn hosts(&self) -> Vec<Host> {
        match self {
            Self::Crash { host, .. }
            | Self::SteerOn { host, .. }
            | Self::Away { host, .. }
            | Self::ShutDown { host, .. }
            | Self::CrashFollower { host, .. }
            | Self::Pause { host, .. }
            | Self::Lose { host }
            | Self::Wipe { host, .. }
            | Self::Restore { host, .. }
            | Self::Sleep { host, .. }
            | Self::WallClock { host, .. }
            | Self::CutOff { host, .. }
            | Self::Loss { host, .. }
            | Self::Thin { host, .. }
            | Self::Garble { host, .. }
            | Self::Maintenance { host, .. }
            | Self::SlowDisk { host, .. }
            | Self::FullDisk { host, .. }
            | Self::BreakDisk { host, .. }
            | Self::DamageState { host }
            | Self::Rot { host, .. }
            | Self::ServiceDies { host }
            | Self::PortTaken { host }
            | Self::ServiceIll { host, .. }
            | Self::ServiceFlaps { host, .. }
            | Self::Lies { host, .. }
            | Self::Remove { host }
            | Self::Quarantine { host }
            | Self::Override { host }
            | Self::Guard { host }
            | Self::Upgrade { host }
            | Self::Downgrade { host }
            | Self::AskForUpgrade { host }
            | Self::Move { host }
            | Self::Leave { host }
            | Self::Reboot { host } => vec![*host],
            Self::PowerCut { hosts, .. } => hosts.clone(),
            Self::Partition { ways, .. } | Self::Clog { ways, .. } => {
                ways.iter().flat_map(|(from, to)| [*from, *to]).collect()
            }
            Self::CrashLeader { .. }
            | Self::CrashHolder { .. }
            | Self::LoseHolder
            | Self::MoveAll
            | Self::RestoreNonVoter { .. }
            | Self::LeaderClock { .. }
            | Self::BreakLeaderDisk { .. }
            | Self::DamageLeaderState
            | Self::Breaks { .. }
            | Self::Deploy { .. }
            | Self::Restart
            | Self::Steer { .. }
            | Self::RaiseLevel
            | Self::DatabaseDown { .. }
            | Self::BalancerOff
            | Self::Burst { .. }
            | Self::Reload
            | Self::Hurry { .. }
            | Self::GoBack
            | Self::Repeat { .. }
            | Self::Cap { .. } => Vec::new(),
        }
    }
}

/// Time between two crashes of a flapping service: long enough to get ready, but too short to prove
/// itself healthy.
pub(crate) const FLAP_INTERVAL: Duration = Duration::from_secs(8);

/// Longest drain at a shutdown: the hook (10 s), the balancer (3 s) and the requests (30 s).
const SHUTDOWN_DURATION_MAX: Duration = Duration::from_secs(44);

/// Deserializes a duration from a number of seconds.
pub(crate) mod seconds {
    use core::time::Duration;

    use serde::de::{Deserialize as _, Deserializer, Error as _};

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Duration, D::Error> {
        Duration::try_from_secs_f64(f64::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}
