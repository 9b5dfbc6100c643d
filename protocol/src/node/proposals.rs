//! Proposals: commands on their way into the log.

use crate::node::Node;
use crate::node::outside_orders::Outsider;
use crate::node::requests::OWN;
use crate::wire::Message;
use baton_base::codec;
use baton_base::id::{LogIndex, NodeId};
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::consensus;
use baton_rollout::agent;
use baton_rollout::fleet::authority::Authority;
use baton_rollout::fleet::command::{CloseProof, Command};
use baton_rollout::fleet::signed_command::{LogCommand, SignedCommand};

impl Node {
    /// Proposes a command that this node gives on its own behalf. See [`Self::request`].
    pub(super) fn propose(&mut self, now: Instant, command: Command) {
        self.request(now, OWN, LogIndex::default(), command, None);
    }

    /// Appends a command to the log if this node leads, else sends it to the leader. The command is dropped silently if
    /// no leader is known, or if this incarnation is not on disk yet. Callers repeat it, with the same last log entry
    /// `after`, so that the mesh sees that it is the same order.
    pub(super) fn request(
        &mut self,
        now: Instant,
        request: u64,
        after: LogIndex,
        command: Command,
        outsider: Option<Outsider>,
    ) {
        let Some(leader) = self.leader.filter(|_| self.incarnation_kept) else { return };
        let mut signed = self.sign(request, after, command.clone());
        if let Some(Outsider { signature, .. }) = outsider {
            signed.by_operator = Some(signature);
        }
        if self.levels.is_below(leader, Level::for_frame(&signed.bytes)) {
            let obstacle = format!("{} needs the upgrade first", self.fleet().called(leader));
            return self.not_taken(now, request, obstacle);
        }
        if leader != self.config.node {
            return self.send(leader, &Message::Propose(signed));
        }
        if let Err(obstacle) = self.lead(now, leader, signed, &command) {
            self.not_taken(now, request, obstacle);
        }
    }

    /// Signs a command of this node.
    pub(super) fn sign(&self, request: u64, after: LogIndex, command: Command) -> SignedCommand {
        SignedCommand::sign(self.config.author(), request, after, command)
    }

    /// Handles a command that another member asks the leader to propose. Commands that the sender may not give are refused
    /// here, so that they do not fill the log.
    pub(super) fn take_proposal(&mut self, now: Instant, from: NodeId, signed: SignedCommand) {
        let (statement, operator) = match signed.verify() {
            Ok((statement, operator)) if statement.by == from => (statement, operator),
            Ok(_) => return self.hang_up(from, "a command of another node".to_owned()),
            Err(error) => return self.hang_up(from, error.to_string()),
        };
        let (request, command) = (statement.request, statement.command);
        let fleet = self.replica.fleet();
        let result = match command.authority(from) {
            Authority::Voter => Err("only the leader decides that".to_owned()),
            _ if mutant::active(Mutant::AuthorsUnchecked) => self.lead(now, from, signed, &command),
            _ => fleet
                .check_author(self.wall_clock, from, operator.as_ref(), &command)
                .map_err(|refusal| refusal.to_string())
                .and_then(|()| self.lead(now, from, signed, &command)),
        };
        if let Err(reason) = result {
            self.send(from, &Message::NotProposed(request, reason));
        }
    }

    /// Appends a command of node `by` to the log, as the leader. Silence is no consent: a command that the evidence
    /// does not allow is not proposed.
    pub(super) fn lead(
        &mut self,
        now: Instant,
        by: NodeId,
        signed: SignedCommand,
        command: &Command,
    ) -> Result<(), String> {
        if self.leads() {
            self.check_readers(now, &signed, command)?;
        }
        let Some(coordinator) = &mut self.coordinator else {
            return Err("this node does not lead the log".to_owned());
        };
        let goes = match command {
            Command::Remove { node, .. } => Some(*node),
            Command::Depart(departure) => Some(departure.node(by)),
            _ => None,
        };
        if let Some(node) = goes
            && self.replica.fleet().votes(node)
            && self.replica.fleet().voters().voters.values().any(|voter| *voter != node)
        {
            coordinator.unseat(now, self.replica.fleet(), node)?;
            return Err("the other voters are taking over from it".to_owned());
        }
        if let Command::Balancers(baton_rollout::fleet::balancers::BalancerCommand::Off {
            node,
            ..
        }) = command
            && self
                .replica
                .fleet()
                .groups()
                .values()
                .any(|group| group.settings.seat.is_some_and(|seat| seat.node == *node))
            && coordinator.evidence().fresh(now, self.replica.fleet(), *node).is_some()
        {
            return Err("that server answers, and runs workers with once".to_owned());
        }
        if let Command::Begin { permit, .. } = command
            && !mutant::active(Mutant::BeginWithoutEvidence)
            && !coordinator.may_begin(now, self.replica.fleet(), by, *permit)
        {
            return Err("the evidence does not allow it now".to_owned());
        }
        if let Command::Close {
            permit,
            proof: CloseProof::Ready { .. } | CloseProof::Serves { .. } | CloseProof::Restored,
            ..
        } = command
            && !coordinator.may_close(now, self.replica.fleet(), by, *permit)
        {
            return Err("its balancer is not seen to send to it yet".to_owned());
        }
        if let Command::Enroll { group, .. } = command
            && !coordinator.may_enroll(now, self.replica.fleet(), by, group)
        {
            return Err("its balancer cannot reach it".to_owned());
        }
        let refusal = coordinator.refuse_return(now, self.replica.fleet(), command)?;
        self.append(now, signed, refusal);
        Ok(())
    }

    /// Appends a command to the log, with the reason if the leader refuses it.
    pub(super) fn append(&mut self, now: Instant, signed: SignedCommand, refusal: Option<String>) {
        let command = codec::encode(&LogCommand { signed, at: self.wall_clock, refusal });
        if let Some(voter) = &mut self.voter {
            voter.handle(now, consensus::Input::Propose { handle: OWN, command });
        }
    }

    /// Handles the leader's refusal to propose a person's request or a command of this node's agent.
    pub(super) fn not_taken(&mut self, now: Instant, request: u64, obstacle: String) {
        if request == OWN {
            self.agent.handle(now, agent::Input::NotTaken);
        } else {
            self.requests.hindered(request, obstacle);
        }
    }
}
