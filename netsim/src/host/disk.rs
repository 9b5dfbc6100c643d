//! Disk of a node. Batches become durable in order, some time after they were written.

use std::collections::{BTreeMap, VecDeque};

use baton_base::disk::{DiskKey, DiskValue, WriteBatch};
use baton_base::id::GroupName;
use baton_base::rng::Rng;
use baton_mesh::consensus::DurableVoterState;

/// Durable data, and batches that are not synced yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    durable: BTreeMap<DiskKey, DiskValue>,
    pending: VecDeque<WriteBatch>,
}

impl Disk {
    /// Queues a batch. A later call of [`Disk::sync`] makes it durable.
    pub(crate) fn write(&mut self, batch: WriteBatch) {
        self.pending.push_back(batch);
    }

    /// Makes the oldest pending batch durable.
    pub(crate) fn sync(&mut self) -> Option<WriteBatch> {
        let batch = self.pending.pop_front()?;
        self.apply_batch(&batch);
        Some(batch)
    }

    fn apply_batch(&mut self, batch: &WriteBatch) {
        for (key, value) in &batch.writes {
            match value {
                Some(value) => self.durable.insert(key.clone(), value.clone()),
                None => self.durable.remove(key),
            };
        }
    }

    /// Simulates a crash: a random prefix of the pending batches survives.
    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        let survivors = rng.below(self.pending.len() as u64 + 1);
        for _ in 0..survivors {
            self.sync();
        }
        self.pending.clear();
    }

    /// Stores a journal before the first start, as if a daemon had already run.
    pub(crate) fn preload_journal(&mut self, group: GroupName, journal: DiskValue) {
        self.durable.insert(DiskKey::Journal(group), journal);
    }

    /// Stores further data before the first start.
    pub(crate) fn preload(&mut self, entries: BTreeMap<DiskKey, DiskValue>) {
        self.durable.extend(entries);
    }

    pub(crate) fn durable_copy(&self) -> Self {
        Self { durable: self.durable.clone(), pending: VecDeque::new() }
    }

    /// Returns the durable state of the voter.
    pub(crate) fn voter_state(&self) -> DurableVoterState {
        DurableVoterState::read(&self.durable)
    }

    /// Returns the data that a starting daemon reads.
    pub(crate) fn contents(&self) -> &BTreeMap<DiskKey, DiskValue> {
        &self.durable
    }
}
