//! Inputs and outputs of a [`Node`](super::Node), and the operations that users can request.
//!
//! The *driver* is the daemon or the simulator. It carries out each output, and reports the result
//! as an input.
//!
//! Other terms:
//! - The runtime is the part of the driver that runs services, and the store the part that keeps
//!   releases on disk.
//! - A permit is the leader's permission to disrupt a server or to run a task, and its holder is
//!   that server.
//! - A gate is a check that a release must pass, and a visit is baton's own test requests to a
//!   site.
//! - A level is a version of the formats, and an incarnation is one run of a node's daemon.

use crate::node::settings::ProcessSettings;
use baton_agent::controller::ServiceAction;
use baton_agent::releases::{StoreCommand, StoreEvent};
use baton_agent::removed_groups::ServiceRemains;
use baton_agent::service::ServiceEvent;
use baton_base::disk::{WriteBatch, WriteToken};
use baton_base::id::{
    GroupName, Incarnation, KeyId, LogIndex, MaintenanceId, NodeId, NodeName, PermitId, ReleaseId,
    RequestId, RolloutId, TaskName,
};
use baton_base::level::Level;
use baton_base::slot::InstanceName;
use baton_base::time::UnixTime;
use baton_guard::gates::GateResult;
use baton_mesh::membership::{ConnectionCommand, ConnectionEvent, NodeAddress};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{TransferCommand, TransferEvent};
use baton_mesh::trust::certificate::{ServerRights, SignedGrant};
use baton_mesh::trust::credential::SignedCredential;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_problem::fix::Explanation;
use baton_rollout::gate::agent::GateMeasurement;
use baton_rollout::health::report::WriteFault;
use baton_rollout::job::agent::{JobAction, LeftoverProcesses};
use baton_rollout::job::state::RunId;
use baton_rollout::log::command::RolloutOperation;
use baton_rollout::log::signed_command::ExternallySignedCommand;
use baton_rollout::maintenance::state::{MaintenanceKind, WorkState};
use baton_rollout::rollout::state::{RollbackLimits, RolloutDirection};
use baton_rollout::settings::command::SealedChange;
use baton_rollout::settings::consistency::ConsistencyReport;
use baton_rollout::settings::snippets::SnippetsCommand;
use baton_rollout::task::agent::TaskAction;
use baton_rollout::task::state::TaskOutcome;
use baton_rollout::worker::state::WorkerLimits;
use baton_traffic::balancer::local::BalancerEvent;
use baton_traffic::balancer::state::CertificateReport;
use baton_traffic::visit::real_site::SiteVisitRequest;

/// Event that the driver reports to a node.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time of `poll_timeout` has come.
    Timeout,
    /// Wall-clock time, reported about once a second. Used only for expiry dates, freeze windows
    /// and the audit log.
    WallClock(UnixTime),
    /// A connection was opened or closed.
    Connection(ConnectionEvent),
    /// A control frame arrived. Frames of one neighbor arrive in order.
    Control { from: NodeId, frame: Vec<u8> },
    /// A chunk was received or sent, or could not be.
    Transfer(TransferEvent),
    /// A batch of writes is synced to disk.
    Persisted(WriteToken),
    /// The oldest batch that is not synced could not be written. The driver tries again.
    WriteFailed(WriteFault),
    /// The store reports a result.
    Store(StoreEvent),
    /// The runtime reports an event of a group's service.
    Service(InstanceName, ServiceEvent),
    /// The task under this permit has ended, possibly with an unknown outcome.
    TaskEnded(PermitId, TaskOutcome),
    /// This run of a job has ended, possibly with an unknown outcome.
    JobEnded(RunId, TaskOutcome),
    /// All processes that job runs have left behind on this node.
    Leftovers(Vec<LeftoverProcesses>),
    /// The runtime has cleaned up the service of a removed group, as far as it could.
    Cleared(GroupName, ServiceRemains),
    /// All workers that these limits forbid have stopped.
    WorkersLimited(GroupName, WorkerLimits),
    /// News of the balancer on this machine.
    Balancer(GroupName, BalancerEvent),
    /// The runtime has measured a gate.
    Measured(GateMeasurement, GateResult),
    /// The addresses of this machine have changed.
    Addresses(Vec<NodeAddress>),
    /// The runtime has searched for a twin: another daemon with this node's key.
    TwinSearchDone {
        /// Whether a twin has responded.
        is_found: bool,
    },
    /// A user wants a registered release on this node, whether a group needs it or not.
    Fetch(ReleaseId),
    /// A user wants all releases on this node verified and repaired.
    Scrub,
    /// A user has requested an operation. The node responds with [`Output::Response`].
    Operate(RequestId, Operation),
}

/// Action that a node asks its driver to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Open or close a connection.
    Connection(ConnectionCommand),
    /// Lift the limit on frames from this node, which has proved its membership.
    Admit(NodeId),
    /// Send a control frame, in order.
    Send { to: NodeId, frame: Vec<u8> },
    /// Start or stop an upload.
    Transfer(TransferCommand),
    /// Make these writes durable, atomically and in order. The driver responds with `Persisted`.
    Persist(WriteBatch),
    /// Run a command of the store. Commands for one release run in order.
    Store(StoreCommand),
    /// Run an action in the runtime of a group's service.
    Service(InstanceName, ServiceAction),
    /// Run a task, or find out how it has ended. The driver responds with `TaskEnded`.
    Task(TaskAction),
    /// Run a job, or find out how its run has ended. The driver responds with `JobEnded`.
    Job(JobAction),
    /// Stop the service of a removed group permanently. The driver responds with `Cleared`.
    Clear(GroupName),
    /// Limit the workers of a group. The driver responds with `WorkersLimited`, unless newer limits
    /// arrive first.
    LimitWorkers(GroupName, WorkerLimits),
    /// Start the processes of a group with these settings from now on. There is no response.
    Settings(GroupName, ProcessSettings),
    /// Measure a gate. The driver responds with `Measured`.
    Measure(GateMeasurement),
    /// Visit the live site. The driver responds with `SiteVisited`.
    VisitSite(GroupName, SiteVisitRequest),
    /// Find out whether a daemon with this node's key responds at one of these addresses. The
    /// driver responds with `TwinSearchDone`.
    SearchTwin(Vec<NodeAddress>),
    /// Restart the daemon.
    Restart,
    /// Respond to a user's request.
    Response(RequestId, Result<OperationResponse, OperationError>),
    /// Respond to a user's query from another node, with
    /// [`Message::QueryAnswer`](crate::wire::Message).
    Query {
        from: NodeId,
        /// Number that the sender gave to the query.
        number: u64,
        /// Query in the format of the daemon's API.
        query: Vec<u8>,
    },
    /// Deliver the response to a query that a user has made on this node.
    QueryResponse {
        from: NodeId,
        /// Number that this node gave to the query.
        number: u64,
        /// Response in the format of the daemon's API.
        response: Vec<u8>,
    },
    /// Write a message to the daemon's diagnostic log.
    Diagnostic(NodeDiagnostic),
}

/// Message for the daemon's diagnostic log, not for the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeDiagnostic {
    /// The node cannot write its state, or can again.
    WriteFault(Option<WriteFault>),
    /// This node is a member.
    Member { name: NodeName },
    /// The mesh refused to admit this node.
    NotAdmitted { reason: String },
    /// The leader of the replicated log has changed. `None` if no leader is known.
    Leader(Option<NodeId>),
    /// A peer broke the protocol, as no correct node does.
    Misbehaved { node: NodeId, reason: String },
    /// A rollout has changed.
    Rollout {
        group: GroupName,
        rollout: RolloutId,
        /// Description of the new phase.
        phase: String,
    },
    /// The mesh knows a later incarnation of this node. This node's disk is old or copied, so the
    /// node makes no changes.
    Superseded {
        /// Later incarnation.
        by: Incarnation,
    },
    /// This node applies no more entries, because it cannot read the next one.
    LogStopped {
        /// Index of that entry.
        index: LogIndex,
        /// Level that a daemon needs for it.
        level: Level,
    },
    /// The voter of this node has failed. Chunks and services are not affected.
    VoterFailed { reason: String },
}

/// Request of a user. In each variant, `person` is the name of that user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Submits one of the commands that apply a group's document.
    EditGroup(Box<baton_rollout::log::command::ClusterCommand>),
    /// Declare that the balancer on an unreachable node is switched off.
    BalancerOff {
        /// Node that runs the balancer.
        node: NodeName,
        person: String,
    },
    /// Let a group continue without the balancers that it has lost.
    ForgetBalancers {
        /// Group that has lost them.
        group: GroupName,
        person: String,
    },
    /// Report the certificates that this node's balancer has for a group.
    ReportCertificates(GroupName, CertificateReport),
    /// Changes `vars` and variables of a group.
    ChangeSettings(SealedChange),
    /// Replaces the custom config snippets of a group.
    SetSnippets(SnippetsCommand),
    /// Reports whether a new server is consistent with the others, and so may start.
    ReportConsistency(ConsistencyReport),
    /// Register a release of the store in the log. The release spreads in any case.
    Register { header: SignedHeader },
    /// Let a group fetch a release ahead of its rollout.
    Prefetch(baton_rollout::release::prefetch::ReleaseCommand),
    /// Delete a release that is out of service.
    RemoveRelease(baton_rollout::release::prefetch::ReleaseCommand),
    /// Start a rollout.
    Deploy {
        group: GroupName,
        release: ReleaseId,
        /// Condition under which the group takes the release.
        direction: RolloutDirection,
        /// Rollout that must still be the group's last one; the lowest id if the group must have
        /// had none.
        expected_last_rollout: Option<RolloutId>,
        /// Whether the error guard is off for this rollout.
        skips_guard: bool,
        /// Whether this rollout may restart the last server that serves.
        allow_downtime: bool,
        /// Percentage of the users that the release gets until it is promoted.
        canary: Option<u8>,
        person: String,
    },
    /// Set the limits of the rollback under way.
    LimitRollback {
        /// Group that is rolling back.
        group: GroupName,
        /// Limits for this rollback only.
        limits: RollbackLimits,
        person: String,
    },
    /// Restart the service of each member, with the release that the group already has.
    Restart {
        group: GroupName,
        /// Only member to restart; `None` for all.
        node: Option<NodeName>,
        person: String,
    },
    /// Remove a group, and stop its service on all its servers.
    RemoveGroup { group: GroupName, person: String },
    /// Take this node out of a group. Its service keeps running, but does not count for the group.
    LeaveGroup { group: GroupName, person: String },
    /// Control the active rollout, for example pause or resume it.
    Steer { group: GroupName, operation: RolloutOperation, person: String },
    /// Resolve a task that has failed or was interrupted, and continue its rollout.
    SettleTask {
        group: GroupName,
        task: TaskName,
        /// `true` if its work is done, `false` if it is to run again.
        is_done: bool,
        person: String,
    },
    /// Close a permit whose holder cannot close it.
    Override {
        permit: PermitId,
        /// Whether the admin declares that the holder is fenced: certain not to act any more.
        fenced: bool,
        /// Reason, for the audit log.
        reason: String,
        person: String,
    },
    /// Request maintenance of a server. Its permit may come much later.
    Maintain {
        /// Server to take out of service; `None` for this one.
        node: Option<NodeName>,
        /// Command to run, or another description of the work.
        work: String,
        person: String,
        /// Whether the work is a reboot. Only the server itself may request that.
        reboots: bool,
        kind: MaintenanceKind,
    },
    /// Report the state of the work on a server, for example that it is done.
    ReportWork {
        /// Server of the maintenance; `None` for this one.
        node: Option<NodeName>,
        /// Maintenance to report about; `None` for the current one.
        maintenance: Option<MaintenanceId>,
        state: WorkState,
        person: String,
    },
    /// Announce the credential of a signing key, for example to revoke the key.
    SetCredential {
        /// Credential that the root key has signed.
        credential: SignedCredential,
        person: String,
    },
    /// Announce a join token, so that it can be listed and withdrawn before its first use.
    AnnounceToken {
        /// Grant that the root key has signed.
        grant: SignedGrant,
        person: String,
    },
    /// Withdraw a join token.
    WithdrawToken { token: KeyId, person: String },
    /// Let a server take part in more groups.
    ExtendRights {
        /// Server that gets the rights.
        node: NodeName,
        /// Additional rights.
        rights: ServerRights,
        person: String,
    },
    /// Continue as the only voter, after the majority of the voters was lost.
    TakeOver {
        /// Takeover that the root key has signed. It names this node.
        takeover: SignedTakeover,
        /// Whether to continue without the changes that only another server knows.
        skip_catch_up: bool,
        person: String,
    },
    /// Submit a command that an operator outside the mesh has signed. See
    /// [`Node::draft_deployment`](super::Node::draft_deployment).
    External(ExternallySignedCommand),
    /// Raise the level of the mesh to that of this node.
    RaiseLevel { person: String },
    /// Remove a node from the mesh.
    Remove { node: NodeName, person: String },
    /// Remove a node from the mesh, and leave its join token valid.
    Dismiss { node: NodeName, person: String },
    /// Leave the mesh. This server must be out of service for maintenance.
    Leave { person: String },
    /// Exclude a node from a group's count, or include it again.
    Quarantine {
        group: GroupName,
        node: NodeName,
        /// Whether the node is excluded from the count.
        is_quarantined: bool,
        person: String,
    },
}

/// Result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationResponse {
    /// The change is in the log.
    Done,
    /// The request started or steered this rollout.
    Rollout(RolloutId),
    /// The request started or changed this maintenance.
    Maintenance(MaintenanceId),
    /// The servers that this node reaches have cut off the removed server, but there is no quorum
    /// to record the removal.
    CutOff,
}

/// Why an operation has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The mesh refuses the request. Exit code 2.
    #[error("{0}")]
    Refused(Explanation),
    /// Another rollout or change conflicts with the request. Exit code 5.
    #[error("{0}")]
    Conflict(Explanation),
    /// The group is in a freeze window. Exit code 8.
    #[error("{0}")]
    Frozen(Explanation),
    /// No majority of the voters can be reached. Exit code 6.
    #[error(
        "no quorum: {0}; nothing was changed that this server knows of. Chunks still spread; \
         permits wait until a majority of the voters is back"
    )]
    NoQuorum(String),
    /// The node handles too many requests already. Exit code 1.
    #[error("this server is busy with too many requests; try again")]
    Busy,
}

impl OperationError {
    pub fn refused(reason: impl Into<Explanation>) -> Self {
        Self::Refused(reason.into())
    }

    pub fn conflict(reason: impl Into<Explanation>) -> Self {
        Self::Conflict(reason.into())
    }
}
