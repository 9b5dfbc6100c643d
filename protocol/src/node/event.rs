//! Inputs and outputs of a [`Node`](super::Node), and the requests of people.

use crate::node::settings::ProcessSettings;
use baton_base::disk::{WriteBatch, WriteToken};
use baton_base::id::{
    GroupName, Incarnation, KeyId, LogIndex, MaintenanceId, NodeId, NodeName, PermitId, ReleaseId,
    RequestId, RolloutId, TaskName,
};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_mesh::membership::{ConnectionCommand, ConnectionEvent, NodeAddress};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{TransferCommand, TransferEvent};
use baton_mesh::trust::certificate::{ServerRights, SignedGrant};
use baton_mesh::trust::credential::SignedCredential;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_rollout::agent::balancer::BalancerStatus;
use baton_rollout::agent::config_warning::BalancerConfigWarning;
use baton_rollout::agent::controller::ServiceAction;
use baton_rollout::agent::gates::{GateMeasurement, GateResult};
use baton_rollout::agent::jobs::{JobAction, LeftoverProcesses};
use baton_rollout::agent::releases::{StoreCommand, StoreEvent};
use baton_rollout::agent::removed_groups::ServiceRemains;
use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::agent::task::TaskAction;
use baton_rollout::agent::visit::BalancerSite;
use baton_rollout::agent::visit::real_site::{SiteVisitRequest, SiteVisitResult};
use baton_rollout::agent::worker_limits::WorkerLimits;
use baton_rollout::cluster::balancers::CertificateReport;
use baton_rollout::cluster::command::{RolloutDirection, RolloutOperation};
use baton_rollout::cluster::job::RunId;
use baton_rollout::cluster::maintenance::{MaintenanceKind, WorkState};
use baton_rollout::cluster::policy::PolicyChange;
use baton_rollout::cluster::rollback::RollbackLimits;
use baton_rollout::cluster::settings::consistency::ConsistencyReport;
use baton_rollout::cluster::settings::definition::{BuildLocation, GroupDomains, ServiceLayout};
use baton_rollout::cluster::settings::revision::SealedChange;
use baton_rollout::cluster::settings::snippets::SnippetsCommand;
use baton_rollout::cluster::signed_command::ExternallySignedCommand;
use baton_rollout::cluster::suspension::ClosureReport;
use baton_rollout::cluster::task::TaskOutcome;
use baton_rollout::slot::InstanceName;

/// Event that the driver reports to a node.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time of `poll_timeout` has come.
    Timeout,
    /// Wall-clock time, reported about once a second. Used only for expiry dates, freeze windows and the audit log.
    WallClock(UnixTime),
    /// A connection was opened or closed.
    Connection(ConnectionEvent),
    /// A control frame arrived. Frames of one neighbor arrive in order.
    Control {
        /// Sender.
        from: NodeId,
        /// Encoded message.
        frame: Vec<u8>,
    },
    /// A chunk was received or sent, or could not be.
    Transfer(TransferEvent),
    /// A batch of writes is synced to disk.
    Persisted(WriteToken),
    /// The store reports a result.
    Store(StoreEvent),
    /// The runtime reports an event of a group's service.
    Service(InstanceName, ServiceEvent),
    /// The task under this permit has ended, or nobody knows how it has.
    TaskEnded(PermitId, TaskOutcome),
    /// This run of a job has ended, or nobody knows how it has.
    JobEnded(RunId, TaskOutcome),
    /// All processes that runs of jobs have left on this node.
    Leftovers(Vec<LeftoverProcesses>),
    /// The runtime has done what it can about the service of a removed group.
    Cleared(GroupName, ServiceRemains),
    /// No worker runs any more that this order forbids.
    WorkersLimited(GroupName, WorkerLimits),
    /// State of the sites that the balancer beside this node has for a group in maintenance.
    Closure(GroupName, Option<ClosureReport>),
    /// The balancer beside this node was read, for a group that this node watches.
    Balancer(GroupName, BalancerStatus),
    /// All remarks on the configuration of that balancer.
    BalancerWarnings(GroupName, Vec<BalancerConfigWarning>),
    /// Site that the balancer has in front of a group, if it reaches that by HTTP.
    Site(GroupName, Option<BalancerSite>),
    /// Groups whose site in nginx is still the one that baton 0.5 has set up here.
    LegacySites(std::collections::BTreeSet<GroupName>),
    /// The runtime has measured a gate.
    Measured(GateMeasurement, GateResult),
    /// Result of the visit of a real site.
    SiteVisited(GroupName, SiteVisitResult),
    /// This machine has other addresses now.
    Addresses(Vec<NodeAddress>),
    /// The runtime has looked for another daemon with the key of this node.
    TwinSearchDone {
        /// Whether one has answered.
        is_found: bool,
    },
    /// A person wants a release of the log on this node, whether a group needs it or not.
    Fetch(ReleaseId),
    /// A person wants all releases on this node checked, and repaired.
    Scrub,
    /// A person made a request. Answered by [`Output::Response`].
    Operate(RequestId, Operation),
}

/// Action that a node asks its driver to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Open or close a connection.
    Connection(ConnectionCommand),
    /// Accept more than a few frames from a node, which has proved its membership.
    Admit(NodeId),
    /// Send a control frame, in order.
    Send {
        /// Receiver.
        to: NodeId,
        /// Encoded message.
        frame: Vec<u8>,
    },
    /// Start or stop an upload.
    Transfer(TransferCommand),
    /// Make these writes durable, all or none and in order. Answered by `Persisted`.
    Persist(WriteBatch),
    /// Run a command of the store. Commands for one release run in order.
    Store(StoreCommand),
    /// Run an action in the runtime of a group's service.
    Service(InstanceName, ServiceAction),
    /// Run a task, or find out how it has ended. Answered by `TaskEnded`.
    Task(TaskAction),
    /// Run a job, or find out how its run has ended. Answered by `JobEnded`.
    Job(JobAction),
    /// Stop the service of a removed group for good. Answered by `Cleared`.
    Clear(GroupName),
    /// Limits for the workers of a group. Answered by `WorkersLimited`, unless another order comes first.
    LimitWorkers(GroupName, WorkerLimits),
    /// Settings with which the processes of a group start from now on. Not answered.
    Settings(GroupName, ProcessSettings),
    /// Measure a gate. Answered by `Measured`.
    Measure(GateMeasurement),
    /// Visit of a real site to make. Answered by `SiteVisited`.
    VisitSite(GroupName, SiteVisitRequest),
    /// Find out whether a daemon with the key of this node answers at one of these addresses. Answered by `TwinSearchDone`.
    SearchTwin(Vec<NodeAddress>),
    /// End this daemon, and start another one.
    Restart,
    /// Answer a request of a person.
    Response(RequestId, Result<OperationResponse, OperationError>),
    /// Answer a query of a person on another node, by [`Message::QueryAnswer`](crate::wire::Message).
    Query {
        /// Node that asks.
        from: NodeId,
        /// Number that the asking node gave to the query.
        number: u64,
        /// Query in the format of the daemon's API.
        query: Vec<u8>,
    },
    /// Deliver the answer to a query of a person on this node.
    QueryResponse {
        /// Node that answers.
        from: NodeId,
        /// Number that this node gave to the query.
        number: u64,
        /// Answer in the format of the daemon's API.
        response: Vec<u8>,
    },
    /// Write a message to the node's own log.
    Diagnostic(NodeDiagnostic),
}

/// Message for the node's own log, not for the replicated one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeDiagnostic {
    /// This node is a member.
    Member {
        /// Name of this node.
        name: NodeName,
    },
    /// The mesh refused to admit this node.
    NotAdmitted {
        /// Reason of the refusal.
        reason: String,
    },
    /// The leader of the replicated log has changed. `None` if no leader is known.
    Leader(Option<NodeId>),
    /// A peer broke the protocol, as no correct node does.
    Misbehaved {
        /// Node that broke the protocol.
        node: NodeId,
        /// Description of the violation.
        reason: String,
    },
    /// A rollout has changed.
    Rollout {
        /// Group of the rollout.
        group: GroupName,
        /// Rollout that changed.
        rollout: RolloutId,
        /// Description of the new phase.
        phase: String,
    },
    /// The mesh knows a later incarnation of this node. Its disk is old or copied, so it changes nothing.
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
    VoterFailed {
        /// Description of the failure.
        reason: String,
    },
}

/// Request of a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Gives one of the commands that carry out a group's document.
    EditGroup(Box<baton_rollout::cluster::command::ClusterCommand>),
    /// Defines a group, or adds to its definition.
    DefineGroup {
        /// Group to define.
        group: GroupName,
        /// Ports and paths of its service.
        layout: ServiceLayout,
        /// Further servers.
        servers: Vec<NodeName>,
        /// Further servers beside its balancers.
        balancers: Vec<NodeName>,
        /// New place of its builds.
        builder: Option<BuildLocation<NodeName>>,
        /// Domains in place of the present ones.
        domains: Option<GroupDomains>,
        /// Outer balancer in place of the present one.
        external_balancer: Option<baton_rollout::external_balancer::ExternalBalancer>,
        /// Further paths in containers whose databases may be discarded; an empty set revokes all.
        disposable: Option<std::collections::BTreeSet<String>>,
        /// Person who gives the order.
        person: String,
    },
    /// State that the balancer beside a silent node is off.
    BalancerOff {
        /// Node beside the balancer.
        node: NodeName,
        /// Person who asked.
        person: String,
    },
    /// Let a group do without the balancers that it has lost.
    ForgetBalancers {
        /// Group that has lost them.
        group: GroupName,
        /// Person who asked.
        person: String,
    },
    /// Report the certificates that this node's balancer has for a group.
    ReportCertificates(GroupName, CertificateReport),
    /// Changes `vars` and variables of a group.
    ChangeSettings(SealedChange),
    /// Replaces the own lines of a group.
    SetSnippets(SnippetsCommand),
    /// States whether a new server may start.
    ReportConsistency(ConsistencyReport),
    /// Set a group's policy, and make the group if there is none.
    SetGroup {
        /// Group to change.
        group: GroupName,
        /// Settings to change.
        change: PolicyChange,
        /// Person who asked.
        person: String,
    },
    /// Register a release of the store in the log. The release spreads in any case.
    Register {
        /// Signed header of the release.
        header: SignedHeader,
    },
    /// Start a rollout.
    Deploy {
        /// Group to update.
        group: GroupName,
        /// Release to roll out.
        release: ReleaseId,
        /// Condition under which the group takes the release.
        direction: RolloutDirection,
        /// Rollout that must still be the group's last one; the lowest id if the group must have had none.
        after: Option<RolloutId>,
        /// Whether the error guard leaves this rollout alone.
        skips_guard: bool,
        /// Whether this rollout may restart the last server that serves.
        allow_downtime: bool,
        /// Person who asked.
        person: String,
    },
    /// Set the limits of the rollback under way.
    LimitRollback {
        /// Group that goes back.
        group: GroupName,
        /// Limits for this one time.
        limits: RollbackLimits,
        /// Person who asked.
        person: String,
    },
    /// Restart the service of each member, with the release that the group already has.
    Restart {
        /// Group to restart.
        group: GroupName,
        /// Only member to restart; `None` for all.
        node: Option<NodeName>,
        /// Person who asked.
        person: String,
    },
    /// Remove a group, and stop its service on all its servers.
    RemoveGroup {
        /// Group to remove.
        group: GroupName,
        /// Person who asked.
        person: String,
    },
    /// Take this node out of a group. The service goes on, and no longer counts.
    LeaveGroup {
        /// Group to leave.
        group: GroupName,
        /// Person who asked.
        person: String,
    },
    /// Steer the rollout under way.
    Steer {
        /// Group of the rollout.
        group: GroupName,
        /// Order to carry out.
        order: RolloutOperation,
        /// Person who asked.
        person: String,
    },
    /// Settle a task that has failed or was interrupted, and continue its rollout.
    SettleTask {
        /// Group of the rollout.
        group: GroupName,
        /// Name of the task.
        task: TaskName,
        /// `true` if its work is done, `false` if it is to run again.
        is_done: bool,
        /// Person who asked.
        person: String,
    },
    /// Close a permit whose holder cannot close it.
    Override {
        /// Permit to close.
        permit: PermitId,
        /// Statement that the holder is fenced.
        fenced: bool,
        /// Reason, for the audit log.
        reason: String,
        /// Person who asked.
        person: String,
    },
    /// Request maintenance of a server. Its permit may come much later.
    Maintain {
        /// Server to take out of service; `None` for this one.
        node: Option<NodeName>,
        /// Command to run, or another description of the work.
        work: String,
        /// Person who asked.
        person: String,
        /// Whether the work is a reboot. Only the server itself may ask for that.
        reboots: bool,
        /// Kind of the work.
        kind: MaintenanceKind,
    },
    /// Report the state of the work on a server, for example that it is over.
    ReportWork {
        /// Server of the maintenance; `None` for this one.
        node: Option<NodeName>,
        /// Maintenance to report about; `None` for the present one.
        maintenance: Option<MaintenanceId>,
        /// New state.
        state: WorkState,
        /// Person who asked.
        person: String,
    },
    /// Announce the credential of a signing key, for example to revoke the key.
    SetCredential {
        /// Credential that the root key has signed.
        credential: SignedCredential,
        /// Person who asked.
        person: String,
    },
    /// Announce a join token, so that it can be listed and withdrawn before its first use.
    AnnounceToken {
        /// Grant that the root key has signed.
        grant: SignedGrant,
        /// Person who asked.
        person: String,
    },
    /// Withdraw a join token.
    WithdrawToken {
        /// Token to withdraw.
        token: KeyId,
        /// Person who asked.
        person: String,
    },
    /// Let a server take part in more groups.
    ExtendRights {
        /// Server that gets the rights.
        node: NodeName,
        /// Additional rights.
        rights: ServerRights,
        /// Person who asked.
        person: String,
    },
    /// Go on as the only voter, after the majority of the voters was lost.
    TakeOver {
        /// Takeover that the root key has signed. It names this node.
        takeover: SignedTakeover,
        /// Whether to go on without changes that only another server knows.
        as_is: bool,
        /// Person who asked.
        person: String,
    },
    /// Start a rollout, by an order that an operator outside the mesh has signed. See
    /// [`Node::draft_deployment`](super::Node::draft_deployment).
    External(ExternallySignedCommand),
    /// Raise the level of the mesh to that of this node.
    RaiseLevel {
        /// Person who asked.
        person: String,
    },
    /// Remove a node from the mesh.
    Remove {
        /// Node to remove.
        node: NodeName,
        /// Person who asked.
        person: String,
    },
    /// Remove a node from the mesh, and leave its join token valid.
    Dismiss {
        /// Node to remove.
        node: NodeName,
        /// Person who asked.
        person: String,
    },
    /// Leave the mesh. This server must be out of service for maintenance.
    Leave {
        /// Person who asked.
        person: String,
    },
    /// Exclude a node from a group's count, or include it again.
    Quarantine {
        /// Group of the node.
        group: GroupName,
        /// Node to exclude or include.
        node: NodeName,
        /// `true` excludes the node, `false` includes it.
        on: bool,
        /// Person who asked.
        person: String,
    },
}

/// Answer to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationResponse {
    /// The change is in the log.
    Done,
    /// The request started or steered this rollout.
    Rollout(RolloutId),
    /// The request started or changed this maintenance.
    Maintenance(MaintenanceId),
    /// The servers that this node reaches have cut off the removed server. There is no quorum to record it.
    CutOff,
}

/// Answer to a request that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The mesh refuses the request. Exit code 2.
    #[error("{0}")]
    Refused(String),
    /// Another rollout or change conflicts with the request. Exit code 5.
    #[error("{0}")]
    Conflict(String),
    /// The group is in a freeze window. Exit code 8.
    #[error("{0}")]
    Frozen(String),
    /// No majority of the voters can be reached. Exit code 6.
    #[error(
        "no quorum: {0}; nothing was changed that this node knows of. Chunks still spread; permits \
         wait until a majority of the voters is back"
    )]
    NoQuorum(String),
    /// The node handles too many requests already. Exit code 1.
    #[error("this node is busy with too many requests; try again")]
    Busy,
}
