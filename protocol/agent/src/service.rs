//! State of a service's process, the events by which the runtime reports on it, and the policy for
//! restarting it.

use core::net::IpAddr;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use baton_base::backoff::Backoff;
use baton_base::id::{ReleaseId, RevisionId};
use baton_base::time::Instant;
use baton_rollout::health::report::MemoryShortage;
use baton_traffic::visit::VisitResult;

/// Delays before restarting a service that exited unexpectedly.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

/// Consecutive restarts without getting ready after which a service is given up. With the backoff
/// this takes half a minute, which outlasts a transient fault.
const RESTARTS_MAX: u32 = 5;

/// Reason why a service has not passed its probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProbeFailure {
    /// Nothing listens at its port or socket.
    #[error("{0}")]
    Closed(String),
    /// The machine is shutting down.
    #[error("{}", crate::shutdown::REASON)]
    ShuttingDown,
    /// The service gives no response, or a bad one. The text may quote the response.
    #[error("{0}")]
    Other(String),
    /// The service responds as if it expects another host name or scheme: with a redirect, 400, 403
    /// or 421.
    #[error("{0}")]
    Rejected(String),
    /// The service responds with a status from 500 on, except 503, with which it asks for more
    /// time.
    #[error("{0}")]
    ServerError(String),
}

impl ProbeFailure {
    /// Adds details to the text.
    pub fn append(&mut self, details: &str) {
        match self {
            Self::Closed(text)
            | Self::Other(text)
            | Self::Rejected(text)
            | Self::ServerError(text) => text.push_str(details),
            Self::ShuttingDown => {}
        }
    }
}

impl From<String> for ProbeFailure {
    fn from(text: String) -> Self {
        Self::Other(text)
    }
}

/// While a service starts, the probe interval is its age divided by `STARTUP_PROBE_DIVISOR`, but at
/// least this long.
const STARTUP_PROBE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const STARTUP_PROBE_DIVISOR: u32 = 8;

/// Returns the probe interval for a service that started `age` ago and has not been ready yet. The
/// interval grows up to the release's `interval`, so that readiness is noticed quickly, and a slow
/// start costs few extra probes.
pub fn startup_probe_interval(age: Duration, interval: Duration) -> Duration {
    (age / STARTUP_PROBE_DIVISOR).max(STARTUP_PROBE_INTERVAL_MIN).min(interval)
}

/// Events of a service, reported by the runtime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceEvent {
    /// The daemon has started and looked for a running process.
    Found {
        /// The release of the process, if there is one.
        running: Option<ReleaseId>,
    },
    /// The process was started.
    Started { release: ReleaseId },
    /// The process could not be started.
    StartFailed { release: ReleaseId, reason: String },
    /// The process exited, whether or not it was asked to.
    Exited {
        /// Cause, with the last lines of output.
        reason: String,
    },
    /// Result of one readiness probe; `Err` describes the problem.
    Probed(Result<(), ProbeFailure>),
    /// Established connections to the service while it drains.
    Connections(Connections),
    /// Names of the settings that the node has changed since the process was started; `None` if
    /// there are none.
    Outdated(Option<String>),
    /// Result of the hook that was started last; `Err` describes the problem.
    HookEnded(Result<(), String>),
    /// Whether the group's directory can take a release.
    RoomChecked(ReleaseId, Result<(), RoomFailure>),
    /// The process ended, and its supervisor has given up restarting it.
    GivenUp {
        /// Cause, with the last lines of output.
        reason: String,
    },
    /// An admin has stopped the service outside of baton.
    SwitchedOff {
        /// How to start it again.
        reason: String,
    },
    /// The slot is empty, as `Retire` has asked.
    Retired,
    /// Result of a memory check; `None` if a second instance would fit.
    Memory(Option<MemoryShortage>),
    /// Result of `ShareAssets` for this new release; `Err` describes the problem.
    AssetsShared(ReleaseId, Result<(), String>),
    /// State of the service's workers. This comes before each successful probe.
    Workers(WorkerState),
    /// The process is stopping or has exited, and its supervisor may start it again. An admin may
    /// have requested that.
    Ending {
        /// Cause, with the last lines of output.
        reason: String,
    },
    /// The supervisor has restarted a process that had ended by itself.
    Crashed {
        /// Cause, with the last lines of output.
        reason: String,
    },
    /// Another process has the port of the running service, whose probes count anyway. The text
    /// names that process.
    ForeignPort(String),
    /// The server has moved or kept files of its users. The text says which, and where they are.
    Note(String),
    /// Whether a `baton unadopt` has been interrupted.
    HalfGivenBack(bool),
    /// Revision of the settings with which the service was last started. This comes before `Found`
    /// and the result of a start.
    StartedWith(RevisionId),
    /// Names of the group's settings that this server overrides.
    Overrides(Vec<String>),
    /// Result of the visit (baton's own test requests to the instance) with this number.
    Visited(u64, VisitResult),
    /// The process listens only on this address, which no other machine can reach. This comes
    /// before its first successful probe.
    ListensLocally(IpAddr),
    /// The process has no IPv6 socket. This also comes before its first successful probe.
    ListensOnIpv4Only,
    /// Whether the release's `baton.toml` names its `ready.deadline`. This comes before the result
    /// of a start.
    ExplicitDeadline(bool),
    /// Whether a balancer checks the health path of the whole server, rather than that of a single
    /// slot.
    CheckedAsWhole(bool),
}

/// Reason why a group's directory cannot take a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomFailure {
    pub reason: String,
    /// Bytes that are missing on a disk that holds the store, too; 0 for any other failure.
    pub missing_store_bytes: u64,
}

impl From<String> for RoomFailure {
    fn from(reason: String) -> Self {
        Self { reason, missing_store_bytes: 0 }
    }
}

/// Count of the established connections to a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    pub open: u32,
    /// Age of the newest of them, if that one was opened during the drain.
    #[serde(rename = "newest")]
    pub newest_age: Option<Duration>,
    /// Age of the last request of a user that has arrived during the drain, on any connection.
    #[serde(rename = "last_request")]
    pub last_request_age: Option<Duration>,
}

/// State of all workers of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerState {
    /// Not all of them run the release of the service yet.
    Replacing,
    /// All of them run, or there are none.
    Running,
    /// A worker is stopped or could not start, for this reason.
    Failed(String),
    /// The process of a worker has ended by itself, and will be started again.
    Ended { reason: String, is_success: bool },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum InstanceProcess {
    /// The runtime has not reported yet.
    #[default]
    Unknown,
    /// No process exists.
    Stopped {
        /// Cause, if it ended by itself.
        reason: Option<String>,
    },
    /// An admin has stopped the service, and only an admin starts it again.
    SwitchedOff {
        /// How to start it again.
        reason: String,
    },
    /// The runtime was asked to start the process.
    Starting { release: ReleaseId },
    /// The process runs.
    Running {
        release: ReleaseId,
        /// Start of the current series of successful probes.
        ready_since: Option<Instant>,
        /// Problem seen by the last probe.
        unready: Option<String>,
        /// Time of the last probe, or of the start.
        probed_at: Instant,
    },
}

impl InstanceProcess {
    pub fn observe(&mut self, now: Instant, event: &ServiceEvent) {
        match event {
            ServiceEvent::Found { running: Some(release) } | ServiceEvent::Started { release } => {
                *self = Self::Running {
                    release: *release,
                    ready_since: None,
                    unready: None,
                    probed_at: now,
                };
            }
            ServiceEvent::Found { running: None } | ServiceEvent::Retired => {
                *self = Self::Stopped { reason: None }
            }
            ServiceEvent::StartFailed { reason, .. }
            | ServiceEvent::Exited { reason }
            | ServiceEvent::GivenUp { reason } => {
                *self = Self::Stopped { reason: Some(reason.clone()) };
            }
            ServiceEvent::SwitchedOff { reason } => {
                *self = Self::SwitchedOff { reason: reason.clone() };
            }
            ServiceEvent::Probed(result) => self.on_probe(now, result),
            ServiceEvent::Ending { reason } => self.on_probe(now, &Err(reason.clone().into())),
            ServiceEvent::Connections(_)
            | ServiceEvent::Outdated(_)
            | ServiceEvent::Memory(_)
            | ServiceEvent::Crashed { .. }
            | ServiceEvent::ForeignPort(_)
            | ServiceEvent::Note(_)
            | ServiceEvent::HalfGivenBack(_)
            | ServiceEvent::StartedWith(_)
            | ServiceEvent::Overrides(_)
            | ServiceEvent::Workers(_)
            | ServiceEvent::Visited(..)
            | ServiceEvent::ListensLocally(_)
            | ServiceEvent::ListensOnIpv4Only
            | ServiceEvent::ExplicitDeadline(_)
            | ServiceEvent::CheckedAsWhole(_)
            | ServiceEvent::AssetsShared(..)
            | ServiceEvent::RoomChecked(..)
            | ServiceEvent::HookEnded(_) => {}
        }
    }

    fn on_probe(&mut self, now: Instant, result: &Result<(), ProbeFailure>) {
        let Self::Running { ready_since, unready, probed_at: last_probe_at, .. } = self else {
            return;
        };
        *last_probe_at = now;
        match result {
            Ok(()) => {
                ready_since.get_or_insert(now);
                *unready = None;
            }
            Err(reason) => {
                *ready_since = None;
                *unready = Some(reason.to_string());
            }
        }
    }

    /// Clears the readiness if the last probe is older than `max_age`. The machine may have been
    /// suspended, and the service with it.
    pub fn expire_readiness(&mut self, now: Instant, max_age: Duration) {
        if let Self::Running { ready_since, probed_at: last_probe_at, .. } = self
            && now.since(*last_probe_at) > max_age
        {
            *ready_since = None;
        }
    }

    /// Returns the release of the process, if there is one.
    pub fn release(&self) -> Option<ReleaseId> {
        match self {
            Self::Running { release, .. } | Self::Starting { release } => Some(*release),
            Self::Unknown | Self::Stopped { .. } | Self::SwitchedOff { .. } => None,
        }
    }

    /// Returns since when `expected` has been ready without a break.
    pub fn ready_since(&self, expected: ReleaseId) -> Option<Instant> {
        match self {
            Self::Running { release, ready_since, .. } if *release == expected => *ready_since,
            _ => None,
        }
    }

    /// Whether no probe has run since the process or the daemon started, or for too long.
    pub fn is_unprobed(&self) -> bool {
        matches!(self, Self::Unknown | Self::Running { ready_since: None, unready: None, .. })
    }

    /// Whether the process has ended, or has failed its last probe.
    pub fn is_failing(&self) -> bool {
        matches!(
            self,
            Self::Stopped { .. }
                | Self::SwitchedOff { .. }
                | Self::Running { unready: Some(_), .. }
        )
    }

    pub fn unready_reason(&self) -> String {
        match self {
            Self::Unknown => "not looked at yet".to_owned(),
            Self::Stopped { reason: Some(reason) } | Self::SwitchedOff { reason } => reason.clone(),
            Self::Stopped { reason: None } => "not running".to_owned(),
            Self::Starting { .. } => "starting".to_owned(),
            Self::Running { unready: Some(reason), .. } => reason.clone(),
            Self::Running { .. } => "no answer to a probe yet".to_owned(),
        }
    }
}

/// Policy for restarting a service that ended by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartPolicy {
    backoff: Backoff,
    restart_at: Option<Instant>,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self { backoff: RESTART_BACKOFF, restart_at: None }
    }
}

impl RestartPolicy {
    /// Records an unexpected exit, and schedules the restart.
    pub fn record_exit(&mut self, now: Instant) {
        let pause = self.backoff.fail();
        self.restart_at = (!self.is_given_up()).then(|| now.after(pause));
    }

    /// Whether the service has exited unexpectedly since it was last ready.
    pub fn has_exited(&self) -> bool {
        self.backoff.failures() > 0
    }

    pub fn is_given_up(&self) -> bool {
        self.backoff.failures() > RESTARTS_MAX
    }

    /// Gives the service up, because its supervisor has done so.
    pub fn give_up(&mut self) {
        while !self.is_given_up() {
            self.backoff.fail();
        }
        self.restart_at = None;
    }

    pub fn restart_at(&self) -> Option<Instant> {
        self.restart_at
    }

    pub fn record_start(&mut self) {
        self.restart_at = None;
    }

    /// Forgets earlier exits, because the service got ready, or an admin or a permit changed what
    /// runs.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_probes_notice_readiness_quickly_and_stay_few() {
        let (interval, mut age, mut probes) = (Duration::from_secs(1), Duration::ZERO, 0);
        while age < Duration::from_secs(60) {
            let pause = startup_probe_interval(age, interval);
            assert!(pause <= (age / 8).max(Duration::from_millis(50)) && pause <= interval);
            (age, probes) = (age + pause, probes + 1);
        }
        assert!((60..=90).contains(&probes), "{probes}");
    }
}
