//! Creating and fetching Raft snapshots.
//!
//! A local snapshot allows the log to be compacted. A snapshot from the leader replaces entries
//! that the leader has already compacted. Only the hash and length pass through raft-rs. The bytes
//! are fetched like any other content, verified, made durable, and then installed.

use std::sync::Arc;

use super::config::SNAPSHOT_TIMEOUT_TICKS;
use super::disk_records::{write_hard_state, write_snapshot};
use super::event::{DropReason, Output};
use super::message::{MessageBody, SnapshotMeta, VoterMessage};
use super::outbox::PendingStep;
use super::raft_types::{ProgressState, SnapshotStatus};
use super::ready::delete_entries;
use super::voter::Voter;
use super::voter_set::VoterSet;
use baton_base::id::{ChunkHash, LogIndex, NodeId, Term, VoterId};
use baton_base::limits::LOG_TAIL_BYTES;

/// Snapshot requested from the code that drives the voter, with the term and membership at its
/// index.
#[derive(Debug)]
pub(super) struct SnapshotRequest {
    index: LogIndex,
    term: u64,
    members: VoterSet,
}

/// Snapshot offered by the leader, while its bytes are being fetched.
#[derive(Debug)]
pub(super) struct SnapshotFetch {
    meta: SnapshotMeta,
    offer: VoterMessage,
}

impl Voter {
    /// Returns the latest snapshot, for nodes that fetch its bytes from here.
    pub fn snapshot(&self) -> Option<(&SnapshotMeta, &Arc<[u8]>)> {
        self.raft.store().latest_snapshot()
    }

    /// Requests a snapshot if the log has grown long, or if the latest one is too old for a member.
    /// The state machine may be ahead of this log and not answer, so each later entry repeats the
    /// request. Otherwise the log would fill up and take no more proposals.
    pub(super) fn request_snapshot_if_due(&mut self) {
        let applied_index = self.applied_index();
        let snapshot_index = self.raft.store().snapshot_index();
        let is_interval_reached =
            applied_index.0.saturating_sub(snapshot_index.0) >= self.config.snapshot_interval;
        let is_due = is_interval_reached
            || (applied_index > snapshot_index && self.raft.store().bytes() >= LOG_TAIL_BYTES);
        let is_outdated = self.raft.store().take_outdated() && applied_index > snapshot_index;
        let is_already_requested =
            self.snapshot_request.as_ref().is_some_and(|request| request.index == applied_index);
        if is_already_requested || self.outbox.is_installing_snapshot() || !(is_due || is_outdated)
        {
            return;
        }
        let Ok(term) = self.raft.raft.raft_log.term(applied_index.0) else { return };
        self.snapshot_request =
            Some(SnapshotRequest { index: applied_index, term, members: self.members.clone() });
        self.push(Output::CreateSnapshot { at: applied_index });
    }

    pub(super) fn on_snapshot_ready(&mut self, index: LogIndex, data: Vec<u8>) {
        let Some(request) = self.snapshot_request.take_if(|request| request.index == index) else {
            return self.count_dropped(DropReason::Unrequested);
        };
        let meta = SnapshotMeta {
            index,
            term: Term(request.term),
            members: request.members,
            hash: ChunkHash(*blake3::hash(&data).as_bytes()),
            length: data.len() as u64,
        };
        let mut writes = vec![write_snapshot(&meta, &data)];
        let retained_entries = self.config.retained_entries;
        delete_entries(
            &mut writes,
            self.raft.mut_store().compact(meta, data.into(), retained_entries),
        );
        // `restore` refuses a snapshot that is newer than the stored commit index.
        writes.push(write_hard_state(&self.raft.raft.hard_state()));
        let term = self.raft.raft.term;
        self.persist(PendingStep { term, ..PendingStep::default() }, writes);
    }

    /// Returns whether raft-rs would install this snapshot, so that its bytes are needed.
    pub(super) fn must_fetch(&self, term: u64, meta: &SnapshotMeta) -> bool {
        let raft = &self.raft.raft;
        let has_last_entry = raft.raft_log.match_term(meta.index.0, meta.term.0);
        term >= raft.term && meta.index.0 > raft.raft_log.committed && !has_last_entry
    }

    /// Requests the bytes of the snapshot in `offer`. Each offer repeats the request, because a
    /// broken stream may have ended the previous fetch.
    pub(super) fn fetch(&mut self, from: NodeId, offer: VoterMessage) {
        let MessageBody::Snapshot(meta) = &offer.body else { return };
        let meta = meta.clone();
        let (index, hash, length) = (meta.index, meta.hash, meta.length);
        self.push(Output::FetchSnapshot { from, index, hash, length });
        self.snapshot_fetch = Some(SnapshotFetch { meta, offer });
    }

    pub(super) fn on_snapshot_fetched(&mut self, index: LogIndex, data: Vec<u8>) {
        let pending_fetch = self.snapshot_fetch.take_if(|fetch| fetch.meta.index == index);
        let Some(SnapshotFetch { meta, offer }) = pending_fetch else {
            return self.count_dropped(DropReason::Unrequested);
        };
        if !meta.matches(&data) {
            self.count_dropped(DropReason::Unrequested);
            return self.report_snapshot_lost(&offer);
        }
        // The log may have moved past this snapshot meanwhile. raft-rs then only reports its
        // position.
        if self.must_fetch(offer.term, &meta) {
            self.incoming_snapshot = Some((meta, data.into()));
        }
        self.step(&offer);
    }

    pub(super) fn on_snapshot_failed(&mut self, index: LogIndex) {
        let pending_fetch = self.snapshot_fetch.take_if(|fetch| fetch.meta.index == index);
        if let Some(SnapshotFetch { offer, .. }) = pending_fetch {
            self.report_snapshot_lost(&offer);
        }
    }

    fn report_snapshot_lost(&mut self, offer: &VoterMessage) {
        self.send_body(offer.from, offer.term, MessageBody::SnapshotLost);
    }

    /// Reports unanswered snapshot offers as lost, so that raft-rs repeats them.
    pub(super) fn expire_snapshot_offers(&mut self) {
        if !self.is_raft_leader() {
            return self.snapshot_offer_ticks.clear();
        }
        let fetching_voters: Vec<VoterId> = self.fetching_members().collect();
        self.snapshot_offer_ticks.retain(|voter, _| fetching_voters.contains(voter));
        for voter in fetching_voters {
            let ticks = self.snapshot_offer_ticks.entry(voter).or_default();
            *ticks += 1;
            if *ticks >= SNAPSHOT_TIMEOUT_TICKS {
                *ticks = 0;
                self.raft.report_snapshot(voter.0, SnapshotStatus::Failure);
            }
        }
    }

    fn fetching_members(&self) -> impl Iterator<Item = VoterId> + '_ {
        let raft_progress = self.raft.raft.prs().iter();
        let fetching =
            raft_progress.filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        fetching.map(|(id, _)| VoterId(*id))
    }
}
