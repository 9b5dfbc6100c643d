//! State of one service's process, and the policy for restarting it.

use core::net::IpAddr;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::agent::report::MemoryShortage;
use crate::agent::visit::VisitResult;
use baton_base::backoff::Backoff;
use baton_base::id::{ReleaseId, RevisionId};
use baton_base::time::Instant;

/// Pauses before a service that ended by itself is restarted.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

/// Consecutive restarts without getting ready after which a service is given up. With the pauses between them this
/// takes half a minute, longer than a passing fault.
const RESTARTS_MAX: u32 = 5;

/// Reason why a service has not passed its probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProbeFailure {
    /// Nothing listens at its port or socket.
    #[error("{0}")]
    Closed(String),
    /// The machine is shutting down.
    #[error("{}", super::shutdown::REASON)]
    ShuttingDown,
    /// The service gives no answer, or a bad one. The text may quote that answer.
    #[error("{0}")]
    Other(String),
    /// The service answers as one does that wants another host name or scheme: with a redirect, 400, 403 or 421.
    #[error("{0}")]
    Rejected(String),
}

impl From<String> for ProbeFailure {
    fn from(text: String) -> Self {
        Self::Other(text)
    }
}

/// Shortest pause between two probes of a service that has just started, and the share of its time so far that the pause takes.
const STARTUP_PROBE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const STARTUP_PROBE_DIVISOR: u32 = 8;

/// Returns the pause between two probes of a service that has not been ready since its start, `age` ago. It grows to the
/// `interval` of the release, so that a start is noticed soon after its end, and a slow one gets few further probes.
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
    Started {
        /// Release of the process.
        release: ReleaseId,
    },
    /// The process could not be started.
    StartFailed {
        /// Release to start.
        release: ReleaseId,
        /// Cause.
        reason: String,
    },
    /// The process ended, asked to or not.
    Exited {
        /// Cause, with the last lines of output.
        reason: String,
    },
    /// Result of one readiness probe; `Err` describes the problem.
    Probed(Result<(), ProbeFailure>),
    /// Established connections to the service while it drains.
    Connections(Connections),
    /// Names of the settings that the node has changed since the process was started; `None` if there are none.
    Outdated(Option<String>),
    /// Result of the hook that was started last; `Err` describes the problem.
    HookEnded(Result<(), String>),
    /// The process ended, and its supervisor has given up restarting it.
    GivenUp {
        /// Cause, with the last lines of output.
        reason: String,
    },
    /// A person has stopped the service outside of baton.
    SwitchedOff {
        /// How to start it again.
        reason: String,
    },
    /// The slot is empty, as `Retire` has asked.
    Retired,
    /// Result of a look at the memory; `None` if a second instance would fit.
    Memory(Option<MemoryShortage>),
    /// Result of `ShareAssets` for this new release; `Err` describes the problem.
    AssetsShared(ReleaseId, Result<(), String>),
    /// State of the service's workers. This comes before each successful probe.
    Workers(WorkerState),
    /// The process is stopping or has ended, and its supervisor may start it again. A person may have ordered that.
    Ending {
        /// Cause, with the last lines of output.
        reason: String,
    },
    /// The supervisor has restarted a process that had ended by itself.
    Crashed {
        /// Cause, with the last lines of output.
        reason: String,
    },
    /// Another program has the port of the running process, whose probes count nevertheless. The text names that program.
    ForeignPort(String),
    /// The server has moved or kept files of its users. The text says which, and where they are.
    Note(String),
    /// Whether a `baton unadopt` has been interrupted.
    HalfGivenBack(bool),
    /// Revision of the settings with which the service was last started. This comes before `Found` and the result of a start.
    StartedWith(RevisionId),
    /// Names of the group's settings for which this server has values of its own.
    Overrides(Vec<String>),
    /// Result of the visit with this number.
    Visited(u64, VisitResult),
    /// The process listens only on this address, which no other machine can reach. This comes before its first successful probe.
    ListensLocally(IpAddr),
    /// Whether a balancer checks the health path of the whole server, and asks for no single slot.
    CheckedAsWhole(bool),
}

/// Count of the established connections to a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    /// Number of connections.
    pub open: u32,
    /// Age of the newest of them, if that one was opened during the drain.
    pub newest: Option<Duration>,
    /// Age of the last request of a user that has arrived during the drain, on any connection.
    pub last_request: Option<Duration>,
}

/// State of all workers of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerState {
    /// Not all of them run the release of the service yet.
    Replacing,
    /// All of them run, or there are none.
    Running,
    /// A worker has ended or could not start, for this reason.
    Failed(String),
}

/// State of a service's process.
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
    /// A person has stopped the service, and only a person starts it again.
    SwitchedOff {
        /// How to start it again.
        reason: String,
    },
    /// The runtime was asked to start the process.
    Starting {
        /// Release to start.
        release: ReleaseId,
    },
    /// The process runs.
    Running {
        /// Release of the process.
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
    /// Handles an event of the runtime.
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
            | ServiceEvent::CheckedAsWhole(_)
            | ServiceEvent::AssetsShared(..)
            | ServiceEvent::HookEnded(_) => {}
        }
    }

    fn on_probe(&mut self, now: Instant, result: &Result<(), ProbeFailure>) {
        let Self::Running { ready_since, unready, probed_at: looked_at, .. } = self else { return };
        *looked_at = now;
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

    /// Withdraws readiness if the last probe is older than `max_age`: the machine may have slept, and the service with
    /// it.
    pub fn expire_readiness(&mut self, now: Instant, max_age: Duration) {
        if let Self::Running { ready_since, probed_at: looked_at, .. } = self
            && now.since(*looked_at) > max_age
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

    /// Describes why the service is not ready.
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
    exits: Backoff,
    due: Option<Instant>,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self { exits: RESTART_BACKOFF, due: None }
    }
}

impl RestartPolicy {
    /// Records that the service ended by itself at `now`.
    pub fn record_exit(&mut self, now: Instant) {
        let pause = self.exits.fail();
        self.due = (!self.is_given_up()).then(|| now.after(pause));
    }

    /// Whether the service has ended by itself since it was last ready.
    pub fn has_exited(&self) -> bool {
        self.exits.failures() > 0
    }

    /// Whether the service was given up.
    pub fn is_given_up(&self) -> bool {
        self.exits.failures() > RESTARTS_MAX
    }

    /// Gives the service up, because its supervisor has done so.
    pub fn give_up(&mut self) {
        while !self.is_given_up() {
            self.exits.fail();
        }
        self.due = None;
    }

    /// Returns when to restart the service.
    pub fn restart_at(&self) -> Option<Instant> {
        self.due
    }

    /// Records that the service was restarted.
    pub fn record_start(&mut self) {
        self.due = None;
    }

    /// Forgets earlier ends, because the service got ready, or an operator or a permit changed what runs.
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
