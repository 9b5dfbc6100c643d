//! Invariant: the responses to operators are linearizable (as Herlihy and Wing define it, for a
//! known order of events).
//!
//! Each response must equal the result of applying the operator's own command to the cluster state,
//! at a log entry that was committed between request and response. The checker passes in the log
//! entry by entry, each with its result.

use baton_base::id::{LogIndex, NodeId, NodeName};
use baton_base::level::Level;
use baton_mesh::trust::credential::Signer;
use baton_protocol::node::{Operation, OperationError, OperationResponse};
use baton_rollout::group::state::Group;
use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::command::{ClusterCommand, RolloutOperation};
use baton_rollout::log::event::{ClusterEvent, CommandRejection};
use baton_rollout::log::signed_command::VerifiedCommand;
use baton_rollout::settings::command::SettingsCommand;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::state::BalancerCommand;

#[derive(Debug)]
struct CommittedRequest {
    index: LogIndex,
    node: NodeId,
    command: ClusterCommand,
    expected_response: Result<OperationResponse, OperationError>,
}

/// Response that has not been matched with a log entry yet.
#[derive(Debug)]
struct UnmatchedResponse {
    node: NodeId,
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
    skipped_ranges: Vec<(LogIndex, LogIndex)>,
    /// Number of responses that the log explains. `excused_count` counts those that fall into a
    /// skipped range.
    pub(super) explained_count: u64,
    pub(super) excused_count: u64,
}

impl ResponseLedger {
    pub(super) fn record_commit(&mut self, verified: VerifiedCommand, applied: AppliedEntry) {
        let (VerifiedCommand { by, command, .. }, index) = (verified, applied.index);
        self.requests.push(CommittedRequest {
            index,
            node: by,
            command,
            expected_response: expected_response(applied.outcome),
        });
    }

    /// Records that the entries after `after` and up to `until` were not seen.
    pub(super) fn skip(&mut self, after: LogIndex, until: LogIndex) {
        self.skipped_ranges.push((after, until));
    }

    /// Records the response of a node to an operator. `replica` is the node's state.
    pub(super) fn record_response(
        &mut self,
        node: NodeId,
        replica: &ClusterState,
        since: LogIndex,
        operation: &Operation,
        response: &Result<OperationResponse, OperationError>,
    ) {
        let is_outcome_unknown = matches!(
            response,
            Err(OperationError::NoQuorum(_) | OperationError::Busy) | Ok(OperationResponse::CutOff)
        );
        let is_rejected_locally = is_unknown(replica, operation)
            || removes_voter(replica, operation)
            || returns_to_broken_release(replica, operation)
            || needs_level(replica, response);
        if is_outcome_unknown || (response.is_err() && is_rejected_locally) {
            return;
        }
        let span = (since, replica.applied());
        let (operation, response) = (operation.clone(), response.clone());
        self.responses.push(UnmatchedResponse { node, operation, response, span });
    }

    /// Checks all recorded responses. `newest_state` is the most advanced state of any host. It
    /// contains whatever a node knew when it responded, so every response can be checked right
    /// away.
    pub(super) fn check(&mut self, newest_state: &ClusterState) -> Result<(), String> {
        for unmatched in core::mem::take(&mut self.responses) {
            if unmatched.span.1 > newest_state.applied() {
                return Err(format!("answers: {:?} knows of more than anybody", unmatched.node));
            }
            self.match_with_log(newest_state, &unmatched)?;
        }
        Ok(())
    }

    fn match_with_log(
        &mut self,
        newest_state: &ClusterState,
        unmatched: &UnmatchedResponse,
    ) -> Result<(), String> {
        let (since, until) = unmatched.span;
        let explains = |request: &&CommittedRequest| {
            request.node == unmatched.node
                && since < request.index
                && request.index <= until
                && matches_operation(newest_state, &request.command, &unmatched.operation)
        };
        let mut matching_requests = self.requests.iter().filter(explains);
        if matching_requests.any(|request| request.expected_response == unmatched.response) {
            self.explained_count += 1;
            return Ok(());
        }
        if self.skipped_ranges.iter().any(|(after, to)| *after < until && since < *to) {
            self.excused_count += 1;
            return Ok(());
        }
        Err(format!(
            "answers: a person who asked {:?} for {:?} is told {:?}, and nothing in the log after \
             entry {since} and up to {until} says so",
            unmatched.node, unmatched.operation, unmatched.response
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
    let current_level = replica.level();
    let rejection = |needed| {
        OperationError::Refused(
            CommandRejection::NeedsLevel { needed, current: current_level }.explain(),
        )
    };
    let mut higher_levels = Level::HIGHEST.and_lower().filter(|needed| current_level < *needed);
    replica.mesh().is_some() && higher_levels.any(|needed| *response == Err(rejection(needed)))
}

fn matches_operation(
    cluster: &ClusterState,
    command: &ClusterCommand,
    operation: &Operation,
) -> bool {
    use {ClusterCommand as C, Operation as O};
    match (command, operation) {
        (_, O::EditGroup(requested_command)) => command == &**requested_command,
        (C::Register { header }, O::Register { header: requested_header }) => {
            header == requested_header
        }
        (C::CreateRollout(new_rollout), O::Deploy { group, release, direction, .. }) => {
            new_rollout.group == *group
                && new_rollout.release == *release
                && new_rollout.direction == *direction
        }
        (C::Restart { group, .. }, O::Restart { group: requested_group, .. }) => {
            group == requested_group
        }
        (
            C::Steer { group, operation: order, .. },
            O::Steer { group: requested_group, operation: requested_order, .. },
        ) => group == requested_group && order == requested_order,
        (
            C::Override { permit, fenced, .. },
            O::Override { permit: requested_permit, fenced: requested_fenced, .. },
        ) => permit == requested_permit && fenced == requested_fenced,
        (C::Remove { node, .. }, O::Remove { node: name, .. }) => has_name(cluster, node, name),
        (
            C::Quarantine { node, on, .. },
            O::Quarantine { node: name, is_quarantined: requested_on, .. },
        ) => has_name(cluster, node, name) && on == requested_on,
        (
            C::SettleTask { group, task, is_done, .. },
            O::SettleTask {
                group: requested_group, task: name, is_done: requested_is_done, ..
            },
        ) => group == requested_group && task == name && is_done == requested_is_done,
        (
            C::RequestMaintenance { node, work, .. },
            O::Maintain { node: name, work: requested_work, .. },
        ) => {
            work.ends_with(requested_work.as_str())
                && name.as_ref().is_none_or(|name| has_name(cluster, node, name))
        }
        (
            C::ReportWork { node, state, .. },
            O::ReportWork { node: name, state: requested_state, .. },
        ) => {
            state == requested_state
                && name.as_ref().is_none_or(|name| has_name(cluster, node, name))
        }
        (C::Balancers(BalancerCommand::Off { node, .. }), O::BalancerOff { node: name, .. }) => {
            has_name(cluster, node, name)
        }
        (C::LimitRollback(request), O::LimitRollback { group, limits, .. }) => {
            request.group == *group && request.limits == *limits
        }
        (C::Settings(SettingsCommand::Change(change)), O::ChangeSettings(requested_change)) => {
            change == requested_change
        }
        (C::Settings(SettingsCommand::Lines(snippets)), O::SetSnippets(requested_snippets)) => {
            snippets == requested_snippets
        }
        (C::Settings(SettingsCommand::Parity(report)), O::ReportConsistency(requested_report)) => {
            report == requested_report
        }
        (C::ExtendRights { node, .. }, O::ExtendRights { node: name, .. }) => {
            has_name(cluster, node, name)
        }
        (C::RaiseLevel(_), O::RaiseLevel { .. }) | (C::Depart(_), O::Leave { .. }) => true,
        _ => false,
    }
}

/// Whether the operation is a rollback to a release that a rollout has seen fail after a task.
fn returns_to_broken_release(cluster: &ClusterState, operation: &Operation) -> bool {
    let (name, target) = match operation {
        Operation::Deploy { group, release, .. } => (group, Some(*release)),
        Operation::Steer { group, operation: RolloutOperation::Rollback, .. } => (group, None),
        _ => return false,
    };
    cluster.groups().get(name).is_some_and(|group| {
        let target = target.or_else(|| group.active_rollout()?.previous);
        let problem = target.and_then(|release| cluster.rollback_problem((name, group), release));
        problem.is_some_and(|problem| problem.blocks)
    })
}

/// Returns whether an operation removes a voter. A node refuses that by itself if the mesh would
/// lose its majority.
fn removes_voter(cluster: &ClusterState, operation: &Operation) -> bool {
    let Operation::Remove { node: name, .. } = operation else { return false };
    cluster.voters().all().any(|(_, node)| has_name(cluster, &node, name))
}

fn has_name(cluster: &ClusterState, node: &NodeId, name: &NodeName) -> bool {
    let found_member = cluster.members().get(node).or_else(|| cluster.removed().get(node));
    found_member.is_some_and(|member| member.name == *name)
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
        Operation::Deploy { group, expected_last_rollout: Some(after), .. } => replica
            .groups()
            .get(group)
            .is_none_or(|state| state.last_rollout().unwrap_or_default() != *after),
        Operation::Deploy { group, .. } | Operation::Restart { group, .. } => {
            !replica.groups().contains_key(group)
        }
        Operation::Steer { group, .. }
        | Operation::SettleTask { group, .. }
        | Operation::LimitRollback { group, .. } => {
            replica.groups().get(group).and_then(Group::active_rollout).is_none()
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
            let mut responses = events.into_iter().filter_map(|event| match event {
                ClusterEvent::RolloutChanged(rollout) => Some(OperationResponse::Rollout(rollout)),
                ClusterEvent::MaintenanceChanged(maintenance, _) => {
                    Some(OperationResponse::Maintenance(maintenance))
                }
                _ => None,
            });
            Ok(responses.next().unwrap_or(OperationResponse::Done))
        }
        Err(
            rejection @ (CommandRejection::Conflict { .. }
            | CommandRejection::Stale(_)
            | CommandRejection::AlreadyDeployed(_)
            | CommandRejection::InMaintenance { .. }
            | CommandRejection::Repeated),
        ) => Err(OperationError::Conflict(rejection.explain())),
        Err(rejection @ CommandRejection::Frozen { .. }) => {
            Err(OperationError::Frozen(rejection.explain()))
        }
        Err(rejection) => Err(OperationError::Refused(rejection.explain())),
    }
}

#[cfg(test)]
mod tests {
    use baton_mesh::consensus::CommittedEntry;
    use baton_rollout::log::command::RolloutOperation;

    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    fn pause() -> Operation {
        let (group, person) = (crate::run::mesh::group(), "ann".to_owned());
        Operation::Steer { group, operation: RolloutOperation::Pause, person }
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
        assert_eq!((ledger.explained_count, ledger.excused_count), (0, 1));
        ledger.record_response(NODE, &replica, LogIndex(1), &pause(), &Ok(OperationResponse::Done));
        assert!(ledger.check(&replica).is_err());
    }
}
