//! Turns a user's [`Operation`] into a command for the log, and the command's result into a
//! response.

use crate::node::Node;
use crate::node::event::{Operation, OperationError, OperationResponse, Output};
use crate::node::external_commands::ExternalOperator;
use crate::node::requests::{PendingRequest, Requester};
use baton_base::codec;
use baton_base::id::{Generation, GroupName, NodeId, NodeName, ReleaseId, RequestId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::trust::credential::Signer;
use baton_problem::Problem;
use baton_problem::fix::{Fix, ShellContext, explain};
use baton_rollout::group::removal::GroupRemoval;
use baton_rollout::group::state::Group;
use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::command::{ClusterCommand, LevelRaise, NewRollout, RolloutOperation};
use baton_rollout::log::event::{ClusterEvent, CommandRejection};
use baton_rollout::member::departure::Departure;
use baton_rollout::rollout::rollback::RollbackLimitsCommand;
use baton_rollout::rollout::state::Rollout;
use baton_rollout::settings::command::SettingsCommand;
use baton_traffic::balancer::state::BalancerCommand;

impl Node {
    /// Returns the error for a command that needs a higher level. A node that has just started
    /// without a saved state knows no level.
    fn level_error(&self, rejection: &CommandRejection) -> OperationError {
        match self.cluster().mesh() {
            Some(_) => OperationError::Refused(rejection.explain()),
            None => OperationError::NoQuorum(
                "this server has not received the log of its mesh yet".to_owned(),
            ),
        }
    }

    pub(super) fn handle_operation(
        &mut self,
        now: Instant,
        request_id: RequestId,
        operation: Operation,
    ) {
        let operation = match operation {
            Operation::TakeOver { takeover, skip_catch_up: as_is, person } => {
                return self.take_over(now, request_id, (takeover, as_is), person);
            }
            Operation::External(external_command) => {
                return self.submit_external_command(now, request_id, external_command);
            }
            other => other,
        };
        let command = match self.build_command(operation) {
            Ok(command) => command,
            Err(failure) => {
                return self.outputs.push_back(Output::Response(request_id, Err(failure)));
            }
        };
        let needed_level = Level::for_frame(&codec::encode(&command));
        // A command that raises the level is the only one that may exceed the mesh's level (its
        // version of the formats).
        if let Err(rejection) = self.cluster().check_level(needed_level, &command)
            && command.new_level().is_none()
        {
            let failure = self.level_error(&rejection);
            return self.outputs.push_back(Output::Response(request_id, Err(failure)));
        }
        // A server that is to be removed is cut off at once, without waiting for the log.
        if let ClusterCommand::Remove { node, .. } = command
            && self.check_rights(&command, None).is_ok()
            && let Err(failure) = self.cut_off(node, command.clone())
        {
            return self.outputs.push_back(Output::Response(request_id, Err(failure)));
        }
        if mutant::active(Mutant::AnswerBeforeCommit) {
            self.outputs.push_back(Output::Response(request_id, Ok(OperationResponse::Done)));
        }
        if self
            .requests
            .add(now, Requester::User(request_id), self.cluster().applied(), command)
            .is_none()
        {
            self.outputs.push_back(Output::Response(request_id, Err(OperationError::Busy)));
        }
    }

    pub(super) fn build_command(
        &self,
        operation: Operation,
    ) -> Result<ClusterCommand, OperationError> {
        Ok(match operation {
            Operation::EditGroup(command) => *command,
            Operation::Prefetch(command) => ClusterCommand::Prefetch(command),
            Operation::RemoveRelease(command) => ClusterCommand::RemoveRelease(command),
            Operation::BalancerOff { node, person } => {
                let removed_holder = self.cluster().removed_lease_holder(node.as_str());
                let node = removed_holder.map_or_else(|| self.resolve_name(&node), Ok)?;
                ClusterCommand::Balancers(BalancerCommand::Off { node, person })
            }
            Operation::ForgetBalancers { group, person } => {
                ClusterCommand::Balancers(BalancerCommand::Forget { group, person })
            }
            Operation::ReportCertificates(group, report) => {
                ClusterCommand::Balancers(BalancerCommand::Certificates(group, report))
            }
            Operation::ChangeSettings(change) => {
                ClusterCommand::Settings(SettingsCommand::Change(change))
            }
            Operation::SetSnippets(snippets_command) => {
                ClusterCommand::Settings(SettingsCommand::Lines(snippets_command))
            }
            Operation::ReportConsistency(report) => {
                ClusterCommand::Settings(SettingsCommand::Parity(report))
            }
            Operation::Register { header } => {
                let (needed_level, mesh_level) =
                    (Level::for_frame(&header.bytes), self.cluster().level());
                if needed_level > mesh_level {
                    return Err(self.level_error(&CommandRejection::NeedsLevel {
                        needed: needed_level,
                        current: mesh_level,
                    }));
                }
                ClusterCommand::Register { header }
            }
            Operation::Deploy {
                group,
                release,
                direction,
                expected_last_rollout: after,
                skips_guard,
                allow_downtime,
                canary,
                person,
            } => {
                // The log checks the generation, so it also rejects the command after a rollout
                // that this node does not know yet.
                let expected_generation = self.group_generation(&group)?;
                let last_rollout =
                    self.cluster().groups().get(&group).and_then(Group::last_rollout);
                if after.is_some_and(|after| after != last_rollout.unwrap_or_default())
                    && !mutant::active(Mutant::OvertakenPushDeployed)
                {
                    let text = format!("{group} has had another rollout meanwhile");
                    return Err(OperationError::conflict(text));
                }
                self.check_rollback(&group, release)?;
                ClusterCommand::CreateRollout(NewRollout {
                    group,
                    release,
                    expected_generation,
                    direction,
                    skips_error_guard: skips_guard,
                    allow_downtime,
                    canary,
                    person,
                })
            }
            Operation::LimitRollback { group, limits, person } => {
                let rollout = self.active_rollout(&group)?.id;
                ClusterCommand::LimitRollback(RollbackLimitsCommand {
                    group,
                    rollout,
                    limits,
                    person,
                })
            }
            Operation::Restart { group, node, person } => {
                let expected_generation = self.group_generation(&group)?;
                let only_node = node.map(|node| self.resolve_name(&node)).transpose()?;
                ClusterCommand::Restart { group, expected_generation, person, only_node }
            }
            Operation::RemoveGroup { group, person } => {
                // Only checks that the group exists.
                self.group_generation(&group)?;
                ClusterCommand::RemoveGroup(GroupRemoval::Order { group, person })
            }
            Operation::LeaveGroup { group, person } => {
                ClusterCommand::LeaveGroup { group, incarnation: self.incarnation, person }
            }
            Operation::Steer { group, operation: order, person } => {
                let active_rollout = self.active_rollout(&group)?;
                if let (RolloutOperation::Rollback, Some(previous)) =
                    (order, active_rollout.previous)
                {
                    self.check_rollback(&group, previous)?;
                }
                let (rollout, stage) = (active_rollout.id, active_rollout.stage);
                ClusterCommand::Steer { group, rollout, stage, operation: order, person }
            }
            Operation::SettleTask { group, task, is_done, person } => {
                let active_rollout = self.active_rollout(&group)?;
                let task_state = active_rollout.tasks.iter().find(|it| it.summary.name == task);
                let (rollout, permit) = (active_rollout.id, task_state.and_then(|it| it.permit));
                ClusterCommand::SettleTask { group, rollout, task, permit, is_done, person }
            }
            Operation::Override { permit, fenced, reason, person } => {
                let open_permit = self.cluster().permits().get(&permit);
                let open_permit = open_permit.ok_or_else(|| {
                    OperationError::refused(format!(
                        "there is no permit {permit}; `baton permit list` lists those that are open"
                    ))
                })?;
                ClusterCommand::Override {
                    permit,
                    phase: open_permit.phase,
                    fenced,
                    reason,
                    person,
                }
            }
            Operation::Maintain { node, work, person, reboots, kind } => {
                let node = self.resolve_name_or_self(node)?;
                if reboots && node != self.config.node {
                    return Err(OperationError::refused("a server reboots only itself".to_owned()));
                }
                let ends_boot = reboots.then_some(self.config.boot);
                let kind = Some(kind);
                ClusterCommand::RequestMaintenance { node, work, person, ends_boot, kind }
            }
            Operation::RaiseLevel { person } => ClusterCommand::RaiseLevel(LevelRaise {
                level: self.config.level,
                person: Some(person),
            }),
            Operation::ReportWork { node, maintenance, state, person } => {
                let node = self.resolve_name_or_self(node)?;
                let current_maintenance =
                    self.cluster().maintenance_of(node).map(|current| current.id);
                let maintenance = maintenance.or(current_maintenance).ok_or_else(|| {
                    OperationError::refused(format!(
                        "{} is not in maintenance",
                        self.cluster().node_name(node)
                    ))
                })?;
                ClusterCommand::ReportWork { node, maintenance, state, person }
            }
            Operation::SetCredential { credential, person } => {
                ClusterCommand::SetCredential { credential, person }
            }
            Operation::AnnounceToken { grant, person } => {
                ClusterCommand::AnnounceToken { grant, person }
            }
            Operation::WithdrawToken { token, person } => {
                ClusterCommand::WithdrawToken { token, person }
            }
            Operation::ExtendRights { node, rights, person } => {
                ClusterCommand::ExtendRights { node: self.resolve_name(&node)?, rights, person }
            }
            Operation::TakeOver { takeover, person, .. } => {
                ClusterCommand::TakeOver { takeover, person }
            }
            Operation::External(external_command) => {
                self.verify_external_command(&external_command)?.0.command
            }
            Operation::Remove { node, person } => {
                ClusterCommand::Remove { node: self.resolve_name(&node)?, person }
            }
            Operation::Dismiss { node, person } => ClusterCommand::Depart(Departure::Dismiss {
                node: self.resolve_name(&node)?,
                person,
            }),
            Operation::Leave { person } => ClusterCommand::Depart(Departure::Leave { person }),
            Operation::Quarantine { group, node, is_quarantined: on, person } => {
                ClusterCommand::Quarantine { group, node: self.resolve_name(&node)?, on, person }
            }
        })
    }

    pub(super) fn group_generation(&self, group: &GroupName) -> Result<Generation, OperationError> {
        let generation = self.cluster().groups().get(group).map(|group| group.generation);
        generation.ok_or_else(|| {
            let problem = explain(format!("there is no group {group}"));
            OperationError::Refused(problem.suggest("; to list the groups: ", Fix::list_groups()))
        })
    }

    /// Refuses a return to a release that baton has seen fail since a task. A rollback that is
    /// under way can be followed.
    pub(super) fn check_rollback(
        &self,
        name: &GroupName,
        release: ReleaseId,
    ) -> Result<(), OperationError> {
        let group = self.cluster().groups().get(name);
        let problem = group
            .filter(|group| group.active_rollout().and_then(Rollout::target) != Some(release))
            .and_then(|group| self.cluster().rollback_problem((name, group), release));
        Problem::refusal(&problem, &ShellContext::default())
            .map_or(Ok(()), |refusal| Err(OperationError::Refused(refusal)))
    }

    fn active_rollout(&self, group: &GroupName) -> Result<&Rollout, OperationError> {
        let active = self.cluster().groups().get(group).and_then(Group::active_rollout);
        active.ok_or_else(|| {
            OperationError::refused(format!("there is no rollout under way on {group}"))
        })
    }

    fn resolve_name(&self, name: &NodeName) -> Result<NodeId, OperationError> {
        let named_member = self.cluster().members().iter().find(|(_, member)| member.name == *name);
        let node_id = named_member.map(|(node, _)| *node);
        node_id.ok_or_else(|| {
            let mut member_names =
                Vec::from_iter(self.cluster().members().values().map(|it| it.name.as_str()));
            member_names.sort_unstable();
            OperationError::refused(format!(
                "there is no server {name}. The mesh has {}",
                baton_base::text::shorten(&member_names.join(", "), 300)
            ))
        })
    }

    fn resolve_name_or_self(&self, name: Option<NodeName>) -> Result<NodeId, OperationError> {
        name.map_or(Ok(self.config.node), |name| self.resolve_name(&name))
    }

    /// Sends the requests that are due, and fails those that have timed out.
    pub(super) fn wake_requests(&mut self, now: Instant) {
        for pending in self.requests.take_expired(now) {
            if let Requester::User(id) = pending.requester {
                let response = match pending.command {
                    ClusterCommand::Remove { node, .. }
                        if self.leader.is_none() && self.removals.contains(node) =>
                    {
                        Ok(OperationResponse::CutOff)
                    }
                    _ => {
                        let reason = pending.blocker.unwrap_or_else(|| self.describe_no_quorum());
                        Err(OperationError::NoQuorum(reason))
                    }
                };
                self.outputs.push_back(Output::Response(id, response));
            }
        }
        for (number, PendingRequest { command, applied_index: after, external_operator, .. }) in
            self.requests.take_due(now)
        {
            match self.check_rights(&command, external_operator.as_ref()) {
                Err(rejection) => self.reject_request(number, &rejection),
                Ok(()) if self.must_wait(&command) => {}
                Ok(()) => self.submit(now, number, after, command, external_operator),
            }
        }
    }

    /// Checks, as far as this node knows, that it may submit the command. The leader would ignore
    /// an unauthorized command, and the user would wait in vain.
    fn check_rights(
        &self,
        command: &ClusterCommand,
        external_operator: Option<&ExternalOperator>,
    ) -> Result<(), CommandRejection> {
        if !self.is_member() {
            return Ok(());
        }
        let local_credential = self.config.operator.as_ref().map(Signer::credential);
        let operator = external_operator
            .map(|external_operator| &external_operator.credential)
            .or(local_credential);
        self.cluster().check_author(self.wall_clock, self.config.node, operator, command)
    }

    /// Checks that this node's key has the rights to submit a command.
    pub fn check_may_submit(&self, command: &ClusterCommand) -> Result<(), CommandRejection> {
        self.check_rights(command, None)
    }

    fn reject_request(&mut self, number: u64, rejection: &CommandRejection) {
        let requester = self.requests.complete(number).map(|pending| pending.requester);
        if let Some(Requester::User(id)) = requester {
            let failure = OperationError::Refused(rejection.explain());
            self.outputs.push_back(Output::Response(id, Err(failure)));
        }
    }

    /// Returns whether the command must wait until the log has this node's current incarnation (the
    /// counter of its starts).
    fn must_wait(&self, command: &ClusterCommand) -> bool {
        let member = self.cluster().members().get(&self.config.node);
        let is_behind = member.is_some_and(|member| member.incarnation < self.incarnation);
        matches!(command, ClusterCommand::LeaveGroup { .. }) && is_behind
    }

    fn describe_no_quorum(&self) -> String {
        if let Some(fault) = self.write_fault() {
            return format!("this server cannot write its state: {fault}. Use another server");
        }
        let voters = self.cluster().voters();
        let total = voters.voters.len();
        let is_reachable =
            |node: &&NodeId| **node == self.config.node || self.sessions.is_member(**node);
        let reached = voters.voters.values().filter(is_reachable).count();
        let needed = total / 2 + 1;
        // A daemon that hangs keeps its connections for a while.
        match reached < needed {
            true => format!(
                "this server reaches {reached} of {total} voters and needs {needed}; see baton \
                 status"
            ),
            false => format!(
                "this server is connected to {reached} of {total} voters, but fewer than \
                 {needed} have agreed in time; see baton status"
            ),
        }
    }
}

/// Derives the response to a user's request from its applied log entry.
pub(super) fn response_for(applied: &AppliedEntry) -> Result<OperationResponse, OperationError> {
    let events = applied.outcome.as_ref().map_err(|rejection| match rejection {
        CommandRejection::Conflict { .. }
        | CommandRejection::Stale(_)
        | CommandRejection::AlreadyDeployed(_)
        | CommandRejection::InMaintenance { .. }
        | CommandRejection::Repeated => OperationError::Conflict(rejection.explain()),
        CommandRejection::Frozen { .. } => OperationError::Frozen(rejection.explain()),
        _ => OperationError::Refused(rejection.explain()),
    })?;
    let specific_response = events.iter().find_map(|event| match event {
        ClusterEvent::RolloutChanged(rollout) => Some(OperationResponse::Rollout(*rollout)),
        ClusterEvent::MaintenanceChanged(maintenance, _) => {
            Some(OperationResponse::Maintenance(*maintenance))
        }
        _ => None,
    });
    Ok(specific_response.unwrap_or(OperationResponse::Done))
}
