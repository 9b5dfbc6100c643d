//! Replicated state at one log index, shared by all nodes that have reached it.
//!
//! [`Fleet::apply`] is a pure function: the same entry applied to the same state gives the same result. A
//! daemon owns its state and changes it in place. A simulator whose nodes all begin with one state computes
//! each entry once for all of them, and encodes each snapshot once.

use std::sync::{Arc, OnceLock};

use baton_base::codec;
use baton_base::id::ChunkHash;
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::membership::{Roster, RosterEntry};
use baton_rollout::fleet::event::Event;
use baton_rollout::fleet::{Applied, Fleet};

/// Replicated state at one log index.
#[derive(Debug, Default)]
pub struct ReplicatedState {
    fleet: Fleet,
    snapshot: OnceLock<Snapshot>,
    members: Members,
    next: OnceLock<Transition>,
}

/// Members in the form that membership uses, computed on first use.
#[derive(Clone, Debug, Default)]
struct Members {
    roster: OnceLock<Arc<Roster>>,
    /// Last roster that was computed. It is reused if the members are unchanged.
    before: Option<Arc<Roster>>,
}

impl Members {
    fn of(&self, fleet: &Fleet) -> &Arc<Roster> {
        self.roster.get_or_init(|| {
            let roster = roster_of(fleet);
            match &self.before {
                Some(before) if **before == roster => Arc::clone(before),
                _ => Arc::new(roster),
            }
        })
    }

    /// Returns the members after an entry was applied.
    fn after(&self, applied: &Applied) -> Self {
        let concerns =
            |event: &Event| matches!(event, Event::RosterChanged | Event::VoterAllotted(..));
        if !applied.outcome.iter().flatten().any(concerns) {
            return self.clone();
        }
        let before = self.roster.get().or(self.before.as_ref()).cloned();
        Self { roster: OnceLock::new(), before }
    }
}

fn roster_of(fleet: &Fleet) -> Roster {
    let entries = fleet.members().iter().map(|(node, member)| RosterEntry {
        node: *node,
        zone: member.zone.clone(),
        addresses: member.addresses.clone(),
        voter: fleet.votes(*node),
    });
    entries.collect()
}

/// BLAKE3 hash of an encoded state, and its bytes.
pub type Snapshot = (ChunkHash, Arc<[u8]>);

/// Transition from one state to the next.
#[derive(Clone, Debug)]
pub struct Transition {
    /// Entry that was applied.
    pub entry: Arc<CommittedEntry>,
    /// Changes that the entry made.
    pub applied: Arc<Applied>,
    /// State after the entry.
    pub state: Arc<ReplicatedState>,
}

impl From<Fleet> for ReplicatedState {
    fn from(fleet: Fleet) -> Self {
        Self::with(fleet, Members::default())
    }
}

impl ReplicatedState {
    /// Returns the replicated state of the fleet.
    pub fn fleet(&self) -> &Fleet {
        &self.fleet
    }

    /// Returns the members in the form that membership uses.
    pub fn roster(&self) -> &Arc<Roster> {
        self.members.of(&self.fleet)
    }

    /// Returns the encoded state and its hash.
    pub fn snapshot(&self) -> &Snapshot {
        self.snapshot.get_or_init(|| {
            let bytes: Arc<[u8]> = codec::encode(&self.fleet).into();
            (ChunkHash(*blake3::hash(&bytes).as_bytes()), bytes)
        })
    }

    /// Applies `entry`, which must be the next one in the log.
    pub fn after(this: Arc<Self>, entry: CommittedEntry) -> Transition {
        match Arc::try_unwrap(this) {
            Ok(mut own) => match own.next.take() {
                Some(next) if *next.entry == entry => next,
                _ => Self::take(core::mem::take(&mut own.fleet), &own.members, entry),
            },
            Err(shared) => {
                let take = || Self::take(shared.fleet.clone(), &shared.members, entry.clone());
                let next = shared.next.get_or_init(take);
                // A different entry may be cached, although no correct consensus commits two at one index.
                if *next.entry == entry { next.clone() } else { take() }
            }
        }
    }

    fn take(mut fleet: Fleet, before: &Members, entry: CommittedEntry) -> Transition {
        let applied = fleet.apply(fleet.applied().next(), &entry);
        let members = before.after(&applied);
        let state = Arc::new(Self::with(fleet, members));
        Transition { entry: Arc::new(entry), applied: Arc::new(applied), state }
    }

    fn with(fleet: Fleet, members: Members) -> Self {
        Self { fleet, snapshot: OnceLock::new(), members, next: OnceLock::new() }
    }
}

/// Drops the following states in a loop. Dropping a long chain recursively would overflow the stack.
impl Drop for ReplicatedState {
    fn drop(&mut self) {
        let mut next = self.next.take();
        while let Some(mut state) = next.and_then(|next| Arc::into_inner(next.state)) {
            next = state.next.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_takes_the_same_entry_at_the_same_state_shares_what_comes_of_it() {
        let start = Arc::new(ReplicatedState::default());
        let one = ReplicatedState::after(Arc::clone(&start), CommittedEntry::Nothing);
        let two = ReplicatedState::after(Arc::clone(&start), CommittedEntry::Nothing);
        assert!(Arc::ptr_eq(&one.state, &two.state) && Arc::ptr_eq(&one.applied, &two.applied));
        assert!(Arc::ptr_eq(&one.entry, &two.entry));
        let last = ReplicatedState::after(start, CommittedEntry::Nothing);
        assert!(Arc::ptr_eq(&one.state, &last.state), "who comes last, when all others are gone");
        let start = Arc::new(ReplicatedState::default());
        let two = ReplicatedState::after(Arc::clone(&start), CommittedEntry::Nothing);
        let three = ReplicatedState::after(start, CommittedEntry::Command(vec![1]));
        assert!(!Arc::ptr_eq(&two.state, &three.state));
        assert_eq!(three.state.fleet().applied(), one.state.fleet().applied());
    }

    #[test]
    fn a_long_row_of_states_is_let_go() {
        let first = Arc::new(ReplicatedState::default());
        let mut last = Arc::clone(&first);
        for _ in 0..100_000 {
            last = ReplicatedState::after(Arc::clone(&last), CommittedEntry::Nothing).state;
        }
        assert_eq!(last.fleet().applied().0, 100_000);
        drop(first);
    }
}
