//! Outputs of a service controller: journal writes, actions for the runtime, and commands for the
//! leader.

use baton_base::id::ReleaseId;
use baton_base::slot::Slot;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::permit::journal::Journal;
use baton_traffic::balancer::weight::Weight;
use baton_traffic::visit::VisitRequest;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerOutput {
    /// Journal to write to disk. Answered by
    /// [`on_persisted`](crate::controller::ServiceController::on_persisted).
    Persist(Journal),
    /// Action for the runtime of one slot.
    Service(Slot, ServiceAction),
    /// Command for the leader. It may be lost or refused silently, and is repeated.
    Propose(ClusterCommand),
}

/// Actions of the runtime for one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceAction {
    /// Point `current` at the release and start it from its own path. Answered by `Started` or
    /// `StartFailed`.
    Start { release: ReleaseId },
    /// Stop the process, by force if it takes too long. Answered by `Exited`. `Start` always
    /// follows, so a supervisor that replaces a process in one step may leave it running until
    /// then.
    Stop,
    /// Instruct the load balancer. Not answered.
    Balance(BalancerInstruction),
    /// Set the weight with which the balancer sends while it is told [`BalancerInstruction::Up`].
    /// At first it is full. Not answered.
    SetWeight(Weight),
    /// Run a command of the node's configuration. Answered by `HookEnded`.
    RunHook(TrafficHook),
    /// Start or stop reporting established connections.
    WatchConnections(bool),
    /// Like `Start`, for an instance that no user may reach yet: it does not get a shared socket.
    Prepare { release: ReleaseId },
    /// Stop the process, and leave the slot empty, also after a boot. Answered by `Retired`.
    Retire,
    /// Give each of two releases the static files of the other. Answered by `AssetsShared`.
    ShareAssets {
        /// Release in service.
        old: ReleaseId,
        /// Release that is rolled out.
        new: ReleaseId,
    },
    /// Check that the group's directory has room for the release. Answered by `RoomChecked`.
    CheckRoom { release: ReleaseId },
    /// Prepare the copy that the group's directory will show once this release starts. No user sees
    /// it yet, and `Start` completes whatever is missing. Not answered.
    CopyAhead {
        /// Release that is rolled out.
        release: ReleaseId,
    },
    /// Say whether this is the active one of two slots. The group's link and its workers follow
    /// that one.
    SetActive(bool),
    /// Send test requests for the instance's pages. Answered by `Visited`.
    Visit(VisitRequest),
}

/// Command of the administrator that changes the traffic to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficHook {
    /// Takes the service out of use.
    BeforeDrain,
    /// Puts the service into use.
    AfterReady,
}

/// Instruction for the balancers about one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BalancerInstruction {
    /// Send requests.
    Up,
    /// Send no new requests; running ones may end.
    Drain,
    /// Send nothing, not even for clients that are bound to this server.
    Out,
    /// Send nothing, because the other slot serves.
    Idle,
    /// Send nothing.
    Down { reason: String },
}
