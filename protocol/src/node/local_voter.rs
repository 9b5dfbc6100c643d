//! Starts and stops this node's voter, which is its participant in the consensus.

use crate::node::{BatchOwner, Node};
use crate::wire::Message;
use baton_base::collect::CollectTree as _;
use baton_base::disk::{DiskKey, Write};
use baton_base::id::{LogIndex, NodeId, VoterId};
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_leader::voters::VoterStep;
use baton_mesh::consensus::{self, Voter, VoterRole};

impl Node {
    /// Starts the voter that the log has allotted to this node, or stops a voter that the log no
    /// longer has.
    pub(super) fn reconcile_voter(&mut self, now: Instant) {
        let cluster = self.replica.cluster();
        let me = self.config.node;
        let allotted_id = cluster.members().get(&me).and_then(|member| member.voter);
        let id_in_voter_set =
            cluster.voters().all().find(|(_, node)| *node == me).map(|(id, _)| id);
        let Some(id) = id_in_voter_set.or(allotted_id) else {
            // A voter's id is the log index at which it was allotted. A state older than that index
            // says nothing about the voter, so the voter must not be stopped.
            let is_known = |voter: &Voter| self.cluster().applied().0 >= voter.id().0;
            if self.voter.as_ref().is_some_and(is_known) {
                self.removed_voter = self.voter.take().map(Voter::into_removed);
                self.retire_voter(now);
            }
            return;
        };
        let current_id = self.voter.as_ref().map(Voter::id);
        if current_id < Some(id) && self.may_become_voter(id) {
            self.become_voter(now, id);
        }
    }

    /// Returns whether this node may start the voter `id`.
    ///
    /// A voter that has already voted may have lost its log, with its disk or because the consensus
    /// library failed. It must not return under the same id with an empty log, because its vote
    /// could undo entries that it helped to commit. It is replaced, and then gets a new id. An
    /// incarnation (one run of the daemon) that the log has not confirmed may run on an old disk,
    /// so it does not become a voter either.
    fn may_become_voter(&self, id: VoterId) -> bool {
        let cluster = self.replica.cluster();
        let voters = cluster.voters();
        let was_voter = voters.voters.contains_key(&id) || voters.outgoing.contains_key(&id);
        let member = cluster.members().get(&self.config.node);
        let is_incarnation_confirmed =
            member.is_some_and(|member| member.incarnation == self.incarnation);
        is_incarnation_confirmed
            && (!was_voter || mutant::active(Mutant::LostVoterReturns))
            && self.failed_voter != Some(id)
    }

    /// Returns the voter that the log has for this node, if the node does not run it and never
    /// will.
    pub(super) fn lost_voter(&self) -> Option<VoterId> {
        let mut voters = self.cluster().voters().voters.iter();
        let (id, _) = voters.find(|(_, node)| **node == self.config.node)?;
        (self.voter.as_ref().map(Voter::id) < Some(*id)).then_some(*id)
    }

    fn become_voter(&mut self, now: Instant, id: VoterId) {
        self.delete_log();
        let voter_config = consensus::VoterConfig::with_snapshot_interval(
            self.rng.next_u64(),
            self.config.log_tail,
        );
        if let Ok(voter) = Voter::join(voter_config, id, self.config.node, now) {
            self.voter = Some(voter);
            self.sync_voter_ids(now);
            let connected_members: Vec<_> = self.sessions.members().collect();
            for node in connected_members {
                self.send_to_voter(now, consensus::Input::PeerConnected(node));
            }
        }
    }

    pub(super) fn retire_voter(&mut self, now: Instant) {
        self.voter = None;
        self.delete_log();
        self.handle_role_change(now, VoterRole::Follower { leader: self.leader });
    }

    /// Deletes what an earlier voter left on this disk. A new voter starts with an empty log.
    fn delete_log(&mut self) {
        let writes = self.log_deletion_writes();
        self.voter = None;
        self.persist(BatchOwner::Nobody, writes);
    }

    /// Returns the writes that delete everything that a voter has left on this disk.
    pub(super) fn log_deletion_writes(&mut self) -> Vec<Write> {
        let entries =
            core::mem::take(&mut self.stored_entry_indexes).into_iter().map(DiskKey::Entry);
        let keys_to_delete =
            [DiskKey::Voter, DiskKey::HardState, DiskKey::Snapshot].into_iter().chain(entries);
        keys_to_delete.map(|key| (key, None)).collect()
    }

    pub(super) fn track_entries(&mut self, writes: &[Write]) {
        for (key, value) in writes {
            match (key, value) {
                (DiskKey::Entry(index), Some(_)) => self.stored_entry_indexes.insert(*index),
                (DiskKey::Entry(index), None) => self.stored_entry_indexes.remove(index),
                _ => false,
            };
        }
    }

    pub(super) fn send_to_voter(&mut self, now: Instant, input: consensus::Input) {
        if let Some(voter) = &mut self.voter {
            voter.handle(now, input);
        }
    }

    /// Tells the voter which node each voter id belongs to, according to the log.
    pub(super) fn sync_voter_ids(&mut self, now: Instant) {
        let cluster = self.replica.cluster();
        let allotted_voters =
            cluster.members().iter().filter_map(|(node, it)| Some((it.voter?, *node)));
        let mut nodes_by_voter: std::collections::BTreeMap<_, _> = allotted_voters.collect_map();
        nodes_by_voter.extend(cluster.voters().all());
        if let Some(voter) = &mut self.voter {
            voter.handle(now, consensus::Input::VoterAddresses(nodes_by_voter));
        }
    }

    pub(super) fn change_voters(&mut self, now: Instant, step: VoterStep) {
        let input = match step {
            VoterStep::AddLearner(voter, node) => consensus::Input::AddLearner { voter, node },
            VoterStep::Replace { promote, remove } => {
                consensus::Input::ReplaceVoters { promote, remove }
            }
            VoterStep::TransferLeadership(voter) => consensus::Input::TransferLeadership(voter),
            VoterStep::Nominate(_) => return,
        };
        self.sync_voter_ids(now);
        self.send_to_voter(now, input);
    }

    pub(super) fn provide_snapshot(&mut self, now: Instant, at: LogIndex) {
        if self.replica.cluster().applied() == at {
            let (index, _, data) = self.replica.snapshot();
            let input = consensus::Input::SnapshotReady { index, data: data.to_vec() };
            if let Some(voter) = &mut self.voter {
                voter.handle(now, input);
            }
        }
    }

    /// Notifies a node that its voter was replaced while it was away, and returns whether that is
    /// so. The other voters no longer send the log to that node, so it would call elections
    /// forever.
    pub(super) fn dismiss_former_voter(&mut self, from: NodeId, voter: VoterId) -> bool {
        let cluster = self.cluster();
        // A voter's id is the log index at which it was allotted. An older state knows nothing
        // about the voter.
        let is_out_of_voter_set =
            cluster.applied().0 >= voter.0 && cluster.voters().node(voter).is_none();
        let may_be_allotted = cluster.members().get(&from).is_none_or(|it| it.voter == Some(voter));
        let is_dismissed = is_out_of_voter_set && !may_be_allotted;
        if is_dismissed {
            self.send(from, &Message::Dismissed(voter));
        }
        is_dismissed
    }

    /// Stops this node's voter if another voter says that it was replaced.
    pub(super) fn handle_dismissal(&mut self, now: Instant, from: NodeId, id: VoterId) {
        let Some(voter) = self.voter.as_ref().filter(|voter| voter.id() == id) else { return };
        let is_from_voter_set = voter.membership().all().any(|(_, node)| node == from);
        if is_from_voter_set && from != self.config.node {
            self.retire_voter(now);
        }
    }
}
