//! Election timeouts, drawn from our own seed so that a run can be repeated.
//!
//! raft-rs draws a timeout from its own generator whenever its state changes. Each call that could
//! do so is followed by an overwrite of that timeout, before a tick can read it.

use super::config::ELECTION_TICKS;
use super::raft_types::{RawNode, Storage};
use baton_base::id::VoterId;
use baton_base::rng::Rng;

/// Draws the election timeouts of one voter from the seed, the voter's id, the term and the
/// attempts since its start. Counting attempts gives two survivors different timeouts even in the
/// same term.
#[derive(Debug)]
pub(super) struct ElectionTimeout {
    seed: u64,
    attempts: u64,
    /// The term and attempt for which a timeout was last drawn, and that timeout in ticks.
    cached_timeout: Option<((u64, u64), usize)>,
}

impl ElectionTimeout {
    pub(super) fn new(seed: u64, voter: VoterId) -> Self {
        // An odd factor spreads the ids over the whole seed.
        let seed = seed ^ voter.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self { seed, attempts: 0, cached_timeout: None }
    }

    /// Counts an expired timeout, so that the next one is drawn anew.
    pub(super) fn count_attempt(&mut self) {
        self.attempts += 1;
    }

    /// Overwrites the timeout of raft-rs with ours.
    pub(super) fn apply_to<S: Storage>(&mut self, node: &mut RawNode<S>) {
        let ticks = self.ticks(node.raft.term);
        node.raft.set_randomized_election_timeout(ticks);
    }

    /// Returns the timeout in ticks, in `ELECTION_TICKS..2 * ELECTION_TICKS`.
    fn ticks(&mut self, term: u64) -> usize {
        let key = (term, self.attempts);
        if let Some((cached_key, ticks)) = self.cached_timeout
            && cached_key == key
        {
            return ticks;
        }
        let mut rng = Rng::new(Rng::new(self.seed ^ term).next_u64() ^ self.attempts);
        let ticks = ELECTION_TICKS + rng.below(ELECTION_TICKS as u64) as usize;
        self.cached_timeout = Some((key, ticks));
        ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_reproducible_and_differ_between_voters_and_attempts() {
        let draws = |voter| {
            let mut election = ElectionTimeout::new(7, VoterId(voter));
            let draw = |_| {
                election.count_attempt();
                election.ticks(3)
            };
            (0..32).map(draw).collect::<Vec<_>>()
        };
        assert_eq!(draws(1), draws(1));
        assert_ne!(draws(1), draws(2));
        let (low, high) = (ELECTION_TICKS, 2 * ELECTION_TICKS);
        assert!(draws(1).iter().all(|ticks| (low..high).contains(ticks)));
        let different: std::collections::BTreeSet<_> = draws(1).into_iter().collect();
        assert!(different.len() > 5, "{different:?}");
    }
}
