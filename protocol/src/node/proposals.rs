//! Gets commands into the log: a node signs a command and sends it to the leader, which checks and
//! appends it.
//!
//! A permit is the leader's permission to disrupt a server. An incarnation is one run of a node's
//! daemon.

use crate::node::Node;
use crate::node::external_commands::ExternalOperator;
use crate::node::requests::INTERNAL_REQUEST;
use crate::wire::Message;
use baton_agent::Input;
use baton_base::codec;
use baton_base::id::{LogIndex, NodeId};
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::consensus;
use baton_rollout::log::authorization::RequiredRole;
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::log::signed_command::{LogCommand, SignedCommand};

impl Node {
    /// Proposes a command on this node's own behalf. See [`Self::submit`].
    pub(super) fn propose(&mut self, now: Instant, command: ClusterCommand) {
        self.submit(now, INTERNAL_REQUEST, LogIndex::default(), command, None);
    }

    /// Appends a command to the log if this node is the leader, and otherwise sends it to the
    /// leader. The command is dropped silently if no leader is known, or if this incarnation is not
    /// on disk yet. Callers retry with the same log index `after`, so that the mesh recognizes the
    /// retry as the same command.
    pub(super) fn submit(
        &mut self,
        now: Instant,
        request: u64,
        after: LogIndex,
        command: ClusterCommand,
        external_operator: Option<ExternalOperator>,
    ) {
        let Some(leader) = self.leader.filter(|_| self.is_incarnation_durable) else { return };
        let mut signed_command = self.sign(request, after, command.clone());
        if let Some(ExternalOperator { signature, .. }) = external_operator {
            signed_command.operator_signature = Some(signature);
        }
        if self.peer_levels.is_below(leader, Level::for_frame(&signed_command.bytes)) {
            let reason = format!("{} needs the upgrade first", self.cluster().node_name(leader));
            return self.handle_not_proposed(now, request, reason);
        }
        if leader != self.config.node {
            return self.send(leader, &Message::Propose(signed_command));
        }
        if let Err(reason) = self.propose_as_leader(now, leader, signed_command, &command) {
            self.handle_not_proposed(now, request, reason);
        }
    }

    /// Signs a command of this node.
    pub(super) fn sign(
        &self,
        request: u64,
        after: LogIndex,
        command: ClusterCommand,
    ) -> SignedCommand {
        SignedCommand::sign(self.config.author(), request, after, command)
    }

    /// Handles a command that another member asks the leader to propose. Unauthorized commands are
    /// rejected here, so that they do not fill the log.
    pub(super) fn handle_proposal(
        &mut self,
        now: Instant,
        from: NodeId,
        signed_command: SignedCommand,
    ) {
        let (envelope, operator) = match signed_command.verify() {
            Ok((envelope, operator)) if envelope.by == from => (envelope, operator),
            Ok(_) => return self.hang_up(from, "a command of another node".to_owned()),
            Err(error) => return self.hang_up(from, error.to_string()),
        };
        let (request, command) = (envelope.request_number, envelope.command);
        let cluster = self.replica.cluster();
        let result = match command.required_role(from) {
            RequiredRole::Voter => Err("only the leader decides that".to_owned()),
            _ if mutant::active(Mutant::AuthorsUnchecked) => {
                self.propose_as_leader(now, from, signed_command, &command)
            }
            _ => cluster
                .check_author(self.wall_clock, from, operator.as_ref(), &command)
                .map_err(|rejection| rejection.to_string())
                .and_then(|()| self.propose_as_leader(now, from, signed_command, &command)),
        };
        if let Err(reason) = result {
            self.send(from, &Message::NotProposed(request, reason));
        }
    }

    /// As the leader, checks a command of node `author` and appends it to the log. A missing health
    /// report is no consent: a command is proposed only if the reports allow it.
    pub(super) fn propose_as_leader(
        &mut self,
        now: Instant,
        author: NodeId,
        signed_command: SignedCommand,
        command: &ClusterCommand,
    ) -> Result<(), String> {
        if self.is_leader() {
            self.check_readable_by_all(now, &signed_command, command)?;
        }
        let Some(coordinator) = &mut self.coordinator else {
            return Err("this node does not lead the log".to_owned());
        };
        let leaving_node = match command {
            ClusterCommand::Remove { node, .. } => Some(*node),
            ClusterCommand::Depart(departure) => Some(departure.node(author)),
            _ => None,
        };
        // A voter must be replaced before it leaves, unless it is the only one.
        if let Some(node) = leaving_node
            && self.replica.cluster().is_voter(node)
            && self.replica.cluster().voters().voters.values().any(|voter| *voter != node)
        {
            coordinator.remove_voter(now, self.replica.cluster(), node)?;
            return Err("the other voters are taking over from it".to_owned());
        }
        // A server that still reports cannot be declared off while it holds the lease to run a
        // group's `once` workers.
        if let ClusterCommand::Balancers(baton_traffic::balancer::state::BalancerCommand::Off {
            node,
            ..
        }) = command
            && self.replica.cluster().groups().values().any(|group| {
                group.settings.singleton_lease.is_some_and(|lease| lease.node == *node)
            })
            && coordinator.reports().fresh_report(now, self.replica.cluster(), *node).is_some()
        {
            return Err("that server answers, and runs workers with once".to_owned());
        }
        if let ClusterCommand::Begin { permit, .. } = command
            && !mutant::active(Mutant::BeginWithoutEvidence)
            && !coordinator.may_begin(now, self.replica.cluster(), author, *permit)
        {
            return Err("the evidence does not allow it now".to_owned());
        }
        if let ClusterCommand::Close {
            permit,
            proof: CloseProof::Ready { .. } | CloseProof::Serves { .. } | CloseProof::Restored,
            ..
        } = command
            && !coordinator.may_close(now, self.replica.cluster(), author, *permit)
        {
            return Err("its balancer is not seen to send to it yet".to_owned());
        }
        if let ClusterCommand::Enroll { group, .. } = command
            && !coordinator.may_enroll(now, self.replica.cluster(), author, group)
        {
            return Err("its balancer cannot reach it".to_owned());
        }
        let rejection = coordinator.check_rollback(now, self.replica.cluster(), command)?;
        self.append(now, signed_command, rejection);
        Ok(())
    }

    /// Appends a command to the log, with the reason if the leader rejects it.
    pub(super) fn append(
        &mut self,
        now: Instant,
        signed_command: SignedCommand,
        rejection: Option<String>,
    ) {
        let command =
            codec::encode(&LogCommand { signed: signed_command, at: self.wall_clock, rejection });
        if let Some(voter) = &mut self.voter {
            voter.handle(now, consensus::Input::Propose { handle: INTERNAL_REQUEST, command });
        }
    }

    /// Handles the case that the leader has not proposed a user's request or a command of this
    /// node's agent.
    pub(super) fn handle_not_proposed(&mut self, now: Instant, request: u64, reason: String) {
        if request == INTERNAL_REQUEST {
            self.agent.handle(now, Input::ProposalRejected);
        } else {
            self.requests.set_blocker(request, reason);
        }
    }
}
