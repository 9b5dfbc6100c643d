//! Penalties for peers that sent a corrupt block. Such a peer gets no requests for that object for
//! a while, and for longer each further time.
//!
//! No penalty is permanent: a bad link or memory may be repaired, and the peer may be the only one
//! that has the object. An hour without corrupt blocks clears the record.

use core::time::Duration;
use std::collections::BTreeMap;

use super::ObjectId;
use baton_base::backoff::Backoff;
use baton_base::id::NodeId;
use baton_base::time::Instant;

const PENALTY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(3_600));
/// Time without corrupt blocks after which the record is cleared.
const PENALTY_RETENTION: Duration = Duration::from_secs(3_600);
/// Maximum number of penalties that are remembered.
const PENALTIES_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug)]
struct Penalty {
    until: Instant,
    /// Whether the penalty has expired, so that the node gets requests again.
    expired: bool,
    backoff: Backoff,
}

/// Penalties by object and node. They remain when the neighbor or the object is removed, as both
/// may come back.
#[derive(Debug, Default)]
pub(super) struct PeerPenalties {
    penalties: BTreeMap<(ObjectId, NodeId), Penalty>,
}

impl PeerPenalties {
    /// Starts a penalty after a corrupt block from `node`. Ignored during a penalty, because that
    /// block was already in flight.
    pub fn penalize(&mut self, now: Instant, object: ObjectId, node: NodeId) {
        self.penalties
            .retain(|_, penalty| !penalty.expired || now.since(penalty.until) < PENALTY_RETENTION);
        let key = (object, node);
        let has_record = self.penalties.contains_key(&key);
        if self.is_penalized(object, node) || (self.penalties.len() >= PENALTIES_MAX && !has_record)
        {
            return;
        }
        let mut backoff =
            self.penalties.get(&key).map_or(PENALTY_BACKOFF, |penalty| penalty.backoff);
        let until = now.after(backoff.fail());
        self.penalties.insert(key, Penalty { until, expired: false, backoff });
    }

    pub fn is_penalized(&self, object: ObjectId, node: NodeId) -> bool {
        self.penalties.get(&(object, node)).is_some_and(|penalty| !penalty.expired)
    }

    /// Ends the penalties that are over, and returns them.
    pub fn expire(&mut self, now: Instant) -> Vec<(ObjectId, NodeId)> {
        let is_over = |penalty: &Penalty| !penalty.expired && penalty.until <= now;
        let ended = self.penalties.iter_mut().filter(|(_, penalty)| is_over(penalty));
        let ended = ended.map(|(&key, penalty)| {
            penalty.expired = true;
            key
        });
        ended.collect()
    }

    /// Returns the time at which the next penalty is over.
    pub fn next_end(&self) -> Option<Instant> {
        self.penalties
            .values()
            .filter(|penalty| !penalty.expired)
            .map(|penalty| penalty.until)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::object;
    use super::*;

    const NODE: NodeId = NodeId([1; 32]);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(seconds))
    }

    #[test]
    fn repeated_corruption_gets_a_longer_penalty() {
        let mut peer_penalty = PeerPenalties::default();
        let mut now = 0;
        for pause in [30, 60, 120, 240, 480, 960, 1_920, 3_600, 3_600] {
            peer_penalty.penalize(at(now), object(), NODE);
            peer_penalty.penalize(at(now + 1), object(), NODE); // was already on its way
            assert!(peer_penalty.expire(at(now + pause - 1)).is_empty());
            assert!(peer_penalty.is_penalized(object(), NODE));
            assert_eq!(peer_penalty.next_end(), Some(at(now + pause)));
            now += pause;
            assert_eq!(peer_penalty.expire(at(now)), [(object(), NODE)]);
            assert!(
                !peer_penalty.is_penalized(object(), NODE) && peer_penalty.next_end().is_none()
            );
        }
    }

    #[test]
    fn penalty_resets_after_an_hour_without_corruption() {
        let mut peer_penalty = PeerPenalties::default();
        let mut pause_at = |now| {
            peer_penalty.penalize(at(now), object(), NODE);
            let end = peer_penalty.next_end();
            end.iter().for_each(|end| drop(peer_penalty.expire(*end)));
            end
        };
        assert_eq!(pause_at(0), Some(at(30)));
        assert_eq!(pause_at(30 + 3_599), Some(at(30 + 3_599 + 60)));
        assert_eq!(pause_at(3_689 + 3_600), Some(at(3_689 + 3_600 + 30)));
    }
}
