//! Recovery from the loss of most voters. In a *takeover*, which the root key signs, one node
//! continues as the only voter, and all other nodes follow it.

use std::collections::BTreeSet;

use crate::node::event::{OperationError, Output};
use crate::node::requests::Requester;
use crate::node::{BatchOwner, Node};
use crate::replica;
use crate::wire::Message;
use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::{LogIndex, NodeId, RequestId, Term, VoterId};
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::consensus::{TakeoverStart, Voter, VoterConfig};
use baton_mesh::trust::takeover::{SignedTakeover, Takeover};
use baton_mesh::trust::token::KnownVoters;
use baton_rollout::cluster::command::ClusterCommand;
use baton_rollout::cluster::signed_command::LogCommand;

/// Returns the voters that all servers with an older state trust after a takeover.
pub(super) fn voters_after(takeover: &Takeover) -> KnownVoters {
    KnownVoters { as_of: takeover.at, nodes: vec![takeover.voter] }
}

impl Node {
    /// Continues as the only voter, at an admin's request.
    pub(super) fn take_over(
        &mut self,
        now: Instant,
        id: RequestId,
        (signed, as_is): (SignedTakeover, bool),
        person: String,
    ) {
        if let Err(failure) = self.begin_takeover(now, id, (signed, as_is), person) {
            self.outputs.push_back(Output::Response(id, Err(failure)));
        }
    }

    fn begin_takeover(
        &mut self,
        now: Instant,
        id: RequestId,
        (signed, as_is): (SignedTakeover, bool),
        person: String,
    ) -> Result<(), OperationError> {
        let takeover = signed.verify(self.config.mesh);
        let takeover = takeover.map_err(|error| OperationError::Refused(error.to_string()))?;
        self.check_takeover(&takeover).map_err(OperationError::Refused)?;
        if !as_is {
            self.catch_up(now, &takeover)?;
        }
        let after = self.cluster().applied();
        let command = ClusterCommand::TakeOver { takeover: signed.clone(), person };
        let number = self.requests.add(now, Requester::User(id), after, command.clone());
        let number = number.ok_or(OperationError::Busy)?;
        let command = self.sign(number, after, command);
        let command = LogCommand { signed: command, at: self.wall_clock, refusal: None };
        let voter = self.create_sole_voter(now, (&takeover, &signed), command);
        self.voter = Some(voter.map_err(OperationError::Refused)?);
        self.takeover = Some(signed);
        self.trust_takeover(now, &takeover);
        self.collect_voter(now);
        Ok(())
    }

    /// Creates the only voter of the mesh, whose log continues from the state that this node has.
    fn create_sole_voter(
        &mut self,
        now: Instant,
        (takeover, signed): (&Takeover, &SignedTakeover),
        command: LogCommand,
    ) -> Result<Voter, String> {
        let settings = VoterConfig::with_tail(self.rng.next_u64(), self.config.log_tail);
        // Everything is written in one batch, so that a crash leaves either the old log or the new
        // one.
        let mut writes = self.log_deletion_writes();
        writes.push((DiskKey::Takeover, Some(codec::encode(signed).into())));
        let start = TakeoverStart {
            voter: VoterId(takeover.at.0),
            node: self.config.node,
            at: takeover.at,
            // Above every term that the lost voters or an earlier takeover can have used.
            term: Term(takeover.at.0),
            command: codec::encode(&command),
            extra_writes: writes,
        };
        let cluster = self.replica.cluster();
        Voter::take_over(settings, start, now, |voters| {
            codec::encode(&cluster.continued_at(takeover.at, voters))
        })
        .map_err(|error| error.to_string())
    }

    /// Checks that the mesh needs a takeover, and that this node is the right one.
    fn check_takeover(&self, takeover: &Takeover) -> Result<(), String> {
        let cluster = self.cluster();
        if takeover.voter != self.config.node || !self.is_member() || !self.is_incarnation_durable {
            return Err("the takeover is for another server".to_owned());
        }
        if takeover.at <= self.log_floor() || takeover.lost.contains(&self.config.node) {
            return Err("the takeover is too old; run baton recover again".to_owned());
        }
        if self.leader.is_some() {
            return Err("the mesh still has a majority of its voters, and needs no takeover; to remove a server: baton server \
                        remove"
                .to_owned());
        }
        let is_unaccounted_for = |node: &NodeId| {
            *node != self.config.node
                && !self.sessions.is_member(*node)
                && !takeover.lost.contains(node)
        };
        if let Some((node, author)) = self.cut_off_by(&takeover.lost) {
            return Err(format!(
                "{0} was cut off by order of {1}. Switch {0} off as well, and add --off {0}",
                cluster.node_name(node),
                cluster.node_name(author)
            ));
        }
        match cluster.voters().voters.values().copied().find(is_unaccounted_for) {
            Some(unreachable) => Err(format!(
                "{0} votes and does not answer. Switch it on, or state that it is off for good: --off {0}",
                cluster.node_name(unreachable)
            )),
            None => Ok(()),
        }
    }

    /// Fetches later log entries from the member that has the most, so that none is lost. The
    /// takeover is rejected until they have arrived.
    fn catch_up(&mut self, now: Instant, takeover: &Takeover) -> Result<(), OperationError> {
        let ahead = self.most_advanced_member(&takeover.lost);
        self.entries_from = ahead.map(|(node, _)| node);
        let Some((node, index)) = ahead else { return Ok(()) };
        self.replica.handle(now, replica::Input::Ahead(node, index));
        Err(OperationError::Conflict(format!(
            "{0} claims to know later changes, which this server tries to fetch. Repeat the command. If that does not help: run it \
             on {0}, or go on without these changes by --as-is",
            self.cluster().node_name(node)
        )))
    }

    /// Returns the connected member with the newest state, if it is newer than that of this node.
    fn most_advanced_member(&self, lost: &BTreeSet<NodeId>) -> Option<(NodeId, LogIndex)> {
        let heads = self.gossip.heads().filter(|(node, _)| !lost.contains(node));
        let newest = heads.max_by_key(|(_, index)| *index);
        newest.filter(|(_, index)| *index > self.cluster().applied())
    }

    /// Follows a takeover by another node. Its state replaces that of this node, even if this node
    /// knows later entries.
    pub(super) fn handle_takeover(&mut self, now: Instant, from: NodeId, signed: SignedTakeover) {
        let takeover = match signed.verify(self.config.mesh) {
            Ok(takeover) => takeover,
            Err(error) => return self.hang_up(from, error.to_string()),
        };
        // If this node took over and then lost its disk, an admin must run the takeover again.
        let is_own = takeover.voter == self.config.node;
        if takeover.at <= self.log_floor() || is_own {
            if is_own && self.takeover.is_none() {
                self.persist_takeover(signed);
            }
            return;
        }
        if self.voter.is_some() {
            self.retire_voter(now);
        }
        self.persist_takeover(signed);
        self.trust_takeover(now, &takeover);
        self.broadcast_takeover();
    }

    fn persist_takeover(&mut self, signed: SignedTakeover) {
        let value = codec::encode(&signed);
        self.persist(BatchOwner::Nobody, vec![(DiskKey::Takeover, Some(value.into()))]);
        self.takeover = Some(signed);
    }

    /// Trusts only the voter of a takeover, until this node has that voter's state.
    fn trust_takeover(&mut self, now: Instant, takeover: &Takeover) {
        self.config.voters = voters_after(takeover);
        self.leader_term = Term(0);
        self.set_leader(now, None);
    }

    /// Returns the log index above which the next takeover must begin. Of several takeovers, the
    /// one with the highest index counts.
    pub fn log_floor(&self) -> LogIndex {
        let signed = self.takeover.as_ref();
        let last = signed.and_then(|signed| signed.verify(self.config.mesh).ok());
        let last = last.map_or(LogIndex(0), |takeover| takeover.at);
        self.cluster().applied().max(self.config.voters.as_of).max(last)
    }

    /// Sends the last takeover to all members.
    pub(super) fn broadcast_takeover(&mut self) {
        let members: Vec<_> = self.sessions.members().collect();
        for member in members {
            self.send_takeover(member);
        }
    }

    /// Sends the last takeover to a member, which may have been away when it happened.
    pub(super) fn send_takeover(&mut self, to: NodeId) {
        let Some(signed) = self.takeover.clone() else { return };
        // This node announces its own takeover only once the new log is on disk. A crash before
        // that would leave a mesh that trusts nobody.
        let is_own = self.config.voters.nodes == [self.config.node];
        if !is_own || self.cluster().voters().has_vote(self.config.node) && self.leader.is_some() {
            self.send(to, &Message::Takeover(signed));
        }
    }
}
