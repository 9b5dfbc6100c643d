//! The results of applying a log entry: the events that describe what changed, or a rejection.
//!
//! A permit allows one server, its holder, to go out of service, and the cap limits how many may be
//! out at once. An incarnation numbers the starts of a daemon. The level is the version of the
//! mesh's formats and rules.

use baton_base::id::{
    Generation, GroupName, KeyName, LogIndex, MaintenanceId, NodeId, NodeName, PermitId, RolloutId,
    Version, VoterId,
};
use baton_base::level::Level;
use baton_document::policy::cap::CapError;
use baton_mesh::trust::credential::CREDENTIALS_MAX;
use baton_problem::fix::{Explanation, Fix};

/// Change that an entry made to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// Members joined, left, changed their addresses or restarted, or need a higher level.
    RosterChanged,
    /// Member that is to become a voter with this id.
    VoterAllotted(VoterId, NodeId),
    /// Policy or members of a group changed.
    GroupChanged(GroupName),
    ReleaseRegistered,
    /// Rollout was created or changed.
    RolloutChanged(RolloutId),
    /// Permit was granted, begun, retargeted or closed.
    PermitChanged(PermitId, NodeId),
    /// Maintenance of a server was requested, or the state of its work has changed.
    MaintenanceChanged(MaintenanceId, NodeId),
    /// Run of a job on this server was assigned, begun, moved or ended.
    RunChanged(NodeId),
}

/// Why a command is rejected. A rejected command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandRejection {
    /// Bytes in the log that are no command of this version.
    #[error("malformed entry: {0}")]
    Malformed(String),
    /// Command or release that not every member may be able to read.
    #[error(
        "this needs level {needed}, and the mesh is at level {current}, at which its servers may \
         run an older baton. For the servers that need the upgrade, and for the order that raises \
         the level: baton level"
    )]
    NeedsLevel {
        /// Lowest level that can read it.
        needed: Level,
        current: Level,
    },
    #[error("the mesh is founded already")]
    AlreadyFounded,
    /// Certificate or signature that is not valid.
    #[error("{0}")]
    Untrusted(String),
    /// The credential is older than the known one for the same key, or the mesh has too many keys.
    #[error(
        "the key was not added or changed: the mesh knows a newer state of it, or has its \
         maximum of {CREDENTIALS_MAX} keys; see baton credential list"
    )]
    Credential,
    #[error("the join token has expired; issue a new one with `baton token`")]
    TokenExpired,
    #[error("the join token was withdrawn; make a new one with `baton token`")]
    TokenWithdrawn,
    #[error(
        "the join token has been used {0} times, which is all that it allows; issue a new one \
         with `baton token`"
    )]
    TokenUsedUp(u32),
    #[error(
        "another node is called {0}: choose another `name` for this one; if that node is dead \
         and this one takes its place, say so on a server of the mesh: baton nodes replace {0}"
    )]
    NameTaken(String),
    /// Value over its limit.
    #[error("{0}")]
    Limit(String),
    #[error("not a member of this mesh")]
    NotMember,
    /// A node that is not a voter submitted a decision.
    #[error("this command is reserved for voters")]
    NotVoter,
    /// An operator command came from a server without an operator key. The text is the CLI option
    /// that gives a key the missing right.
    #[error(
        "this server has no key that may give this order; give the order on a server that has \
         one, or make a key where the mesh was founded (baton credential new NAME {0}) and store \
         it here (baton credential use). If that server is lost: baton recover"
    )]
    NoOperator(String),
    /// The release may be deployed only once, and has already had a rollout.
    #[error("{0} was deployed before, and is not deployed again by itself")]
    AlreadyDeployed(Version),
    /// Group in which a server may not take part.
    #[error(
        "the join token of {server} does not allow that; to allow it, on a server that may give \
         orders: baton nodes allow {server} {option}"
    )]
    GroupNotAllowed {
        server: NodeName,
        /// Option that gives the missing right.
        option: String,
    },
    /// The group was removed, but a server's configuration still names it.
    #[error(
        "the group {0} was removed: delete [groups.{0}] from this server's node.toml, and run: \
         baton config reload. To create the group anew: baton group set {0}"
    )]
    GroupRemoved(GroupName),
    /// The key that signed the command lacks the required right.
    #[error(
        "the key {key} of this server may sign {rights}, and not this order; where the mesh was \
         founded, make a key with the old rights and the new one (baton credential new NAME \
         {option} ...), and store it here in place of {key}: baton credential use. If the \
         founding server is lost: baton recover"
    )]
    MissingRight {
        key: KeyName,
        rights: String,
        /// Option that gives a key the missing right.
        option: String,
    },
    #[error(
        "the key {0}, which signed the order, was revoked; give the order on another server, or \
         store a new key here: baton credential use"
    )]
    RevokedOperator(KeyName),
    #[error(
        "the key {0}, which signed the order, has expired; make a new one where the mesh was \
         founded (baton credential new NAME), and store it here: baton credential use"
    )]
    ExpiredOperator(KeyName),
    /// The operator command is a duplicate of a rejected one, or so old that it may be a replay.
    #[error(
        "the order is a copy, or was given too long ago; see baton status, and give it again if \
         it was not carried out"
    )]
    PossibleReplay,
    /// Name or id of something that does not exist.
    #[error("there is no {0}")]
    Unknown(String),
    /// Incarnation that is not newer than the last one, or not the current one.
    #[error("the mesh knows another incarnation of this node; was its disk cloned or restored?")]
    Incarnation,
    /// Change that would make the policy invalid.
    #[error("{0}")]
    Policy(String),
    /// The cap lets no member go out of service.
    #[error(transparent)]
    Cap(#[from] CapError),
    /// A watcher may not enter maintenance while another watcher of the same group is in
    /// maintenance.
    #[error("{0} is in maintenance, and both servers read the balancers of a group")]
    WatcherInMaintenance(String),
    /// Permit that would exceed the cap.
    #[error("the cap of {group} is used up: {limit} may be out of service")]
    CapUsedUp {
        group: GroupName,
        /// Number of members that may be out of service at once (k).
        limit: u32,
    },
    /// No second permit is granted until the first server of a rollout has proved ready.
    #[error("the first server of {0} goes alone: no other one has proved ready on this release")]
    FirstGoesAlone(GroupName),
    /// A restart was granted without health reports about the other members.
    #[error("no evidence of who is available")]
    NoHealthReports,
    /// Rollout that conflicts with another one under way.
    #[error(
        "rollout {rollout} of {group} is under way: wait for it (baton rollout status -g {group} \
         --wait), or stop it (baton rollout abort -g {group})"
    )]
    Conflict { rollout: RolloutId, group: GroupName },
    /// New release in a freeze window.
    #[error(
        "{group} takes no new release in its freeze window {window}. Wait for its end, or on a \
         server: baton deploy --ignore-freeze"
    )]
    Frozen {
        group: GroupName,
        /// Window and its time zone.
        window: String,
    },
    /// Request for a server that is in maintenance already, or waits for it.
    #[error("the server is in maintenance already, for {person}: {work}")]
    InMaintenance {
        /// Description of the current work.
        work: String,
        /// Admin who requested it.
        person: String,
    },
    /// Copy of an earlier request for maintenance, or one that a later request has overtaken.
    #[error("another request for maintenance came first; repeat the command")]
    Repeated,
    /// Grant or report for maintenance that is over.
    #[error("this maintenance is over already; see baton status")]
    NoMaintenance(MaintenanceId),
    /// Maintenance of a voter while too many others are away.
    #[error("{0} of the voters may be away at once, and so many are")]
    VotersAway(u32),
    /// The group has changed since the decision or command was made.
    #[error(
        "somebody changed the group at the same time (generation {0}); check baton status and \
         repeat"
    )]
    Stale(Generation),
    /// The grant was decided before a permit closed without proof. The former holder may be
    /// unhealthy.
    #[error("a permit was closed at {0} without a proof, and it was judged before; look again")]
    JudgedTooEarly(LogIndex),
    /// Version that another release of the service has already.
    #[error(
        "{0} is released already, with other content; a version never changes: choose a new one"
    )]
    VersionTaken(String),
    /// Release that is not newer than the last one, or belongs to another service.
    #[error("{0}")]
    NotForward(String),
    /// Release that no member has.
    #[error("{0}")]
    NotHeld(String),
    #[error("the release has expired; seed it again")]
    ReleaseExpired,
    /// The command is not possible in the current state.
    #[error("{0}")]
    InvalidState(String),
    /// Permit that the sender does not hold, or that is in another phase.
    #[error("permit {0} is not open for this")]
    Permit(PermitId),
    /// Override without the statement that the node is fenced. The statement is required once the
    /// permit has begun.
    #[error("permit {0} has begun: say --fenced if the node is powered off or out of the balancer")]
    NotFenced(PermitId),
    /// The holder has begun the permit, or begun it again, since the admin submitted the override.
    #[error("permit {0} has moved on meanwhile; look again: `baton permits`")]
    PermitPhaseChanged(PermitId),
}

impl CommandRejection {
    /// Returns the text with its typed fixes. The audit log stores that text, so all versions must
    /// agree on it, and it keeps the names that the commands had when it was released.
    pub fn explain(&self) -> Explanation {
        let new_key = || Fix::new_key("NAME");
        let new_key_with =
            |options: &str| new_key().with_options(options.split(' ').map(str::to_owned));
        let fixes = match self {
            Self::NeedsLevel { .. } => vec![Fix::level()],
            Self::Credential => vec![Fix::list_keys()],
            Self::TokenExpired | Self::TokenWithdrawn | Self::TokenUsedUp(_) => {
                vec![Fix::new_token()]
            }
            Self::NameTaken(name) => vec![Fix::replace_host(name)],
            Self::NoOperator(option) | Self::MissingRight { option, .. } => {
                vec![new_key_with(option), Fix::use_key()]
            }
            Self::RevokedOperator(_) | Self::ExpiredOperator(_) => vec![new_key(), Fix::use_key()],
            Self::GroupNotAllowed { server, option } => {
                vec![Fix::allow(server, option.replacen(' ', "=", 1))]
            }
            Self::GroupRemoved(group) => vec![Fix::reload_config(), Fix::create_group(group)],
            Self::Conflict { group, .. } => vec![Fix::wait_for_rollout(group), Fix::abort(group)],
            Self::PossibleReplay | Self::NoMaintenance(_) | Self::Stale(_) => vec![Fix::status()],
            Self::PermitPhaseChanged(_) => vec![Fix::list_permits()],
            _ => Vec::new(),
        };
        Explanation { text: self.to_string(), fixes }
    }
}
