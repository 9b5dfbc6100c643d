//! Linearizability of the responses to operators, as Herlihy and Wing define it, for a known order
//! of events.
//!
//! Each response must equal the result of applying the operator's own command to the cluster state,
//! at a log entry that was committed between request and response. The checker passes in the log
//! entry by entry, each with its result.

use baton_base::id::{LogIndex, NodeId, NodeName};
use baton_base::level::Level;
use baton_mesh::trust::credential::Signer;
use baton_protocol::node::{Operation, OperationError, OperationResponse};
use baton_rollout::cluster::balancers::BalancerCommand;
use baton_rollout::cluster::command::ClusterCommand;
use baton_rollout::cluster::event::{ClusterEvent, CommandRejection};
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::settings::SettingsCommand;
use baton_rollout::cluster::signed_command::VerifiedCommand;
use baton_rollout::cluster::{AppliedEntry, ClusterState};

#[derive(Debug)]
struct CommittedRequest {
    index: LogIndex,
    by: NodeId,
    command: ClusterCommand,
    expected: Result<OperationResponse, OperationError>,
}

/// Response that has not been matched with a log entry yet.
#[derive(Debug)]
struct UnmatchedResponse {
    by: NodeId,
    operation: Operation,
    response: Result<OperationResponse, OperationError>,
    /// End of the log at the time of the request, and at the time of the response.
    span: (LogIndex, LogIndex),
}

/// Committed requests, and the responses that they must explain.
#[derive(Debug, Default)]
pub(super) struct ResponseLedger {
    requests: Vec<CommittedRequest>,
    responses: Vec<UnmatchedResponse>,
    /// Ranges of the log that the checker has not seen: after the first index, up to the second.
    skipped: Vec<(LogIndex, LogIndex)>,
    /// Number of responses that the log explains. `excused` counts those that fall into a skipped
    /// range.
    pub(super) explained: u64,
    pub(super) excused: u64,
}

impl ResponseLedger {
    pub(super) fn record_commit(&mut self, verified: VerifiedCommand, applied: AppliedEntry) {
        let (VerifiedCommand { by, command, .. }, index) = (verified, applied.index);
        self.requests.push(CommittedRequest {
            index,
            by,
            command,
            expected: expected_response(applied.outcome),
        });
    }

    /// Records that the entries after `after` and up to `until` were not seen.
    pub(super) fn skip(&mut self, after: LogIndex, until: LogIndex) {
        self.skipped.push((after, until));
    }

    /// Records the response of a node to an operator. `replica` is the node's state.
    pub(super) fn record_response(
        &mut self,
        by: NodeId,
        replica: &ClusterState,
        since: LogIndex,
        operation: &Operation,
        response: &Result<OperationResponse, OperationError>,
    ) {
        let open = matches!(
            response,
            Err(OperationError::NoQuorum(_) | OperationError::Busy) | Ok(OperationResponse::CutOff)
        );
        let is_refused_here = is_unknown(replica, operation)
            || removes_voter(replica, operation)
            || needs_level(replica, response);
        if open || (response.is_err() && is_refused_here) {
            return;
        }
        let span = (since, replica.applied());
        let (operation, response) = (operation.clone(), response.clone());
        self.responses.push(UnmatchedResponse { by, operation, response, span });
    }

    /// Checks all recorded responses. `newest` is the most advanced state of any host. It contains
    /// whatever a node knew when it responded, so every response can be checked right away.
    pub(super) fn check(&mut self, newest: &ClusterState) -> Result<(), String> {
        for given in core::mem::take(&mut self.responses) {
            if given.span.1 > newest.applied() {
                return Err(format!("answers: {:?} knows of more than anybody", given.by));
            }
            self.explain(newest, &given)?;
        }
        Ok(())
    }

    fn explain(&mut self, newest: &ClusterState, given: &UnmatchedResponse) -> Result<(), String> {
        let (since, until) = given.span;
        let explains = |asked: &&CommittedRequest| {
            asked.by == given.by
                && since < asked.index
                && asked.index <= until
                && matches_operation(newest, &asked.command, &given.operation)
        };
        let mut theirs = self.requests.iter().filter(explains);
        if theirs.any(|asked| asked.expected == given.response) {
            self.explained += 1;
            return Ok(());
        }
        if self.skipped.iter().any(|(after, to)| *after < until && since < *to) {
            self.excused += 1;
            return Ok(());
        }
        Err(format!(
            "answers: a person who asked {:?} for {:?} is told {:?}, and nothing in the log after \
             entry {since} and up to {until} says so",
            given.by, given.operation, given.response
        ))
    }
}

/// Whether a command was rejected before it reached the log, because the server's key may release
/// nothing or is not an operator's key.
pub(super) fn is_missing_permission(
    key: Option<&Signer>,
    operation: &Operation,
    response: &Result<OperationResponse, OperationError>,
) -> bool {
    let (Some(key), Err(OperationError::Refused(_))) = (key, response) else { return false };
    let rights = &key.credential().rights;
    match operation {
        Operation::ChangeSettings(_) | Operation::SetSnippets(_) => rights.services.is_empty(),
        Operation::Steer { group, .. } => !rights.groups.contains(group),
        _ => false,
    }
}

/// Whether the response correctly says that the command needs a higher level than the node knows
/// the mesh to have.
fn needs_level(
    replica: &ClusterState,
    response: &Result<OperationResponse, OperationError>,
) -> bool {
    let present = replica.level();
    let refusal = |needed| {
        OperationError::Refused(CommandRejection::NeedsLevel { needed, present }.to_string())
    };
    let mut higher = Level::HIGHEST.and_lower().filter(|needed| present < *needed);
    replica.mesh().is_some() && higher.any(|needed| *response == Err(refusal(needed)))
}

fn matches_operation(
    cluster: &ClusterState,
    command: &ClusterCommand,
    operation: &Operation,
) -> bool {
    use {ClusterCommand as C, Operation as O};
    match (command, operation) {
        (_, O::EditGroup(given)) => command == &**given,
        (C::SetGroup { group, change, .. }, O::SetGroup { group: of, change: to, .. }) => {
            group == of && change == to
        }
        (C::Register { header }, O::Register { header: of }) => header == of,
        (C::CreateRollout(new), O::Deploy { group, release, direction, .. }) => {
            new.group == *group && new.release == *release && new.direction == *direction
        }
        (C::Restart { group, .. }, O::Restart { group: of, .. }) => group == of,
        (C::Steer { group, order, .. }, O::Steer { group: of, order: to, .. }) => {
            group == of && order == to
        }
        (C::Override { permit, fenced, .. }, O::Override { permit: of, fenced: is, .. }) => {
            permit == of && fenced == is
        }
        (C::Remove { node, .. }, O::Remove { node: name, .. }) => has_name(cluster, node, name),
        (C::Quarantine { node, on, .. }, O::Quarantine { node: name, on: to, .. }) => {
            has_name(cluster, node, name) && on == to
        }
        (
            C::SettleTask { group, task, is_done, .. },
            O::SettleTask { group: of, task: name, is_done: is, .. },
        ) => group == of && task == name && is_done == is,
        (C::RequestMaintenance { node, work, .. }, O::Maintain { node: name, work: of, .. }) => {
            work.ends_with(of.as_str())
                && name.as_ref().is_none_or(|name| has_name(cluster, node, name))
        }
        (C::ReportWork { node, state, .. }, O::ReportWork { node: name, state: to, .. }) => {
            state == to && name.as_ref().is_none_or(|name| has_name(cluster, node, name))
        }
        (C::Balancers(BalancerCommand::Off { node, .. }), O::BalancerOff { node: name, .. }) => {
            has_name(cluster, node, name)
        }
        (C::LimitRollback(order), O::LimitRollback { group, limits, .. }) => {
            order.group == *group && order.limits == *limits
        }
        (C::Settings(SettingsCommand::Change(change)), O::ChangeSettings(of)) => change == of,
        (C::Settings(SettingsCommand::Lines(order)), O::SetSnippets(of)) => order == of,
        (C::Settings(SettingsCommand::Parity(report)), O::ReportConsistency(of)) => report == of,
        (C::ExtendRights { node, .. }, O::ExtendRights { node: name, .. }) => {
            has_name(cluster, node, name)
        }
        (C::RaiseLevel(_), O::RaiseLevel { .. }) | (C::Depart(_), O::Leave { .. }) => true,
        _ => false,
    }
}

/// Returns whether an operation removes a voter. A node refuses that by itself if the mesh would
/// lose its majority.
fn removes_voter(cluster: &ClusterState, operation: &Operation) -> bool {
    let Operation::Remove { node: name, .. } = operation else { return false };
    cluster.voters().all().any(|(_, node)| has_name(cluster, &node, name))
}

fn has_name(cluster: &ClusterState, node: &NodeId, name: &NodeName) -> bool {
    let known = cluster.members().get(node).or_else(|| cluster.removed().get(node));
    known.is_some_and(|member| member.name == *name)
}

/// Returns whether `operation` names something that the receiving node does not know. The node then
/// rejects it without a log entry.
fn is_unknown(replica: &ClusterState, operation: &Operation) -> bool {
    match operation {
        Operation::Remove { node, .. }
        | Operation::Quarantine { node, .. }
        | Operation::ExtendRights { node, .. } => {
            !replica.members().values().any(|member| member.name == *node)
        }
        Operation::Deploy { group, after: Some(after), .. } => replica
            .groups()
            .get(group)
            .is_none_or(|state| state.last_rollout().unwrap_or_default() != *after),
        Operation::Deploy { group, .. } | Operation::Restart { group, .. } => {
            !replica.groups().contains_key(group)
        }
        Operation::Steer { group, .. }
        | Operation::SettleTask { group, .. }
        | Operation::LimitRollback { group, .. } => {
            replica.groups().get(group).and_then(Group::active).is_none()
        }
        Operation::Maintain { node: Some(node), .. } => {
            !replica.members().values().any(|member| member.name == *node)
        }
        Operation::ReportWork { node: Some(node), .. } => {
            let member = replica.members().iter().find(|(_, member)| member.name == *node);
            member.is_none_or(|(node, _)| replica.maintenance_of(*node).is_none())
        }
        Operation::Override { permit, .. } => !replica.permits().contains_key(permit),
        _ => false,
    }
}

/// Returns the response that an operator must get for the result of an entry.
fn expected_response(
    outcome: Result<Vec<ClusterEvent>, CommandRejection>,
) -> Result<OperationResponse, OperationError> {
    match outcome {
        Ok(events) => {
            let mut about = events.into_iter().filter_map(|event| match event {
                ClusterEvent::RolloutChanged(rollout) => Some(OperationResponse::Rollout(rollout)),
                ClusterEvent::MaintenanceChanged(maintenance, _) => {
                    Some(OperationResponse::Maintenance(maintenance))
                }
                _ => None,
            });
            Ok(about.next().unwrap_or(OperationResponse::Done))
        }
        Err(
            refusal @ (CommandRejection::Conflict { .. }
            | CommandRejection::Stale(_)
            | CommandRejection::AlreadyDeployed(_)
            | CommandRejection::InMaintenance { .. }
            | CommandRejection::Repeated),
        ) => Err(OperationError::Conflict(refusal.to_string())),
        Err(refusal @ CommandRejection::Frozen { .. }) => {
            Err(OperationError::Frozen(refusal.to_string()))
        }
        Err(refusal) => Err(OperationError::Refused(refusal.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use baton_mesh::consensus::CommittedEntry;
    use baton_rollout::cluster::command::RolloutOperation;

    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    fn pause() -> Operation {
        let (group, person) = (crate::run::mesh::group(), "ann".to_owned());
        Operation::Steer { group, order: RolloutOperation::Pause, person }
    }

    fn one_entry() -> ClusterState {
        let mut replica = ClusterState::default();
        replica.apply(LogIndex(1), &CommittedEntry::Nothing);
        replica
    }

    #[test]
    fn response_without_a_matching_log_entry_is_a_violation() {
        let (mut ledger, replica) = (ResponseLedger::default(), one_entry());
        ledger.record_response(NODE, &replica, LogIndex(0), &pause(), &Ok(OperationResponse::Done));
        assert!(ledger.check(&replica).is_err());
    }

    #[test]
    fn skipped_log_range_excuses_only_responses_that_overlap_it() {
        let (mut ledger, replica) = (ResponseLedger::default(), one_entry());
        ledger.skip(LogIndex(0), LogIndex(1));
        ledger.record_response(NODE, &replica, LogIndex(0), &pause(), &Ok(OperationResponse::Done));
        assert_eq!(ledger.check(&replica), Ok(()));
        assert_eq!((ledger.explained, ledger.excused), (0, 1));
        ledger.record_response(NODE, &replica, LogIndex(1), &pause(), &Ok(OperationResponse::Done));
        assert!(ledger.check(&replica).is_err());
    }
}
