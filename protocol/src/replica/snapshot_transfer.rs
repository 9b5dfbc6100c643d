//! Transfer of snapshots between replicas, piece by piece.

use std::sync::Arc;

use super::{LogMessage, Output, RESPONSE_TIMEOUT, Replica};
use baton_base::id::{ChunkHash, LogIndex, NodeId};
use baton_base::limits::SNAPSHOT_PIECE_BYTES;
use baton_base::time::Instant;
use baton_mesh::consensus::SNAPSHOT_BYTES_MAX;

/// Snapshot: its log index, the hash of its bytes, and the bytes.
pub(super) type OfferedSnapshot = (LogIndex, ChunkHash, Arc<[u8]>);

/// Snapshot that is being fetched.
#[derive(Debug)]
pub(super) struct Download {
    pub(super) from: NodeId,
    index: LogIndex,
    hash: ChunkHash,
    length: u64,
    bytes: Vec<u8>,
    /// Whether the consensus has asked for it.
    for_consensus: bool,
    pub(super) deadline: Instant,
}

impl Replica {
    /// Returns the state as a snapshot, which other nodes may fetch from now on.
    pub fn snapshot(&mut self) -> OfferedSnapshot {
        let (hash, bytes) = self.state.snapshot().clone();
        let offer = (self.cluster().applied(), hash, bytes);
        self.offered_snapshot = Some(offer.clone());
        offer
    }

    /// Offers `bytes` to other nodes as a snapshot, such as that of the consensus.
    pub fn offer(&mut self, index: LogIndex, hash: ChunkHash, bytes: Arc<[u8]>) {
        self.offered_snapshot = Some((index, hash, bytes));
    }

    pub(super) fn serve_piece(&mut self, to: NodeId, hash: ChunkHash, offset: u64) {
        let offered =
            self.offered_snapshot.as_ref().filter(|(_, offered_hash, _)| *offered_hash == hash);
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = offered.and_then(|(_, _, bytes)| bytes.get(start..)).unwrap_or_default();
        let bytes = rest.get(..rest.len().min(SNAPSHOT_PIECE_BYTES)).unwrap_or_default().to_vec();
        self.outputs.push_back(Output::Send(to, LogMessage::Piece { hash, offset, bytes }));
    }

    pub(super) fn start_download(
        &mut self,
        now: Instant,
        from: NodeId,
        index: LogIndex,
        hash: ChunkHash,
        length: u64,
        for_consensus: bool,
    ) {
        if self.download.as_ref().is_some_and(|it| it.hash == hash && it.from == from) {
            return;
        }
        self.drop_download();
        if length > SNAPSHOT_BYTES_MAX {
            return;
        }
        let deadline = now.after(RESPONSE_TIMEOUT * 5);
        let bytes = Vec::new();
        self.download =
            Some(Download { from, index, hash, length, bytes, for_consensus, deadline });
        self.outputs.push_back(Output::Send(from, LogMessage::PullPiece { hash, offset: 0 }));
    }

    pub(super) fn drop_download(&mut self) {
        if let Some(dropped) = self.download.take().filter(|download| download.for_consensus) {
            self.outputs.push_back(Output::Fetched(dropped.index, None));
        }
    }

    pub(super) fn handle_piece(
        &mut self,
        now: Instant,
        from: NodeId,
        hash: ChunkHash,
        offset: u64,
        bytes: &[u8],
    ) {
        let Some(download) = &mut self.download else { return };
        let received_bytes = download.bytes.len() as u64;
        if download.from != from || download.hash != hash || offset != received_bytes {
            return;
        }
        let exceeds_length = received_bytes + bytes.len() as u64 > download.length;
        if exceeds_length || (bytes.is_empty() && received_bytes < download.length) {
            return self.drop_download();
        }
        download.bytes.extend_from_slice(bytes);
        download.deadline = now.after(RESPONSE_TIMEOUT * 5);
        let offset = download.bytes.len() as u64;
        if offset < download.length {
            let next_request = LogMessage::PullPiece { hash, offset };
            return self.outputs.push_back(Output::Send(from, next_request));
        }
        self.finish_download(now);
    }

    fn finish_download(&mut self, now: Instant) {
        let Some(download) = self.download.take() else { return };
        let is_intact = blake3::hash(&download.bytes) == download.hash.0;
        if download.for_consensus {
            let bytes = is_intact.then_some(download.bytes);
            self.outputs.push_back(Output::Fetched(download.index, bytes));
        } else if is_intact {
            self.install(now, download.index, &download.bytes);
            if self.cluster().awaits_new_log() {
                self.compared.insert(download.from);
            } else if self.cluster().mesh().is_some() {
                self.pull(now, download.from);
            }
        }
    }
}
