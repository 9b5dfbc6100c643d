//! Recovery from the loss of most voters (the nodes that keep the Raft log). In a *takeover*, which
//! the root key signs, one node continues as the only voter, and all other nodes follow it.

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
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::signed_command::LogCommand;

/// Returns the voters that all servers with an older state trust after a takeover.
pub(super) fn voters_after(takeover: &Takeover) -> KnownVoters {
    KnownVoters { as_of: takeover.start_index, nodes: vec![takeover.voter] }
}

impl Node {
    /// Continues as the only voter, at an admin's request.
    pub(super) fn take_over(
        &mut self,
        now: Instant,
        request_id: RequestId,
        (signed_takeover, skip_catch_up): (SignedTakeover, bool),
        admin_name: String,
    ) {
        if let Err(failure) =
            self.begin_takeover(now, request_id, (signed_takeover, skip_catch_up), admin_name)
        {
            self.outputs.push_back(Output::Response(request_id, Err(failure)));
        }
    }

    fn begin_takeover(
        &mut self,
        now: Instant,
        request_id: RequestId,
        (signed_takeover, skip_catch_up): (SignedTakeover, bool),
        admin_name: String,
    ) -> Result<(), OperationError> {
        let takeover = signed_takeover.verify(self.config.mesh);
        let takeover = takeover.map_err(|error| OperationError::refused(error.to_string()))?;
        self.check_takeover(&takeover).map_err(OperationError::refused)?;
        if !skip_catch_up {
            self.catch_up(now, &takeover)?;
        }
        let applied_index = self.cluster().applied();
        let command =
            ClusterCommand::TakeOver { takeover: signed_takeover.clone(), person: admin_name };
        let request_number =
            self.requests.add(now, Requester::User(request_id), applied_index, command.clone());
        let request_number = request_number.ok_or(OperationError::Busy)?;
        self.begin_new_log(now, (&takeover, signed_takeover), request_number, command)
            .map_err(OperationError::refused)
    }

    /// Continues as the only voter, with `command` as the first entry.
    pub(super) fn begin_new_log(
        &mut self,
        now: Instant,
        (takeover, signed_takeover): (&Takeover, SignedTakeover),
        request_number: u64,
        command: ClusterCommand,
    ) -> Result<(), String> {
        let signed = self.sign(request_number, self.cluster().applied(), command);
        let log_command = LogCommand { signed, at: self.wall_clock, rejection: None };
        self.voter =
            Some(self.create_sole_voter(now, (takeover, &signed_takeover), log_command)?);
        self.takeover = Some(signed_takeover);
        self.trust_takeover(now, takeover);
        self.drain_voter_outputs(now);
        Ok(())
    }

    /// Creates the only voter of the mesh, whose log continues from the state that this node has.
    fn create_sole_voter(
        &mut self,
        now: Instant,
        (takeover, signed_takeover): (&Takeover, &SignedTakeover),
        log_command: LogCommand,
    ) -> Result<Voter, String> {
        let voter_config =
            VoterConfig::with_snapshot_interval(self.rng.next_u64(), self.config.log_tail);
        // Everything is written in one batch, so that a crash leaves either the old log or the new
        // one.
        let mut writes = self.log_deletion_writes();
        writes.push((DiskKey::Takeover, Some(codec::encode(signed_takeover).into())));
        let start = TakeoverStart {
            // A voter's id is the log index at which it was created, so no earlier voter has had
            // this one.
            voter: VoterId(takeover.start_index.0),
            node: self.config.node,
            index: takeover.start_index,
            // Above every term that the lost voters or an earlier takeover can have used.
            term: Term(takeover.start_index.0),
            command: codec::encode(&log_command),
            extra_writes: writes,
        };
        let cluster = self.replica.cluster();
        Voter::take_over(voter_config, start, now, |voters| {
            let mut state = cluster.continued_at(takeover.start_index, voters);
            self.config.operator.iter().for_each(|signer| state.sign_unsigned_releases(signer));
            codec::encode(&state)
        })
        .map_err(|error| error.to_string())
    }

    /// Checks that the mesh needs a takeover, and that this node is the right one.
    fn check_takeover(&self, takeover: &Takeover) -> Result<(), String> {
        let cluster = self.cluster();
        if takeover.voter != self.config.node || !self.is_member() || !self.is_incarnation_durable {
            return Err("the takeover is for another server".to_owned());
        }
        if takeover.start_index <= self.takeover_index_floor()
            || takeover.lost_servers.contains(&self.config.node)
        {
            return Err("the takeover is too old; run baton recover again".to_owned());
        }
        if self.leader.is_some() {
            return Err("the mesh still has a majority of its voters, and needs no takeover; to remove a server: baton server \
                        remove"
                .to_owned());
        }
        // Each voter must be this node, be connected, or be declared lost by the admin.
        let is_unaccounted_for = |node: &NodeId| {
            *node != self.config.node
                && !self.sessions.is_member(*node)
                && !takeover.lost_servers.contains(node)
        };
        if let Some((node, author)) = self.find_cut_off_by_lost_server(&takeover.lost_servers) {
            return Err(format!(
                "{0} was cut off by order of {1}. Switch {0} off as well, and add --off {0}",
                cluster.node_name(node),
                cluster.node_name(author)
            ));
        }
        match cluster.voters().voters.values().copied().find(is_unaccounted_for) {
            Some(unreachable) => Err(format!(
                "{0} votes and does not answer. Switch it on, or state that it is off for good: \
                 --off {0}",
                cluster.node_name(unreachable)
            )),
            None => Ok(()),
        }
    }

    /// Fetches later log entries from the member that has the most, so that none is lost. The
    /// takeover is rejected until they have arrived.
    fn catch_up(&mut self, now: Instant, takeover: &Takeover) -> Result<(), OperationError> {
        let catch_up_source = self.most_advanced_member(&takeover.lost_servers);
        self.catch_up_source = catch_up_source.map(|(node, _)| node);
        let Some((node, index)) = catch_up_source else { return Ok(()) };
        self.replica.handle(now, replica::Input::Ahead(node, index));
        Err(OperationError::conflict(format!(
            "{0} claims to know later changes, which this server tries to fetch. Repeat the \
             command. If that does not help: run it on {0}, or go on without these changes by \
             --as-is",
            self.cluster().node_name(node)
        )))
    }

    /// Returns the connected member with the newest state, if it is newer than that of this node.
    fn most_advanced_member(&self, lost_servers: &BTreeSet<NodeId>) -> Option<(NodeId, LogIndex)> {
        let last_indexes = self.gossip.heads().filter(|(node, _)| !lost_servers.contains(node));
        let most_advanced = last_indexes.max_by_key(|(_, index)| *index);
        most_advanced.filter(|(_, index)| *index > self.cluster().applied())
    }

    /// Follows a takeover by another node. Its state replaces that of this node, even if this node
    /// knows later entries.
    pub(super) fn handle_takeover(
        &mut self,
        now: Instant,
        from: NodeId,
        signed_takeover: SignedTakeover,
    ) {
        let takeover = match signed_takeover.verify(self.config.mesh) {
            Ok(takeover) => takeover,
            Err(error) => return self.hang_up(from, error.to_string()),
        };
        // If this node took over and then lost its disk, an admin must run the takeover again.
        let is_own_takeover = takeover.voter == self.config.node;
        // Ignore a takeover that is not newer than what this node knows.
        if takeover.start_index <= self.takeover_index_floor() || is_own_takeover {
            if is_own_takeover && self.takeover.is_none() {
                self.persist_takeover(signed_takeover);
            }
            return;
        }
        if self.voter.is_some() {
            self.retire_voter(now);
        }
        self.persist_takeover(signed_takeover);
        self.trust_takeover(now, &takeover);
        self.broadcast_takeover();
    }

    fn persist_takeover(&mut self, signed_takeover: SignedTakeover) {
        let value = codec::encode(&signed_takeover);
        self.persist(BatchOwner::Nobody, vec![(DiskKey::Takeover, Some(value.into()))]);
        self.takeover = Some(signed_takeover);
    }

    /// Trusts only the voter of a takeover, until this node has that voter's state.
    fn trust_takeover(&mut self, now: Instant, takeover: &Takeover) {
        self.config.token_voters = voters_after(takeover);
        self.leader_term = Term(0);
        self.set_leader(now, None);
    }

    /// Returns the log index above which the next takeover must begin. Of several takeovers, the
    /// one with the highest index counts.
    pub fn takeover_index_floor(&self) -> LogIndex {
        let signed_takeover = self.takeover.as_ref();
        let last_takeover = signed_takeover
            .and_then(|signed_takeover| signed_takeover.verify(self.config.mesh).ok());
        let last_takeover_index =
            last_takeover.map_or(LogIndex(0), |takeover| takeover.start_index);
        self.cluster().applied().max(self.config.token_voters.as_of).max(last_takeover_index)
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
        let Some(signed_takeover) = self.takeover.clone() else { return };
        // This node announces its own takeover only once the new log is on disk, which is so when
        // it has a vote and knows a leader. A crash before that would leave a mesh that trusts
        // nobody.
        let is_own_takeover = self.config.token_voters.nodes == [self.config.node];
        if !is_own_takeover
            || self.cluster().voters().has_vote(self.config.node) && self.leader.is_some()
        {
            self.send(to, &Message::Takeover(signed_takeover));
        }
    }
}
