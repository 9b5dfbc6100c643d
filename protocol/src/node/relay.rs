//! Spreads the log through a large mesh from neighbor to neighbor, so that the leader need not send
//! each entry to each node.
//!
//! The leader signs the new entries in batches, and sends them to its neighbors. Every other node
//! pulls them from a neighbor whose digest (its periodic gossip message) shows a longer log. A
//! batch is valid only with the signature of a voter, so a node still trusts only voters. If its
//! neighbors do not supply the entries, a node pulls them from a voter.

use core::time::Duration;
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::replica::{self, LogMessage};
use crate::wire::Message;
use baton_base::codec;
use baton_base::id::{LogIndex, MeshId, NodeId};
use baton_base::limits::CONTROL_FRAME_BYTES_MAX;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::trust::key::Signature;
use baton_mesh::trust::key::{self, SecretKey, SignaturePurpose};

/// Number of batches that are cached for the neighbors, which covers several seconds.
const BATCHES_MAX: usize = 16;

/// Maximum size of the batches in one response. Any single batch is smaller.
const RESPONSE_BYTES_MAX: usize = CONTROL_FRAME_BYTES_MAX * 3 / 4;

/// Time after which a request goes to another neighbor.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Time that the neighbors have to deliver the entries that a voter has announced.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);

/// Committed entries with the signature of the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedBatch {
    /// Leader that has signed.
    pub signer: NodeId,
    /// Encoded mesh id, index of the first entry, and entries.
    #[serde(with = "codec::InnerFrame")]
    pub bytes: Vec<u8>,
    /// Signature of `bytes`.
    pub signature: Signature,
}

impl SignedBatch {
    pub(super) fn sign(
        key: &SecretKey,
        mesh: MeshId,
        first_index: LogIndex,
        entries: &[CommittedEntry],
    ) -> Self {
        let bytes = codec::encode(&(mesh, first_index, entries));
        let signature = key.sign(SignaturePurpose::Batch, &bytes);
        Self { signer: NodeId(key.public()), bytes, signature }
    }

    /// Returns the index of the first entry and the entries, if the signature is valid for this
    /// mesh.
    fn verify(&self, mesh: MeshId) -> Option<(LogIndex, Vec<CommittedEntry>)> {
        key::verify(&self.signer.0, SignaturePurpose::Batch, &self.bytes, &self.signature).ok()?;
        let (signed_mesh, first_index, entries): (MeshId, _, _) =
            codec::decode(&self.bytes).ok()?;
        (signed_mesh == mesh).then_some((first_index, entries))
    }
}

/// State of one node as a relay.
#[derive(Debug, Default)]
pub(super) struct Relay {
    /// Latest batches, each with the index of its last entry.
    batches: VecDeque<(LogIndex, SignedBatch)>,
    /// Neighbor with an open request, and the deadline for its response.
    pending_request: Option<(NodeId, Instant)>,
    /// Voter with a longer log, its last index, and the time from which this node pulls from that
    /// voter directly.
    fallback: Option<(NodeId, LogIndex, Instant)>,
}

impl Relay {
    fn insert(&mut self, first_index: LogIndex, entry_count: usize, batch: SignedBatch) {
        let last_index =
            LogIndex(first_index.0.saturating_add(entry_count as u64).saturating_sub(1));
        if self.batches.back().is_none_or(|(newest_index, _)| last_index > *newest_index) {
            self.batches.push_back((last_index, batch));
        }
        if self.batches.len() > BATCHES_MAX {
            self.batches.pop_front();
        }
    }

    /// Returns the batches with entries after an index, as many as fit into one response.
    pub(super) fn batches_after(&self, index: LogIndex) -> Vec<SignedBatch> {
        let mut bytes = 0;
        let newer_batches = self
            .batches
            .iter()
            .filter(|(last_index, _)| *last_index > index)
            .map(|(_, batch)| batch);
        let fits = |batch: &&SignedBatch| {
            bytes += batch.bytes.len();
            bytes <= RESPONSE_BYTES_MAX
        };
        newer_batches.take_while(fits).cloned().collect()
    }
}

impl Node {
    /// Sends new entries as the leader: to all followers in a small mesh, and to the neighbors in a
    /// large one.
    pub(super) fn spread_entries(&mut self, first_index: LogIndex, entries: Vec<CommittedEntry>) {
        let (receivers, message): (Vec<_>, _) = if self.swarm.is_large_mesh() {
            let batch =
                SignedBatch::sign(&self.config.key, self.config.mesh, first_index, &entries);
            self.relay.insert(first_index, entries.len(), batch.clone());
            (self.swarm.neighbors().collect(), Message::Batches(vec![batch]))
        } else {
            (
                self.sessions.members().collect(),
                Message::Log(LogMessage::Entries { first: first_index, entries }),
            )
        };
        for to in receivers {
            // Voters get the entries from the consensus.
            if !self.cluster().is_voter(to) {
                self.send(to, &message);
            }
        }
    }

    /// Fetches missing entries after the digest of `node` has shown that its log ends at `index`.
    pub(super) fn handle_head(&mut self, now: Instant, node: NodeId, index: LogIndex) {
        let applied_index = self.cluster().applied();
        if index <= applied_index || !self.follows_log() {
            return;
        }
        let has_relays =
            self.swarm.is_large_mesh() && self.swarm.neighbors().any(|it| !self.is_voter(it));
        let is_awaiting = self.relay.pending_request.is_some_and(|(_, deadline)| now < deadline);
        match (self.is_voter(node), has_relays) {
            (true, false) => self.replica.handle(now, replica::Input::Ahead(node, index)),
            (true, true) => {
                _ = self.relay.fallback.get_or_insert((node, index, now.after(RELAY_TIMEOUT)))
            }
            (false, true) if !is_awaiting => {
                self.relay.pending_request = Some((node, now.after(RESPONSE_TIMEOUT)));
                self.send(node, &Message::PullBatches(applied_index));
            }
            (false, _) => {}
        }
    }

    /// Pulls from a voter the entries that the neighbors have not delivered in time.
    pub(super) fn wake_relay(&mut self, now: Instant) {
        let overdue = self.relay.fallback.take_if(|(.., pull_at)| now >= *pull_at);
        if let Some((voter, index, _)) = overdue.filter(|(voter, ..)| self.accepts_log_from(*voter))
        {
            self.replica.handle(now, replica::Input::Ahead(voter, index));
        }
    }

    /// Applies the batches that a voter has signed and that continue the log of this node.
    pub(super) fn handle_batches(&mut self, now: Instant, from: NodeId, batches: Vec<SignedBatch>) {
        self.relay.pending_request.take_if(|(asked_node, _)| *asked_node == from);
        for batch in batches.into_iter().take(BATCHES_MAX) {
            let voter = batch.signer;
            // A voter that was cut off remains a voter until the log has replaced it. Another
            // member could still deliver its batches.
            let is_trusted = self.accepts_log_from(voter) && !self.removals.contains(voter);
            let verified_batch = is_trusted.then(|| batch.verify(self.config.mesh)).flatten();
            let next_index = self.cluster().applied().next();
            let Some((first_index, entries)) =
                verified_batch.filter(|(first_index, _)| *first_index <= next_index)
            else {
                return;
            };
            self.relay.insert(first_index, entries.len(), batch);
            let message = LogMessage::Entries { first: first_index, entries };
            self.replica.handle(now, replica::Input::Message(voter, message));
        }
    }
}
