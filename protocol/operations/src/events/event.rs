//! Events: the changes in the mesh that admins and their tools are notified of.

use serde::{Deserialize, Serialize};

use baton_base::time::UnixTime;

/// Change of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Event"))]
pub struct MonitorEvent {
    /// Kind of the event.
    pub kind: EventKind,
    /// Text that is the same on all servers that see this event, and differs for other events.
    pub key: String,
    /// Time of the event, in seconds since 1970.
    pub at: UnixTime,
    /// Description in one line.
    pub summary: String,
    /// Reason, and the command that helps.
    pub detail: Option<String>,
    /// Group that the event is about.
    pub group: Option<String>,
    /// Id of a rollout.
    pub rollout: Option<String>,
    /// Version of a rollout, or of the release from which a job has run.
    pub version: Option<String>,
    /// Server that the event is about.
    pub server: Option<String>,
}

impl MonitorEvent {
    /// `occasion` distinguishes the event from other events of its kind, and becomes part of its
    /// key.
    pub fn new(kind: EventKind, occasion: &str, at: UnixTime, summary: String) -> Self {
        let key = format!("{kind}/{occasion}");
        let (detail, group, rollout, version, server) = Default::default();
        Self { kind, key, at, summary, detail, group, rollout, version, server }
    }
}

/// Kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// A rollout has begun.
    RolloutStarted,
    /// The next stage of a rollout has begun.
    RolloutAdvanced,
    /// A rollout is paused or blocked. This is repeated after an hour, and then once a day.
    RolloutWaiting,
    /// A rollout that was paused or blocked goes on.
    RolloutResumed,
    /// All servers run the release of a rollout.
    RolloutDone,
    /// A person has stopped a rollout for good.
    RolloutAborted,
    /// A rollout has turned back.
    RollingBack,
    /// All servers run the previous release again.
    RolledBack,
    /// A server has joined the mesh.
    ServerJoined,
    /// A person has removed a server from the mesh.
    ServerRemoved,
    /// A server does not answer the leader.
    ServerLost,
    /// A lost server answers again.
    ServerBack,
    /// A server has a permit for maintenance.
    MaintenanceStarted,
    /// The maintenance of a server has failed, and the server stays out of service.
    MaintenanceFailed,
    /// The maintenance of a server is over.
    MaintenanceEnded,
    /// This server reaches no leader.
    QuorumLost,
    /// This server reaches a leader again.
    QuorumBack,
    /// A person tries a destination of notifications. No stream of events has this kind.
    Test,
    /// A run of a scheduled job has failed, or was interrupted.
    JobFailed,
    /// Runs of a scheduled job did not happen, and are not made up.
    JobMissed,
    /// A run of a scheduled job was left out, because the previous one had not ended.
    JobSkipped,
    /// The process of a service has ended by itself.
    ServiceCrashed,
    /// A service crashes again and again.
    CrashLoop,
    /// Many requests fail, or clearly more than before the last rollout.
    RequestsFailing,
    /// Most servers of a group fail their probe, and stay in the balancer.
    SharedFailure,
    /// A balancer gets no certificate for a domain, or its certificate is not renewed. This is repeated as the end comes nearer.
    CertificateFailing,
    /// A problem that has no event of its own has lasted for half a minute.
    Problem,
    /// A problem that had lasted has been over for half a minute.
    ProblemEnded,
}

impl EventKind {
    /// All kinds except `Test`.
    pub const ALL: [Self; 27] = [
        Self::RolloutStarted,
        Self::RolloutAdvanced,
        Self::RolloutWaiting,
        Self::RolloutResumed,
        Self::RolloutDone,
        Self::RolloutAborted,
        Self::RollingBack,
        Self::RolledBack,
        Self::ServerJoined,
        Self::ServerRemoved,
        Self::ServerLost,
        Self::ServerBack,
        Self::MaintenanceStarted,
        Self::MaintenanceFailed,
        Self::MaintenanceEnded,
        Self::QuorumLost,
        Self::QuorumBack,
        Self::JobFailed,
        Self::JobMissed,
        Self::JobSkipped,
        Self::ServiceCrashed,
        Self::CrashLoop,
        Self::RequestsFailing,
        Self::SharedFailure,
        Self::CertificateFailing,
        Self::Problem,
        Self::ProblemEnded,
    ];

    /// Returns whether an admin should act.
    pub fn needs_attention(self) -> bool {
        use EventKind::*;
        matches!(
            self,
            RolloutWaiting
                | RolledBack
                | ServerLost
                | MaintenanceFailed
                | QuorumLost
                | JobFailed
                | JobMissed
                | CrashLoop
                | RequestsFailing
                | SharedFailure
                | CertificateFailing
                | Problem
        )
    }

    /// Returns whether admins are notified by default: of events that need attention, and of the
    /// start and end of what causes them.
    pub fn notifies_by_default(self) -> bool {
        use EventKind::*;
        self.needs_attention()
            || matches!(
                self,
                RolloutStarted
                    | RolloutDone
                    | RolloutAborted
                    | RollingBack
                    | ServerBack
                    | QuorumBack
                    | ProblemEnded
            )
    }
}

baton_base::display_as_serialized!(EventKind);
