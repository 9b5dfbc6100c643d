//! Requests of people, and their answers.

use crate::node::Node;
use crate::node::event::{Answer, Failure, Operation, Output};
use crate::node::outside_orders::Outsider;
use crate::node::requests::{Asker, Pending};
use baton_base::codec;
use baton_base::id::{Generation, GroupName, NodeId, NodeName, RequestId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::trust::credential::Signer;
use baton_rollout::fleet::Applied;
use baton_rollout::fleet::balancers::BalancerCommand;
use baton_rollout::fleet::command::{Command, Direction, NewRollout};
use baton_rollout::fleet::departure::Departure;
use baton_rollout::fleet::event::{Event, Refusal};
use baton_rollout::fleet::group::Group;
use baton_rollout::fleet::level::Rise;
use baton_rollout::fleet::removed_group::GroupRemoval;
use baton_rollout::fleet::repetition::Repetition;
use baton_rollout::fleet::rollout::Rollout;
use baton_rollout::fleet::settings::SettingsCommand;
use baton_rollout::fleet::settings::definition::{Builder, Definition, DefinitionOrder};
use baton_rollout::fleet::way_back::LimitsOrder;

impl Node {
    /// Returns the answer to an order that needs a higher level. A node that has just started without a saved state knows no level.
    fn below_level(&self, refusal: &Refusal) -> Failure {
        match self.fleet().mesh() {
            Some(_) => Failure::Refused(refusal.to_string()),
            None => Failure::NoQuorum("this node has not got the log of its mesh yet".to_owned()),
        }
    }

    pub(super) fn operate(&mut self, now: Instant, id: RequestId, operation: Operation) {
        let operation = match operation {
            Operation::TakeOver { takeover, as_is, person } => {
                return self.take_over(now, id, (takeover, as_is), person);
            }
            Operation::Outside(order) => return self.give_outside_order(now, id, order),
            other => other,
        };
        let command = match self.command(operation) {
            Ok(command) => command,
            Err(failure) => return self.outputs.push_back(Output::Answer(id, Err(failure))),
        };
        let needed = Level::for_frame(&codec::encode(&command));
        if let Err(refusal) = self.fleet().check_level(needed, &command)
            && command.new_level().is_none()
            && !mutant::active(Mutant::NewFormTooEarly)
        {
            let failure = self.below_level(&refusal);
            return self.outputs.push_back(Output::Answer(id, Err(failure)));
        }
        if let Command::Remove { node, .. } = command
            && self.check_rights(&command, None).is_ok()
            && let Err(failure) = self.cut_off(node, command.clone())
        {
            return self.outputs.push_back(Output::Answer(id, Err(failure)));
        }
        if mutant::active(Mutant::AnswerBeforeCommit) {
            self.outputs.push_back(Output::Answer(id, Ok(Answer::Done)));
        }
        if self.requests.add(now, Asker::Person(id), self.fleet().applied(), command).is_none() {
            self.outputs.push_back(Output::Answer(id, Err(Failure::Busy)));
        }
    }

    /// Returns what a request means for the rollout under way, if that has the same goal.
    pub fn repetition(&self, operation: Operation) -> Option<Repetition> {
        self.fleet().repetition(&self.command(operation).ok()?)
    }

    pub(super) fn command(&self, operation: Operation) -> Result<Command, Failure> {
        Ok(match operation {
            Operation::EditGroup(command) => *command,
            Operation::SetGroup { group, change, person } => {
                Command::SetGroup { group, change, person }
            }
            Operation::DefineGroup {
                group,
                layout,
                servers,
                balancers,
                builder,
                domains,
                behind,
                disposable,
                person,
            } => {
                let ids = |names: &[NodeName]| {
                    names.iter().map(|it| self.named(it)).collect::<Result<_, _>>()
                };
                let builder = match builder {
                    Some(Builder::Server(name)) => Some(Builder::Server(self.named(&name)?)),
                    Some(Builder::Any) => Some(Builder::Any),
                    None => None,
                };
                let (servers, balancers) = (ids(&servers)?, ids(&balancers)?);
                let added = Definition {
                    layout,
                    servers,
                    balancers,
                    builder,
                    domains,
                    behind,
                    disposable,
                    ..Definition::default()
                };
                Command::Settings(SettingsCommand::Define(DefinitionOrder { group, added, person }))
            }
            Operation::BalancerOff { node, person } => {
                let removed = self.fleet().removed_with_seat(node.as_str());
                let node = removed.map_or_else(|| self.named(&node), Ok)?;
                Command::Balancers(BalancerCommand::Off { node, person })
            }
            Operation::ForgetBalancers { group, person } => {
                Command::Balancers(BalancerCommand::Forget { group, person })
            }
            Operation::ReportCertificates(group, report) => {
                Command::Balancers(BalancerCommand::Certificates(group, report))
            }
            Operation::ChangeSettings(change) => Command::Settings(SettingsCommand::Change(change)),
            Operation::SetLines(order) => Command::Settings(SettingsCommand::Lines(order)),
            Operation::ReportParity(report) => Command::Settings(SettingsCommand::Parity(report)),
            Operation::Register { header } => {
                let (needed, present) = (Level::for_frame(&header.bytes), self.fleet().level());
                if needed > present {
                    return Err(self.below_level(&Refusal::NeedsLevel { needed, present }));
                }
                Command::Register { header }
            }
            Operation::Deploy {
                group,
                release,
                direction,
                after,
                skips_guard,
                allow_downtime,
                person,
            } => {
                // The log checks the generation, so it also refuses the order after a rollout that this node does not know yet.
                let expected = self.generation(&group)?;
                let last = self.fleet().groups().get(&group).and_then(Group::last_rollout);
                if after.is_some_and(|after| after != last.unwrap_or_default())
                    && !mutant::active(Mutant::OvertakenPushDeployed)
                {
                    let text = format!("{group} has had another rollout meanwhile");
                    return Err(Failure::Conflict(text));
                }
                // Below the sixth level, a rollback gets its consent from the order `LimitRollback` that follows.
                let allow_downtime = allow_downtime
                    && (direction != Direction::Back || self.fleet().level() >= Level::SIXTH);
                Command::CreateRollout(NewRollout {
                    group,
                    release,
                    expected,
                    direction,
                    skips_guard,
                    allow_downtime,
                    person,
                })
            }
            Operation::LimitRollback { group, limits, person } => {
                let rollout = self.active(&group)?.id;
                Command::LimitRollback(LimitsOrder { group, rollout, limits, person })
            }
            Operation::Restart { group, node, person } => {
                let expected = self.generation(&group)?;
                let only = node.map(|node| self.named(&node)).transpose()?;
                Command::Restart { group, expected, person, only }
            }
            Operation::RemoveGroup { group, person } => {
                self.generation(&group)?;
                Command::RemoveGroup(GroupRemoval::Order { group, person })
            }
            Operation::LeaveGroup { group, person } => {
                Command::LeaveGroup { group, incarnation: self.incarnation, person }
            }
            Operation::Steer { group, order, person } => {
                let active = self.active(&group)?;
                let (rollout, stage) = (active.id, active.stage);
                Command::Steer { group, rollout, stage, order, person }
            }
            Operation::SettleTask { group, task, is_done, person } => {
                let active = self.active(&group)?;
                let ran = active.tasks.iter().find(|it| it.title.name == task);
                let (rollout, permit) = (active.id, ran.and_then(|it| it.permit));
                Command::SettleTask { group, rollout, task, permit, is_done, person }
            }
            Operation::Override { permit, fenced, reason, person } => {
                let known = self.fleet().permits().get(&permit);
                let known = known.ok_or_else(|| {
                    Failure::Refused(format!(
                        "there is no permit {permit}; `baton permit list` lists those that are open"
                    ))
                })?;
                Command::Override { permit, phase: known.phase, fenced, reason, person }
            }
            Operation::Maintain { node, work, person, reboots, kind } => {
                let node = self.named_or_this(node)?;
                if reboots && node != self.config.node {
                    return Err(Failure::Refused("a server reboots only itself".to_owned()));
                }
                let ends_boot = reboots.then_some(self.config.boot);
                let (kind, work) = kind.stated_at(self.fleet().level(), work);
                Command::RequestMaintenance { node, work, person, ends_boot, kind }
            }
            Operation::RaiseLevel { person } => {
                Command::RaiseLevel(Rise { level: self.config.level, person: Some(person) })
            }
            Operation::ReportWork { node, maintenance, state, person } => {
                let node = self.named_or_this(node)?;
                let present = self.fleet().maintenance_of(node).map(|present| present.id);
                let maintenance = maintenance.or(present).ok_or_else(|| {
                    Failure::Refused(format!("{} is not in maintenance", self.fleet().called(node)))
                })?;
                Command::ReportWork { node, maintenance, state, person }
            }
            Operation::SetCredential { credential, person } => {
                Command::SetCredential { credential, person }
            }
            Operation::AnnounceToken { grant, person } => Command::AnnounceToken { grant, person },
            Operation::WithdrawToken { token, person } => Command::WithdrawToken { token, person },
            Operation::ExtendRights { node, rights, person } => {
                Command::ExtendRights { node: self.named(&node)?, rights, person }
            }
            Operation::TakeOver { takeover, person, .. } => Command::TakeOver { takeover, person },
            Operation::Outside(order) => self.read_outside_order(&order)?.0.command,
            Operation::Remove { node, person } => {
                Command::Remove { node: self.named(&node)?, person }
            }
            Operation::Dismiss { node, person } => {
                Command::Depart(Departure::Dismiss { node: self.named(&node)?, person })
            }
            Operation::Leave { person } => Command::Depart(Departure::Leave { person }),
            Operation::Quarantine { group, node, on, person } => {
                Command::Quarantine { group, node: self.named(&node)?, on, person }
            }
        })
    }

    pub(super) fn generation(&self, group: &GroupName) -> Result<Generation, Failure> {
        let known = self.fleet().groups().get(group).map(|group| group.generation);
        known.ok_or_else(|| {
            Failure::Refused(format!(
                "there is no group {group}; to list the groups: baton group list"
            ))
        })
    }

    fn active(&self, group: &GroupName) -> Result<&Rollout, Failure> {
        let active = self.fleet().groups().get(group).and_then(Group::active);
        active.ok_or_else(|| Failure::Refused(format!("there is no rollout under way on {group}")))
    }

    fn named(&self, name: &NodeName) -> Result<NodeId, Failure> {
        let found = self.fleet().members().iter().find(|(_, member)| member.name == *name);
        let found = found.map(|(node, _)| *node);
        found.ok_or_else(|| {
            let mut known =
                Vec::from_iter(self.fleet().members().values().map(|it| it.name.as_str()));
            known.sort_unstable();
            Failure::Refused(format!(
                "there is no node {name}. The mesh has {}",
                baton_base::text::shorten(&known.join(", "), 300)
            ))
        })
    }

    fn named_or_this(&self, name: Option<NodeName>) -> Result<NodeId, Failure> {
        name.map_or(Ok(self.config.node), |name| self.named(&name))
    }

    /// Sends the requests that are due, and fails those that have timed out.
    pub(super) fn wake_requests(&mut self, now: Instant) {
        for pending in self.requests.given_up(now) {
            if let Asker::Person(id) = pending.asker {
                let answer = match pending.command {
                    Command::Remove { node, .. }
                        if self.leader.is_none() && self.removals.contains(node) =>
                    {
                        Ok(Answer::CutOff)
                    }
                    _ => {
                        let why = pending.obstacle.unwrap_or_else(|| self.no_quorum());
                        Err(Failure::NoQuorum(why))
                    }
                };
                self.outputs.push_back(Output::Answer(id, answer));
            }
        }
        for (number, Pending { command, after, outsider, .. }) in self.requests.due(now) {
            match self.check_rights(&command, outsider.as_ref()) {
                Err(refusal) => self.refuse_request(number, &refusal),
                Ok(()) if self.must_wait(&command) => {}
                Ok(()) => self.request(now, number, after, command, outsider),
            }
        }
    }

    /// Checks that this node may give the command, as far as it knows. The leader would ignore a command without rights, and the
    /// person would wait in vain.
    fn check_rights(&self, command: &Command, outsider: Option<&Outsider>) -> Result<(), Refusal> {
        if !self.is_member() {
            return Ok(());
        }
        let own = self.config.operator.as_ref().map(Signer::credential);
        let operator = outsider.map(|outsider| &outsider.credential).or(own);
        self.fleet().check_author(self.wall_clock, self.config.node, operator, command)
    }

    /// Checks that the key of this node may give a command.
    ///
    /// # Errors
    /// The key lacks a right.
    pub fn may_order(&self, command: &Command) -> Result<(), Refusal> {
        self.check_rights(command, None)
    }

    fn refuse_request(&mut self, number: u64, refusal: &Refusal) {
        let asker = self.requests.answered(number).map(|pending| pending.asker);
        if let Some(Asker::Person(id)) = asker {
            let failure = Failure::Refused(refusal.to_string());
            self.outputs.push_back(Output::Answer(id, Err(failure)));
        }
    }

    /// Returns whether the mesh must first know the incarnation that a command names.
    fn must_wait(&self, command: &Command) -> bool {
        let member = self.fleet().members().get(&self.config.node);
        let is_behind = member.is_some_and(|member| member.incarnation < self.incarnation);
        matches!(command, Command::LeaveGroup { .. }) && is_behind
    }

    fn no_quorum(&self) -> String {
        let voters = self.fleet().voters();
        let total = voters.voters.len();
        let here = |node: &&NodeId| **node == self.config.node || self.sessions.is_member(**node);
        let reached = voters.voters.values().filter(here).count();
        let needed = total / 2 + 1;
        // A daemon that hangs keeps its connections for a while.
        match reached < needed {
            true => format!(
                "this server reaches {reached} of {total} voters and needs {needed}; see baton status"
            ),
            false => format!(
                "this server is connected to {reached} of {total} voters, but fewer than {needed} have agreed in time; see baton status"
            ),
        }
    }
}

/// Returns the answer to a person's request, from its entry in the log.
pub(super) fn answer(applied: &Applied) -> Result<Answer, Failure> {
    let events = applied.outcome.as_ref().map_err(|refusal| match refusal {
        Refusal::Conflict { .. }
        | Refusal::Stale(_)
        | Refusal::HadRollout(_)
        | Refusal::InMaintenance { .. }
        | Refusal::Repeated => Failure::Conflict(refusal.to_string()),
        Refusal::Frozen { .. } => Failure::Frozen(refusal.to_string()),
        _ => Failure::Refused(refusal.to_string()),
    })?;
    let about = events.iter().find_map(|event| match event {
        Event::RolloutChanged(rollout) => Some(Answer::Rollout(*rollout)),
        Event::MaintenanceChanged(maintenance, _) => Some(Answer::Maintenance(*maintenance)),
        _ => None,
    });
    Ok(about.unwrap_or(Answer::Done))
}
