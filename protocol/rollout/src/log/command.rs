//! The commands of the consensus log. Every change to the cluster state is one of them.
//!
//! - A `person` field holds the name of the admin who submitted the command, for the audit log.
//! - An incarnation numbers the starts of a daemon, so that a late command from an earlier start
//!   can be rejected.
//! - A permit allows one server, its holder, to go out of service. The cap limits how many may be
//!   out at once.
//! - The level is the version of the mesh's formats and rules. `Field::<N>` and `Variant::<N>` mark
//!   what exists from level N on.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::group::absence::PresenceChange;
use crate::group::removal::GroupRemoval;
use crate::group::stored_v7::SetGroup;
use crate::health::state::HealthRecord;
use crate::job::state::JobCommand;
use crate::maintenance::state::{MaintenanceKind, WorkState};
use crate::member::departure::Departure;
use crate::permit::state::{PermitKind, PermitPhase};
use crate::release::prefetch::ReleaseCommand;
use crate::rollout::rollback::RollbackLimitsCommand;
use crate::rollout::state::{HoldReason, RolloutDirection, RolloutObservations};
use crate::settings::command::SettingsCommand;
use crate::task::state::TaskOutcome;
use baton_base::codec::{self, Field, Variant};
use baton_base::id::{
    BootId, Generation, GroupName, Incarnation, KeyId, LogIndex, MaintenanceId, MeshId, MeshName,
    NodeId, NodeName, Nonce, PermitId, ReleaseId, RevisionId, RolloutId, TaskName, ZoneName,
};
use baton_base::level::Level;
use baton_base::slot::Slot;
use baton_mesh::membership::NodeAddress;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::certificate::{NodeCertificate, ServerRights, SignedGrant};
use baton_mesh::trust::credential::SignedCredential;
use baton_mesh::trust::takeover::SignedTakeover;
use baton_problem::fix::{Explanation, Fix};
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::state::BalancerCommand;

/// Change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterCommand {
    /// Founds the mesh. This is the first command of every log.
    Found {
        /// Public root key of the mesh.
        mesh: MeshId,
        /// Human-readable name of the mesh.
        name: MeshName,
        founder: JoinCandidate,
        /// Level at which the mesh begins.
        #[serde(with = "codec::mesh_level")]
        level: Level,
    },
    /// Admits a node as a member. Refused if the token is used up, or expired at the time in the
    /// log.
    Admit(JoinCandidate),
    /// Updates the addresses and the zone of the submitting member.
    Describe {
        /// Addresses for other nodes.
        addresses: Vec<NodeAddress>,
        /// Incarnation of the member. An earlier one may have had other addresses.
        incarnation: Incarnation,
        /// Zone of the member, if that has changed.
        #[serde(with = "Field::<5>")]
        zone: Option<Option<ZoneName>>,
    },
    /// Announces that a member's daemon has started again. The incarnation must be higher than the
    /// last one.
    Live {
        incarnation: Incarnation,
    },
    /// Selects a member to become a voter. The index of this entry becomes the voter's id.
    AllotVoter {
        node: NodeId,
    },
    SetGroupV7(SetGroup),
    /// Adds the submitting member to a group, whose service it then runs. Creates the group if
    /// necessary.
    JoinGroup {
        group: GroupName,
        /// Ports of the service. A member changes them by sending this command again.
        ports: Ports,
        /// Incarnation of the member. An earlier one may have had another configuration.
        incarnation: Incarnation,
        /// Whether the member runs an activation command after each switch of files.
        #[serde(with = "Field::<7>")]
        has_activation: bool,
    },
    /// Registers a release, so that it can be rolled out.
    Register {
        /// Signed header of the release.
        header: SignedHeader,
    },
    /// Starts a rollout.
    CreateRollout(NewRollout),
    /// Applies the coordinator's judgment of one group, and grants the permits that follow from it.
    Decide(Decision),
    /// Lets the holder take its first disruptive step, if this entry reaches the holder in time.
    Begin {
        /// Permit to begin. Only its holder may submit this command.
        permit: PermitId,
        incarnation: Incarnation,
        /// Number of this request.
        nonce: Nonce,
    },
    /// Closes a permit. The holder's service is back, or was never taken down.
    Close {
        permit: PermitId,
        incarnation: Incarnation,
        proof: CloseProof,
    },
    /// Reports that the holder could not bring the release into service.
    Fail {
        permit: PermitId,
        incarnation: Incarnation,
        /// Release that failed. The report is refused if the permit is for another release by now.
        release: ReleaseId,
        /// Settings with which it failed. The report is also rejected if the permit is for other
        /// settings by now.
        #[serde(with = "Field::<4>")]
        settings: RevisionId,
        /// The observed error, as a message for admins.
        reason: String,
    },
    /// Starts counting a new member, because its service has proved ready for the first time. From
    /// a stale member, this records the release that the member has installed by itself.
    Enroll {
        group: GroupName,
        /// Release that the member runs.
        release: ReleaseId,
        /// Last rollout of the group that the member knows of. Refused if there is a newer one.
        rollout: Option<RolloutId>,
        incarnation: Incarnation,
    },
    /// Pauses, resumes, promotes, aborts or rolls back a rollout at an admin's request.
    Steer {
        group: GroupName,
        /// Rollout that the command is for, so that a late command does not affect the next
        /// rollout.
        rollout: RolloutId,
        /// Index of the stage in the policy. A repeated `Promote` does not promote the next stage
        /// as well.
        stage: usize,
        operation: RolloutOperation,
        person: String,
    },
    /// Closes a permit at an admin's request, when its holder cannot close it.
    Override {
        permit: PermitId,
        /// Phase of the permit that the admin saw. Rejected if the phase has changed, because the
        /// holder may be back.
        phase: PermitPhase,
        /// Statement that the node is powered off or out of the balancer. Required once the permit
        /// has begun.
        fenced: bool,
        /// The admin's reason, for the audit log.
        reason: String,
        person: String,
    },
    /// Removes a node from the mesh. An open permit of the node stays, and still counts against the
    /// cap.
    Remove {
        node: NodeId,
        person: String,
    },
    /// Excludes a node that has long been unhealthy from a group's count, or includes it again.
    Quarantine {
        group: GroupName,
        node: NodeId,
        /// `true` starts the quarantine, `false` ends it.
        on: bool,
        person: String,
    },
    /// Registers or unregisters the submitting member as a watcher of one of this group's
    /// balancers. Without fresh reports from all watchers, no member of the group counts as
    /// available.
    WatchBalancer {
        /// Group behind the balancer. The group must exist.
        group: GroupName,
        /// `true` registers the watcher, `false` unregisters it.
        on: bool,
        /// Incarnation of the member. An earlier one may have had another configuration.
        incarnation: Incarnation,
    },
    /// Starts a rollout that restarts the service on each member, with the release that the group
    /// already has.
    Restart {
        group: GroupName,
        /// Group generation that the admin saw, for compare-and-set.
        expected_generation: Generation,
        person: String,
        /// Only member to restart; `None` for all.
        only_node: Option<NodeId>,
    },
    /// Reports which settings a member has changed since its service was started. A restart applies
    /// them.
    Outdated {
        group: GroupName,
        /// Names of the changed settings; `None` if there are none.
        changed_settings: Option<String>,
        /// Incarnation of the member. An earlier one may have had another configuration.
        incarnation: Incarnation,
    },
    /// Removes the submitting member from a group. Its service stops counting, but the process is
    /// left alone.
    LeaveGroup {
        group: GroupName,
        /// Incarnation of the member. A later one may have joined again.
        incarnation: Incarnation,
        person: String,
    },
    /// Settles a task that has failed or was interrupted, and continues its rollout.
    SettleTask {
        group: GroupName,
        /// Rollout that the admin saw.
        rollout: RolloutId,
        task: TaskName,
        /// Permit of the task's last run that the admin saw. Rejected if the task has run again
        /// since.
        permit: Option<PermitId>,
        /// `true` if its work is done, `false` if it is to run again.
        is_done: bool,
        person: String,
    },
    /// Requests a permit for the maintenance of a server.
    RequestMaintenance {
        /// Server to take out of service.
        node: NodeId,
        /// Command to run, or another description of the work.
        work: String,
        person: String,
        /// Boot that the work ends, if the work is a reboot.
        ends_boot: Option<BootId>,
        /// Kind of the work. Only a migrated log has `None`.
        #[serde(with = "Field::<3>")]
        kind: Option<MaintenanceKind>,
    },
    /// Grants the permit for a maintenance that was requested.
    GrantMaintenance(MaintenanceGrant),
    /// Reports the state of the work on a server. If the work is over, this returns the server, or
    /// withdraws the request.
    ReportWork {
        node: NodeId,
        /// Maintenance that the report is for. A late report does not affect the next one.
        maintenance: MaintenanceId,
        state: WorkState,
        person: String,
    },
    /// Announces the credential of a key. It replaces an older one of the same key, and so may
    /// revoke it.
    SetCredential {
        /// Credential that the root key has signed.
        credential: SignedCredential,
        person: String,
    },
    /// Announces a join token, so that it can be listed and withdrawn before its first use.
    AnnounceToken {
        /// Grant that the root key has signed.
        grant: SignedGrant,
        person: String,
    },
    /// Withdraws a join token, so that it admits no more servers.
    WithdrawToken {
        token: KeyId,
        person: String,
    },
    /// Lets a server take part in more groups than its join token allows.
    ExtendRights {
        node: NodeId,
        /// Additional rights.
        rights: ServerRights,
        person: String,
    },
    /// Records that a server continues as the only voter. Removes the lost servers, and closes
    /// their permits.
    TakeOver {
        /// Takeover that the root key has signed.
        takeover: SignedTakeover,
        person: String,
    },
    /// Raises the level of the mesh. From then on, older daemons are refused.
    RaiseLevel(#[serde(with = "Variant::<3>")] LevelRaise),
    /// Plans the scheduled jobs of a group, or records a step of one run.
    Job(#[serde(with = "Variant::<4>")] JobCommand),
    /// Removes a group, or records that a server has stopped its service.
    RemoveGroup(#[serde(with = "Variant::<4>")] GroupRemoval),
    /// Records the crashes of a group's service, and which alarms are on.
    RecordHealth(#[serde(with = "Variant::<4>")] HealthRecord),
    /// Sets the limits for the current rollback.
    LimitRollback(#[serde(with = "Variant::<4>")] RollbackLimitsCommand),
    /// Starts a rollout for servers that serve another release than their group.
    CatchUp(#[serde(with = "Variant::<4>")] CatchUp),
    /// Takes an absent server out of the count of a group, or counts it again.
    SetPresence(#[serde(with = "Variant::<4>")] PresenceChange),
    /// Takes a server out of the mesh, and leaves its join token valid.
    Depart(#[serde(with = "Variant::<4>")] Departure),
    /// Defines a group, or changes its settings.
    Settings(#[serde(with = "Variant::<4>")] SettingsCommand),
    /// States that a balancer is off or not needed, or reports on its sites.
    Balancers(#[serde(with = "Variant::<5>")] BalancerCommand),
    /// Lets a group fetch a release ahead of its rollout.
    Prefetch(#[serde(with = "Variant::<7>")] ReleaseCommand),
    /// Deletes a release that is out of service.
    RemoveRelease(#[serde(with = "Variant::<8>")] ReleaseCommand),
}

impl ClusterCommand {
    /// Returns the free-text fields, whose length is limited.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        let (first, second) = match self {
            Self::SetGroupV7(SetGroup { person, .. })
            | Self::Steer { person, .. }
            | Self::Restart { person, .. }
            | Self::LeaveGroup { person, .. }
            | Self::ReportWork { person, .. }
            | Self::SettleTask { person, .. }
            | Self::SetCredential { person, .. }
            | Self::AnnounceToken { person, .. }
            | Self::WithdrawToken { person, .. }
            | Self::ExtendRights { person, .. }
            | Self::TakeOver { person, .. }
            | Self::RemoveGroup(GroupRemoval::Order { person, .. })
            | Self::LimitRollback(RollbackLimitsCommand { person, .. })
            | Self::Prefetch(ReleaseCommand { person, .. })
            | Self::RemoveRelease(ReleaseCommand { person, .. })
            | Self::Remove { person, .. }
            | Self::Balancers(
                BalancerCommand::Off { person, .. } | BalancerCommand::Forget { person, .. },
            )
            | Self::Depart(Departure::Leave { person } | Departure::Dismiss { person, .. })
            | Self::Quarantine { person, .. } => (Some(person), None),
            Self::CreateRollout(new_rollout) => (Some(&new_rollout.person), None),
            Self::Settings(SettingsCommand::DefineV7(request)) => (Some(&request.person), None),
            Self::Settings(SettingsCommand::Change(change)) => (Some(&change.person), None),
            Self::Settings(SettingsCommand::Replace(request)) => (Some(&request.person), None),
            Self::Settings(SettingsCommand::Suspend(request)) => {
                (Some(&request.person), request.reason.as_ref())
            }
            Self::Settings(SettingsCommand::Lines(request)) => (Some(&request.person), None),
            Self::Settings(SettingsCommand::Parity(report)) => (Some(&report.person), None),
            Self::RaiseLevel(level_raise) => (level_raise.person.as_ref(), None),
            Self::Override { reason, person, .. } => (Some(reason), Some(person)),
            Self::RequestMaintenance { work, person, .. } => (Some(work), Some(person)),
            Self::Decide(decision) => {
                (decision.verdict.as_ref().and_then(RolloutVerdict::reason), None)
            }
            _ => (None, None),
        };
        first.into_iter().chain(second).map(String::as_str)
    }
}

/// Node that applies for membership, or founds the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCandidate {
    /// Proof that a token admits the node.
    pub certificate: NodeCertificate,
    /// Requested name.
    pub name: NodeName,
    /// Failure domain of the node.
    pub zone: Option<ZoneName>,
    /// Addresses for other nodes.
    pub addresses: Vec<NodeAddress>,
    pub incarnation: Incarnation,
}

/// Request for a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRollout {
    pub group: GroupName,
    pub release: ReleaseId,
    /// Group generation that the admin saw, for compare-and-set.
    pub expected_generation: Generation,
    /// Condition under which the group takes the release.
    pub direction: RolloutDirection,
    /// Whether the error guard leaves this rollout alone.
    #[serde(with = "Field::<4>")]
    pub skips_error_guard: bool,
    /// Whether this rollout continues without dead servers, and may restart the last server that is
    /// serving.
    #[serde(with = "Field::<6>")]
    pub allow_downtime: bool,
    /// Percentage of the users that the release gets until an admin promotes it, in place of the
    /// group's stages.
    #[serde(with = "Field::<8>")]
    pub canary: Option<u8>,
    pub person: String,
}

/// Judgment of one group by the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// Rollout that was judged.
    pub rollout: RolloutId,
    /// Generation of the group that was judged. If the generation has changed, the whole decision
    /// is refused.
    pub expected_generation: Generation,
    /// Change of the rollout's state, if any.
    pub verdict: Option<RolloutVerdict>,
    /// Last log entry that the coordinator knew. Grants are rejected if a later entry closed a
    /// permit without proof that its holder is serving, because `unavailable` omits the nodes that
    /// held a permit at that time.
    pub judged_at: LogIndex,
    /// Unavailable members of every group in which a server is granted a restart. Holders of a
    /// permit for the same group are omitted, because they count against the cap anyway. In a large
    /// mesh they are nearly all of the unavailable members.
    pub unavailable: BTreeMap<GroupName, BTreeSet<NodeId>>,
    /// Members that already run the rollout's release.
    pub already_updated: BTreeSet<NodeId>,
    /// Members that get a permit.
    pub grants: BTreeMap<NodeId, PermitKind>,
    /// Member that gets the permit for the next task of the rollout.
    pub task_runner: Option<NodeId>,
    /// Observations to store with the rollout.
    #[serde(with = "Field::<4>")]
    pub observations: RolloutObservations,
}

/// Permit for maintenance, as the coordinator has judged it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceGrant {
    /// Server to take out of service.
    pub node: NodeId,
    /// Request that is granted.
    pub maintenance: MaintenanceId,
    /// Last log entry that the coordinator knew, as in a [`Decision`].
    pub judged_at: LogIndex,
    /// Unavailable members of every group that counts the server, as in a [`Decision`].
    pub unavailable: BTreeMap<GroupName, BTreeSet<NodeId>>,
    /// Voters without a recent report, if the server votes.
    pub unreachable_voters: BTreeSet<NodeId>,
}

/// Change of a rollout's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutVerdict {
    /// Starts the next stage.
    Advance,
    /// Completes the rollout. Every member runs the release.
    Done,
    /// Blocks the rollout until a blocker is gone. The rollout then continues by itself.
    Block {
        /// The blocker, and how to remove it.
        reason: String,
        /// Machine-readable form of `reason`.
        #[serde(with = "Field::<6>")]
        hold: Option<HoldReason>,
        /// Commands that `reason` suggests.
        #[serde(with = "Field::<7>")]
        fixes: Vec<Fix>,
    },
    /// Continues a blocked rollout, because the blocker is gone.
    Unblock,
    /// Pauses the rollout until an admin decides.
    Pause {
        /// Reason of the pause, and what to do.
        reason: String,
        /// Machine-readable form of `reason`.
        #[serde(with = "Field::<6>")]
        hold: Option<HoldReason>,
        /// Commands that `reason` suggests.
        #[serde(with = "Field::<7>")]
        fixes: Vec<Fix>,
    },
    /// Turns the rollout back to the previous release.
    Rollback {
        /// Reason of the rollback.
        reason: String,
    },
    /// Completes the rollback. Every member that can go back has gone back.
    RolledBack,
    /// Switches servers to their green instances. Blue still gets traffic, too.
    Switch {
        /// Members whose green instances are proven ready.
        servers: BTreeSet<NodeId>,
    },
    /// Takes the previous instances out of use, once the balancers send traffic to the new ones.
    CompleteSwitch,
    /// Continues after a shared failure, or continues a rollback whose failed server has recovered.
    /// Servers that have failed meanwhile try again.
    Retry(#[serde(with = "Variant::<4>")] ()),
    /// Returns this server to the previous release, so that both releases can be compared. The
    /// decision's grants do that.
    Compare(#[serde(with = "Variant::<6>")] NodeId),
}

impl HoldReason {
    /// Returns the verdict that blocks a rollout for a reason of this kind.
    pub fn block(self, reason: impl Into<Explanation>) -> RolloutVerdict {
        let Explanation { text, fixes } = reason.into();
        RolloutVerdict::Block { reason: text, hold: Some(self), fixes }
    }

    /// Returns the verdict that pauses a rollout for a reason of this kind.
    pub fn pause(self, reason: impl Into<Explanation>) -> RolloutVerdict {
        let Explanation { text, fixes } = reason.into();
        RolloutVerdict::Pause { reason: text, hold: Some(self), fixes }
    }
}

impl fmt::Display for RolloutVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Advance => f.write_str("next stage"),
            Self::Done => f.write_str("done"),
            Self::Block { reason, .. } => write!(f, "blocked: {reason}"),
            Self::Unblock => f.write_str("goes on"),
            Self::Pause { reason, .. } => write!(f, "paused: {reason}"),
            Self::Rollback { reason } => write!(f, "rolls back: {reason}"),
            Self::Retry(()) => f.write_str("goes on after a shared failure"),
            Self::Compare(_) => f.write_str("one server goes back for a comparison"),
            Self::RolledBack => f.write_str("rolled back"),
            Self::Switch { servers } => {
                write!(f, "switch to green on {} of the servers", servers.len())
            }
            Self::CompleteSwitch => f.write_str("take the previous instances out of use"),
        }
    }
}

impl RolloutVerdict {
    pub fn reason(&self) -> Option<&String> {
        match self {
            Self::Block { reason, .. } | Self::Pause { reason, .. } | Self::Rollback { reason } => {
                Some(reason)
            }
            Self::Advance
            | Self::Done
            | Self::Unblock
            | Self::RolledBack
            | Self::Switch { .. }
            | Self::Retry(())
            | Self::Compare(_)
            | Self::CompleteSwitch => None,
        }
    }
}

/// Order of a person about a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Order"))]
pub enum RolloutOperation {
    /// Grants no new permit until the rollout is resumed.
    #[display("pause")]
    Pause,
    /// Continues a paused rollout.
    #[display("resume")]
    Resume,
    /// Goes on with the next stage now, whatever the soak and the gates of this one say.
    #[display("promote")]
    Promote,
    /// Stops the rollout where it is. Open steps are completed, and nothing new starts.
    #[display("abort")]
    Abort,
    /// Turns the rollout back to the previous release.
    #[display("roll back")]
    Rollback,
}

/// Proof that a permit may close.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CloseProof {
    /// The service has been ready on this release for `min_healthy` without a restart, and the
    /// balancer uses it.
    Ready {
        /// Release that runs.
        release: ReleaseId,
        /// Rollout that the proof is for. A later rollout may want the same release again.
        rollout: RolloutId,
        /// Settings that the process runs with. A rollback may need the same release with other
        /// settings.
        #[serde(with = "Field::<4>")]
        settings: RevisionId,
    },
    /// The holder's state on disk shows that it took no disruptive step.
    NeverBegan,
    /// The service is ready as in [`CloseProof::Ready`], on any release. An earlier incarnation of
    /// the holder began the permit, and the current one has changed nothing.
    Serves {
        /// Release that runs.
        release: ReleaseId,
        /// Nonce of the last `Begin` that the holder knows of. The proof is void if it has begun
        /// again since.
        begin_nonce: Nonce,
    },
    /// Maintenance is over, and all services of the holder are ready as in [`CloseProof::Ready`].
    Restored,
    /// Maintenance is over, and the holder has put its services back into use, but some are not
    /// ready. This closes the permit only if an admin has returned the server, or if the server was
    /// unhealthy before the work.
    LeftUnready,
    /// Task has ended.
    TaskEnded(TaskOutcome),
    /// Green instance has been ready on this release for `min_healthy` without a restart. It gets
    /// no traffic yet.
    Prepared {
        release: ReleaseId,
        slot: Slot,
        /// Rollout that the proof is for.
        rollout: RolloutId,
    },
    /// Holder has drained, and leaves the group.
    Left(#[serde(with = "Variant::<6>")] ()),
}

/// Decision of the leader to bring stale servers to the group's release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    pub group: GroupName,
    /// Generation of the group that was judged.
    pub expected_generation: Generation,
    /// Servers that run another release. They are listed because the log cannot know the release of
    /// a server whose disk was restored.
    pub servers: BTreeSet<NodeId>,
}

/// Command that raises the mesh's level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelRaise {
    #[serde(with = "baton_base::codec::mesh_level")]
    pub level: Level,
    /// Admin who submitted the command, or `None` if the leader raises the level by itself.
    pub person: Option<String>,
}
