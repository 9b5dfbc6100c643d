//! The replicated state at one log index, with cached results.
//!
//! [`ClusterState::apply`] is a pure function: the same entry applied to the same state gives the
//! same result. A daemon owns its state and changes it in place. In the simulator, all nodes share
//! one initial state, so each entry is applied once for all of them, and each snapshot is encoded
//! once.

use std::sync::{Arc, OnceLock};

use baton_base::codec;
use baton_base::id::ChunkHash;
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::membership::{Roster, RosterEntry};
use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::event::ClusterEvent;
use baton_rollout::state::ClusterState;

/// Replicated state at one log index.
#[derive(Debug, Default)]
pub struct ReplicatedState {
    cluster: ClusterState,
    snapshot: OnceLock<Snapshot>,
    roster_cache: RosterCache,
    /// Cached result of applying the next entry, for the other nodes that share this state.
    next_transition: OnceLock<Transition>,
}

/// The members as a `Roster` for the membership machine, computed on first use.
#[derive(Clone, Debug, Default)]
struct RosterCache {
    roster: OnceLock<Arc<Roster>>,
    /// Last roster that was computed. It is reused if the members are unchanged.
    previous: Option<Arc<Roster>>,
}

impl RosterCache {
    fn get(&self, cluster: &ClusterState) -> &Arc<Roster> {
        self.roster.get_or_init(|| {
            let roster = build_roster(cluster);
            match &self.previous {
                Some(previous_roster) if **previous_roster == roster => Arc::clone(previous_roster),
                _ => Arc::new(roster),
            }
        })
    }

    /// Returns the cache for the state after an entry was applied.
    fn after_entry(&self, applied: &AppliedEntry) -> Self {
        let affects_roster = |event: &ClusterEvent| {
            matches!(event, ClusterEvent::RosterChanged | ClusterEvent::VoterAllotted(..))
        };
        if !applied.outcome.iter().flatten().any(affects_roster) {
            return self.clone();
        }
        let previous_roster = self.roster.get().or(self.previous.as_ref()).cloned();
        Self { roster: OnceLock::new(), previous: previous_roster }
    }
}

fn build_roster(cluster: &ClusterState) -> Roster {
    let entries = cluster.members().iter().map(|(node, member)| RosterEntry {
        node: *node,
        zone: member.zone.clone(),
        addresses: member.addresses.clone(),
        voter: cluster.is_voter(*node),
    });
    entries.collect()
}

/// BLAKE3 hash of an encoded state, and its bytes.
pub type Snapshot = (ChunkHash, Arc<[u8]>);

#[derive(Clone, Debug)]
pub struct Transition {
    /// Entry that was applied.
    pub entry: Arc<CommittedEntry>,
    /// Changes that the entry made.
    pub applied: Arc<AppliedEntry>,
    /// State after the entry.
    pub state: Arc<ReplicatedState>,
}

impl From<ClusterState> for ReplicatedState {
    fn from(cluster: ClusterState) -> Self {
        Self::with_roster_cache(cluster, RosterCache::default())
    }
}

impl ReplicatedState {
    pub fn cluster(&self) -> &ClusterState {
        &self.cluster
    }

    /// Returns the members in the form that the membership machine uses.
    pub fn roster(&self) -> &Arc<Roster> {
        self.roster_cache.get(&self.cluster)
    }

    /// Returns the encoded state and its hash.
    pub fn snapshot(&self) -> &Snapshot {
        self.snapshot.get_or_init(|| {
            let bytes: Arc<[u8]> = codec::encode(&self.cluster).into();
            (ChunkHash(*blake3::hash(&bytes).as_bytes()), bytes)
        })
    }

    /// Applies `entry`, which must be the next one in the log.
    pub fn apply(this: Arc<Self>, entry: CommittedEntry) -> Transition {
        match Arc::try_unwrap(this) {
            Ok(mut owned_state) => match owned_state.next_transition.take() {
                Some(next) if *next.entry == entry => next,
                _ => Self::compute_transition(
                    core::mem::take(&mut owned_state.cluster),
                    &owned_state.roster_cache,
                    entry,
                ),
            },
            Err(shared_state) => {
                let compute = || {
                    Self::compute_transition(
                        shared_state.cluster.clone(),
                        &shared_state.roster_cache,
                        entry.clone(),
                    )
                };
                let next = shared_state.next_transition.get_or_init(compute);
                // A different entry may be cached, although no correct consensus commits two at one
                // index.
                if *next.entry == entry { next.clone() } else { compute() }
            }
        }
    }

    fn compute_transition(
        mut cluster: ClusterState,
        previous_cache: &RosterCache,
        entry: CommittedEntry,
    ) -> Transition {
        let applied = cluster.apply(cluster.applied().next(), &entry);
        let roster_cache = previous_cache.after_entry(&applied);
        let state = Arc::new(Self::with_roster_cache(cluster, roster_cache));
        Transition { entry: Arc::new(entry), applied: Arc::new(applied), state }
    }

    fn with_roster_cache(cluster: ClusterState, roster_cache: RosterCache) -> Self {
        Self { cluster, snapshot: OnceLock::new(), roster_cache, next_transition: OnceLock::new() }
    }
}

/// Drops the following states in a loop. Dropping a long chain recursively would overflow the
/// stack.
impl Drop for ReplicatedState {
    fn drop(&mut self) {
        let mut next = self.next_transition.take();
        while let Some(mut state) = next.and_then(|next| Arc::into_inner(next.state)) {
            next = state.next_transition.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_entry_on_the_same_state_shares_the_result() {
        let start = Arc::new(ReplicatedState::default());
        let one = ReplicatedState::apply(Arc::clone(&start), CommittedEntry::Nothing);
        let two = ReplicatedState::apply(Arc::clone(&start), CommittedEntry::Nothing);
        assert!(Arc::ptr_eq(&one.state, &two.state) && Arc::ptr_eq(&one.applied, &two.applied));
        assert!(Arc::ptr_eq(&one.entry, &two.entry));
        let last = ReplicatedState::apply(start, CommittedEntry::Nothing);
        assert!(Arc::ptr_eq(&one.state, &last.state), "who comes last, when all others are gone");
        let start = Arc::new(ReplicatedState::default());
        let two = ReplicatedState::apply(Arc::clone(&start), CommittedEntry::Nothing);
        let three = ReplicatedState::apply(start, CommittedEntry::Command(vec![1]));
        assert!(!Arc::ptr_eq(&two.state, &three.state));
        assert_eq!(three.state.cluster().applied(), one.state.cluster().applied());
    }

    #[test]
    fn long_chain_of_states_drops_without_stack_overflow() {
        let first = Arc::new(ReplicatedState::default());
        let mut last = Arc::clone(&first);
        for _ in 0..100_000 {
            last = ReplicatedState::apply(Arc::clone(&last), CommittedEntry::Nothing).state;
        }
        assert_eq!(last.cluster().applied().0, 100_000);
        drop(first);
    }
}
