//! Invariant: committed entries never differ, so two replicas that have applied the same index have
//! the same state, byte for byte (rule Integrity). All other invariants rely on this.

use std::collections::{BTreeMap, VecDeque};

use baton_base::codec;
use baton_base::id::LogIndex;
use baton_rollout::state::ClusterState;

use crate::engine::event::Host;

/// Number of recent states that are kept in full. Comparing two states costs less than hashing one,
/// and most hosts follow the log closely. Hosts further behind are compared by hash.
const FULL_STATES_MAX: usize = 8;

/// First state that any host had at each entry.
#[derive(Debug, Default)]
pub(super) struct StateHistory {
    hashes: BTreeMap<LogIndex, [u8; 32]>,
    full_states: VecDeque<ClusterState>,
}

/// Returns the hash of the whole state. It also covers all earlier entries, because the state
/// contains the hash chain of the audit log.
fn hash(cluster: &ClusterState) -> [u8; 32] {
    *blake3::hash(&codec::encode(cluster)).as_bytes()
}

impl StateHistory {
    /// Compares the state of `host` with the first one at the same entry. Returns the hash if
    /// `host` is the first there.
    pub(super) fn check(
        &mut self,
        host: Host,
        cluster: &ClusterState,
    ) -> Result<Option<[u8; 32]>, String> {
        let applied = cluster.applied();
        let Some(first_hash) = self.hashes.get(&applied) else {
            let hash = hash(cluster);
            self.hashes.insert(applied, hash);
            self.full_states.push_back(cluster.clone());
            if self.full_states.len() > FULL_STATES_MAX {
                self.full_states.pop_front();
            }
            return Ok(Some(hash));
        };
        let is_same = match self.full_states.iter().find(|it| it.applied() == applied) {
            Some(full_state) => full_state == cluster,
            None => hash(cluster) == *first_hash,
        };
        is_same.then_some(None).ok_or_else(|| {
            format!("agreement: host {host} has another state at entry {applied} than the first one there")
        })
    }
}
