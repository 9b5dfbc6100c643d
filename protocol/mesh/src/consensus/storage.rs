//! The in-memory log, as raft-rs reads it.
//!
//! Everything in it has also been emitted in a write batch. The outbox tracks which of those
//! batches are durable.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::message::SnapshotMeta;
use super::raft_types::{
    GetEntriesContext, RaftEntry, RaftError, RaftHardState, RaftSnapshot, RaftState, Storage,
    StorageError,
};
use baton_base::id::{LogIndex, VoterId};
use baton_base::limits::LOG_TAIL_BYTES;

/// Tail of the log and the latest snapshot.
#[derive(Debug, Default)]
pub(super) struct LogStore {
    /// Hard state at startup. raft-rs keeps its own copy from then on.
    initial_hard_state: RaftHardState,
    /// Index and term of the entry before the first one in `entries`.
    base: (u64, u64),
    entries: VecDeque<RaftEntry>,
    /// Bytes of the commands in `entries`.
    bytes: usize,
    snapshot: Option<(SnapshotMeta, Arc<[u8]>)>,
    /// Set when a member needs a newer snapshot than the latest one.
    snapshot_outdated: Cell<bool>,
}

/// Removed entries, which must be deleted from the disk.
pub(super) type RemovedEntries = RangeInclusive<u64>;

impl LogStore {
    /// Creates a store from restored state. `entries` must follow `base` without a gap.
    pub(super) fn new(
        hard_state: RaftHardState,
        base: (u64, u64),
        entries: VecDeque<RaftEntry>,
        snapshot: Option<(SnapshotMeta, Arc<[u8]>)>,
    ) -> Self {
        let bytes = entries.iter().map(|entry| entry.data.len()).sum();
        Self {
            initial_hard_state: hard_state,
            base,
            entries,
            bytes,
            snapshot,
            snapshot_outdated: Cell::new(false),
        }
    }

    pub(super) fn snapshot_index(&self) -> LogIndex {
        self.snapshot.as_ref().map_or(LogIndex(0), |(meta, _)| meta.index)
    }

    pub(super) fn latest_snapshot(&self) -> Option<(&SnapshotMeta, &Arc<[u8]>)> {
        self.snapshot.as_ref().map(|(meta, data)| (meta, data))
    }

    /// Returns whether a member needs a newer snapshot, and resets the flag.
    pub(super) fn take_outdated(&self) -> bool {
        self.snapshot_outdated.take()
    }

    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn last_entry_index(&self) -> u64 {
        self.base.0 + self.len()
    }

    /// Appends `entries`, replacing all from the first new index on.
    pub(super) fn append(&mut self, entries: &[RaftEntry]) -> RemovedEntries {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            // An empty range: nothing is removed.
            return RangeInclusive::new(1, 0);
        };
        let old_last_index = self.last_entry_index();
        let kept_count = first.index.saturating_sub(self.base.0 + 1);
        let kept_count = usize::try_from(kept_count).unwrap_or(usize::MAX).min(self.entries.len());
        let replaced_sizes = self.entries.drain(kept_count..).map(|entry| entry.data.len());
        self.bytes -= replaced_sizes.sum::<usize>();
        self.bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
        RangeInclusive::new(last.index + 1, old_last_index)
    }

    /// Replaces the whole log by a snapshot from the leader.
    pub(super) fn install(&mut self, meta: SnapshotMeta, data: Arc<[u8]>) -> RemovedEntries {
        // The entry at `base` may still be on disk, where `restore` looks for its term. Delete it
        // too.
        let removed = RangeInclusive::new(self.base.0, self.last_entry_index());
        self.base = (meta.index.0, meta.term.0);
        self.entries.clear();
        self.bytes = 0;
        self.snapshot = Some((meta, data));
        removed
    }

    /// Stores a local snapshot and drops entries before it, except the last `retained_entries`, or
    /// fewer if they are large.
    pub(super) fn compact(
        &mut self,
        meta: SnapshotMeta,
        data: Arc<[u8]>,
        retained_entries: u64,
    ) -> RemovedEntries {
        let old_base_index = self.base.0;
        let target_base_index = meta.index.0.saturating_sub(retained_entries);
        while self.base.0 < target_base_index
            || (self.base.0 < meta.index.0 && self.bytes > LOG_TAIL_BYTES / 4)
        {
            let Some(entry) = self.entries.pop_front() else { break };
            self.bytes -= entry.data.len();
            self.base = (entry.index, entry.term);
        }
        self.snapshot = Some((meta, data));
        // The entry at `base` stays on disk, because `restore` needs its term.
        RangeInclusive::new(old_base_index, self.base.0.saturating_sub(1))
    }
}

impl Storage for LogStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let members = self.snapshot.as_ref().map(|(meta, _)| meta.members.to_raft());
        Ok(RaftState::new(self.initial_hard_state.clone(), members.unwrap_or_default()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<RaftEntry>> {
        if low <= self.base.0 {
            return Err(RaftError::Store(StorageError::Compacted));
        }
        if high > self.last_entry_index() + 1 {
            return Err(RaftError::Store(StorageError::Unavailable));
        }
        let skip = usize::try_from(low - self.base.0 - 1).unwrap_or(usize::MAX);
        let count = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
        let mut entries: Vec<_> = self.entries.iter().skip(skip).take(count).cloned().collect();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        if index < self.base.0 {
            return Err(RaftError::Store(StorageError::Compacted));
        }
        let offset = usize::try_from(index - self.base.0 - 1).unwrap_or(usize::MAX);
        let entry = self.entries.get(offset);
        entry.map(|entry| entry.term).ok_or(RaftError::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_entry_index())
    }

    /// Returns the latest snapshot for the voter `to`. If that snapshot is too old, or does not
    /// have `to` as a member (so that `to` would reject it), marks it as outdated and fails until a
    /// newer one exists.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<RaftSnapshot> {
        match &self.snapshot {
            Some((meta, _))
                if meta.index.0 >= request_index && meta.members.node(VoterId(to)).is_some() =>
            {
                Ok(meta.to_raft())
            }
            _ => {
                self.snapshot_outdated.set(true);
                Err(RaftError::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}
