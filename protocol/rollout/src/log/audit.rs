//! The audit log: descriptions of the most recent commands, linked by a hash chain.

use std::sync::Arc;

use super::command::{CloseProof, ClusterCommand, RolloutVerdict};
use super::event::{ClusterEvent, CommandRejection};
use super::signed_command::VerifiedCommand;
use super::state::{AuditEntry, AuditLog};
use crate::group::absence::PresenceChange;
use crate::group::removal::GroupRemoval;
use crate::maintenance::state::WorkState;
use crate::member::departure::Departure;
use crate::release::prefetch::ReleaseCommand;
use crate::rollout::state::RolloutDirection;
use crate::settings::command::SettingsCommand;
use crate::settings::state::Consistency;
use crate::state::ClusterState;
use baton_base::id::{LogIndex, NodeId, ReleaseId};
use baton_base::limits::{AUDIT_ENTRIES, REASON_BYTES_MAX};
use baton_base::text;
use baton_traffic::balancer::state::BalancerCommand;

/// If there are more minor entries than this, the oldest minor entry is evicted first. Every entry
/// is minor except an accepted operator command.
const MINOR_ENTRIES_MAX: usize = AUDIT_ENTRIES / 2;

impl AuditLog {
    /// Creates an audit log that continues the hash chain of these entries.
    pub(crate) fn from_entries(head: [u8; 32], tail: impl Iterator<Item = AuditEntry>) -> Self {
        Self { head_hash: head, tail: tail.map(Arc::new).collect() }
    }

    /// Returns the last entries, oldest first; at most [`AUDIT_ENTRIES`].
    pub fn tail(&self) -> impl Iterator<Item = &AuditEntry> {
        self.tail.iter().map(Arc::as_ref)
    }

    pub(crate) fn record(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        (person, what): (Option<String>, String),
        outcome: &Result<Vec<ClusterEvent>, CommandRejection>,
    ) {
        // Peers control some of these texts, and every server stores each entry, so their length is
        // limited.
        let shorten = |text: &str| text::shorten(text, REASON_BYTES_MAX);
        // The rights of a key are checked only for operator commands, so no key is recorded for
        // other commands.
        let is_operator_command = verified.command.needs_operator(verified.by);
        let operator = verified.operator.as_ref().filter(|_| is_operator_command);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.head_hash).update(&verified.hash);
        self.head_hash = *hasher.finalize().as_bytes();
        self.tail.push_back(Arc::new(AuditEntry {
            index,
            at: verified.at,
            by: verified.by,
            person: person.as_deref().map(shorten),
            key: operator.map(|operator| operator.name.clone()),
            description: shorten(&what),
            rejection: outcome.as_ref().err().map(|rejection| shorten(&rejection.to_string())),
            hash: self.head_hash,
        }));
        self.evict_if_full();
    }

    /// Evicts one entry if the log is too long. Rejected commands and those without an operator
    /// evict each other, so they cannot push out accepted operator commands.
    fn evict_if_full(&mut self) {
        if self.tail.len() <= AUDIT_ENTRIES {
            return;
        }
        let is_minor = |entry: &AuditEntry| entry.key.is_none() || entry.rejection.is_some();
        let minor_entries = || self.tail.iter().enumerate().filter(|(_, entry)| is_minor(entry));
        let oldest_minor_entry =
            minor_entries().next().filter(|_| minor_entries().count() > MINOR_ENTRIES_MAX);
        self.tail.remove(oldest_minor_entry.map_or(0, |(at, _)| at));
    }
}

/// Like [`describe`], for a command whose description needs the state from before it is applied.
pub(crate) fn describe_before(
    cluster: &ClusterState,
    command: &ClusterCommand,
) -> Option<(Option<String>, String)> {
    let ClusterCommand::Settings(SettingsCommand::Replace(request)) = command else { return None };
    Some((Some(request.person.clone()), cluster.describe_replacement(request)))
}

/// Returns the admin's name and a description of the command. Returns `None` for routine commands,
/// such as those about permits, which each node's own log shows. Call this after `cluster` has
/// applied or rejected the command.
pub(crate) fn describe(
    cluster: &ClusterState,
    command: &ClusterCommand,
    is_applied: bool,
) -> Option<(Option<String>, String)> {
    let node_name = |node: &NodeId| cluster.node_name(*node);
    let release_name = |id: &ReleaseId| match cluster.releases.get(id) {
        Some(registered) => format!("{} {}", registered.header.service, registered.header.version),
        None => format!("release {}", id.short()),
    };
    let (person, description) = match command {
        ClusterCommand::Found { name, .. } if is_applied && !cluster.audit.tail.is_empty() => {
            (None, format!("found mesh {name} anew, with the state of the entries before"))
        }
        ClusterCommand::Found { name, .. } => (None, format!("found mesh {name}")),
        ClusterCommand::RaiseLevel(rise) => {
            (rise.person.as_ref(), format!("raise the level of the mesh to {}", rise.level))
        }
        ClusterCommand::Admit(candidate) => (None, format!("let {} into the mesh", candidate.name)),
        ClusterCommand::AllotVoter { node: voter } => {
            (None, format!("make {} a voter", node_name(voter)))
        }
        ClusterCommand::SetGroupV7(command) => {
            (Some(&command.person), format!("change the policy of group {}", command.group))
        }
        ClusterCommand::RemoveGroup(GroupRemoval::Order { group, person }) => {
            (Some(person), format!("remove group {group}"))
        }
        ClusterCommand::Settings(SettingsCommand::DefineV7(request)) => {
            (Some(&request.person), request.describe(cluster))
        }
        ClusterCommand::Settings(SettingsCommand::Replace(_) | SettingsCommand::Seat(_)) => {
            return None;
        }
        ClusterCommand::Settings(SettingsCommand::Suspend(request)) => {
            (Some(&request.person), request.describe())
        }
        ClusterCommand::Settings(SettingsCommand::Change(change)) => {
            (Some(&change.person), change.describe())
        }
        ClusterCommand::Settings(SettingsCommand::Lines(request)) => {
            (Some(&request.person), format!("replace the own lines of group {}", request.group))
        }
        ClusterCommand::Settings(SettingsCommand::Parity(report))
            if report.consistency == Consistency::Waived =>
        {
            (
                Some(&report.person),
                format!("let {} serve {} as it is", node_name(&report.node), report.group),
            )
        }
        ClusterCommand::Prefetch(request) => {
            (Some(&request.person), format!("seed a release for group {}", request.group))
        }
        ClusterCommand::RemoveRelease(ReleaseCommand { group, release, person }) => {
            (Some(person), format!("remove release {} of group {group}", release.short()))
        }
        ClusterCommand::CatchUp(catch_up) => {
            let servers = Vec::from_iter(catch_up.servers.iter().map(node_name)).join(", ");
            (None, format!("bring {servers} to the release of {}", catch_up.group))
        }
        ClusterCommand::SetPresence(PresenceChange { group, node: server, is_absent }) => {
            let verb = if *is_absent { "is absent from" } else { "is back in" };
            (None, format!("{} {verb} {group}", node_name(server)))
        }
        ClusterCommand::Depart(Departure::Leave { person }) => {
            (Some(person), "leave the mesh".to_owned())
        }
        ClusterCommand::Depart(Departure::Dismiss { node: removed_node, person }) => (
            Some(person),
            format!("remove {} from the mesh, and keep its token", node_name(removed_node)),
        ),
        ClusterCommand::Balancers(BalancerCommand::Off { node: balancer_node, person }) => (
            Some(person),
            format!("state that the balancer on {} is off", node_name(balancer_node)),
        ),
        ClusterCommand::Balancers(BalancerCommand::Forget { group, person }) => {
            (Some(person), format!("let {group} do without its lost balancers"))
        }
        ClusterCommand::LimitRollback(request) => {
            let count = request
                .limits
                .max_unavailable
                .map(|it| format!(", {it} at once"))
                .unwrap_or_default();
            let downtime =
                if request.limits.allow_downtime { ", also the last serving one" } else { "" };
            (
                Some(&request.person),
                format!("let the servers of {} go back{count}{downtime}", request.group),
            )
        }
        ClusterCommand::JoinGroup { group, .. } => (None, format!("join group {group}")),
        ClusterCommand::Register { header } => {
            (None, format!("publish {}", release_name(&header.id())))
        }
        ClusterCommand::CreateRollout(new_rollout) => {
            let verb = match new_rollout.direction {
                RolloutDirection::Forward | RolloutDirection::Once => "roll out",
                RolloutDirection::Back => "go back to",
                RolloutDirection::Urgent => "ignore freeze windows, and roll out",
            };
            let guard =
                if new_rollout.skips_error_guard { ", without the error guard" } else { "" };
            let downtime =
                if new_rollout.allow_downtime { ", with downtime if necessary" } else { "" };
            let canary =
                new_rollout.canary.map(|share| format!(", first to {share} % of the users"));
            let canary = canary.unwrap_or_default();
            (
                Some(&new_rollout.person),
                format!(
                    "{verb} {} on {}{canary}{guard}{downtime}",
                    release_name(&new_rollout.release),
                    new_rollout.group
                ),
            )
        }
        ClusterCommand::Decide(decision) => {
            let verdict = decision.verdict.as_ref()?;
            let rollouts = cluster.groups.values().flat_map(|group| &group.rollouts);
            let rollout = rollouts.into_iter().find(|rollout| rollout.id == decision.rollout)?;
            let (release_text, group) = (release_name(&rollout.release), &rollout.group);
            let is_frozen = is_applied
                && matches!(verdict, RolloutVerdict::Advance | RolloutVerdict::Switch { .. })
                && !rollout.may_start();
            let verdict = if is_frozen {
                "paused by a freeze window".to_owned()
            } else {
                verdict.to_string()
            };
            (None, format!("rollout of {release_text} on {group}: {verdict}"))
        }
        ClusterCommand::Restart { group, person, only_node: None, .. } => {
            (Some(person), format!("restart {group}"))
        }
        ClusterCommand::Restart { group, person, only_node: Some(only_node), .. } => {
            (Some(person), format!("restart {group} on {}", node_name(only_node)))
        }
        ClusterCommand::LeaveGroup { group, person, .. } => {
            (Some(person), format!("leave group {group}"))
        }
        ClusterCommand::Steer { group, operation: order, person, .. } => {
            (Some(person), format!("{order} the rollout on {group}"))
        }
        ClusterCommand::Override { permit, fenced, reason, person, .. } => {
            let fenced = if *fenced { ", stating that its node is fenced" } else { "" };
            (Some(person), format!("close permit {permit} by hand{fenced}: {reason}"))
        }
        ClusterCommand::Remove { node: removed_node, person } => {
            (Some(person), format!("remove {} from the mesh", node_name(removed_node)))
        }
        ClusterCommand::Quarantine { group, node: server, on, person } => {
            let verb = if *on { "quarantine" } else { "end the quarantine of" };
            (Some(person), format!("{verb} {} in {group}", node_name(server)))
        }
        ClusterCommand::SettleTask { group, task, is_done, person, .. } => {
            let what = if *is_done { "is done" } else { "runs again" };
            (Some(person), format!("the task {task} of {group} {what}"))
        }
        // A holder repeats its proof until it sees that the permit is closed.
        ClusterCommand::Close { permit, proof: CloseProof::TaskEnded(_), .. } if is_applied => {
            let rollouts = cluster.groups.values().flat_map(|group| &group.rollouts);
            let mut tasks = rollouts
                .flat_map(|rollout| rollout.tasks.iter().map(|task| (&rollout.group, task)));
            let (group, task) = tasks.find(|(_, task)| task.permit == Some(*permit))?;
            let outcome = task.outcome.as_ref()?;
            (None, format!("task {} of {group}: {outcome}", task.summary.name))
        }
        ClusterCommand::SetCredential { credential, person } => {
            let (mesh, _) = cluster.mesh()?;
            let credential = credential.verify(mesh).ok()?;
            let (key, rights) = (&credential.name, &credential.rights);
            let what = match credential.is_revoked() {
                true => format!("revoke the key {key}"),
                false => format!("let the key {key} sign {rights}"),
            };
            (Some(person), what)
        }
        ClusterCommand::AnnounceToken { grant, person } => {
            let (mesh, _) = cluster.mesh()?;
            let grant = grant.verify(mesh).ok()?;
            (Some(person), format!("make join token {} for {}", grant.token.short(), grant.rights))
        }
        ClusterCommand::WithdrawToken { token, person } => {
            (Some(person), format!("withdraw join token {}", token.short()))
        }
        ClusterCommand::ExtendRights { node: server, rights, person } => {
            (Some(person), format!("let {} also take part in {rights}", node_name(server)))
        }
        ClusterCommand::TakeOver { takeover, person } => {
            let (mesh, _) = cluster.mesh()?;
            let takeover = takeover.verify(mesh).ok()?;
            let lost: Vec<_> = takeover.lost_servers.iter().map(node_name).collect();
            let what = format!(
                "{} goes on as the only voter, without {}",
                node_name(&takeover.voter),
                lost.join(", ")
            );
            (Some(person), what)
        }
        ClusterCommand::RequestMaintenance { node: server, work, person, .. } => {
            (Some(person), format!("maintain {}: {work}", node_name(server)))
        }
        ClusterCommand::ReportWork { node: server, state, person, .. } => {
            let what = match state {
                WorkState::Open => return None,
                WorkState::Failed { reason } => format!("maintenance failed: {reason}"),
                WorkState::Succeeded => "maintenance succeeded".to_owned(),
                WorkState::Returned => "return the server".to_owned(),
            };
            (Some(person), format!("{}: {what}", node_name(server)))
        }
        ClusterCommand::WatchBalancer { group, on, .. } => {
            let verb = if *on { "watch" } else { "stop watching" };
            (None, format!("{verb} the balancer of {group}"))
        }
        ClusterCommand::Describe { .. }
        | ClusterCommand::Balancers(BalancerCommand::Certificates(..))
        | ClusterCommand::Live { .. }
        | ClusterCommand::Begin { .. }
        | ClusterCommand::Close { .. }
        | ClusterCommand::Fail { .. }
        | ClusterCommand::Outdated { .. }
        | ClusterCommand::Enroll { .. }
        | ClusterCommand::Depart(Departure::Complete(_))
        | ClusterCommand::RemoveGroup(GroupRemoval::Cleared(_))
        | ClusterCommand::Job(_)
        | ClusterCommand::Settings(SettingsCommand::Share(..) | SettingsCommand::Parity(_))
        | ClusterCommand::RecordHealth(_)
        | ClusterCommand::GrantMaintenance(_) => return None,
    };
    Some((person.cloned(), description))
}
