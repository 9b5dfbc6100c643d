//! Deduplicates notifications, so that admins get each one once.
//!
//! Every node that has a destination wants to send each event there. It first sends a *claim* to
//! the leader, which lets the first node proceed. If that node fails or dies, the next one may
//! send. A new leader knows no claims, so a notification may be sent twice, but is not lost.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use baton_base::time::Instant;

/// Time limit for one attempt to send a notification.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// Time for which a claim gives one node the exclusive right to send.
const CLAIM_TTL: Duration = SEND_TIMEOUT.saturating_add(Duration::from_secs(5));

/// Number of notifications that the leader remembers.
const CLAIMS_MAX: usize = 4_096;

/// Notification: one event for one destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NotificationId([u8; 32]);

impl NotificationId {
    /// Returns the id of an event for a destination. A node that does not know the destination
    /// cannot compute the id, and so cannot keep others from sending.
    pub fn new(destination: &str, event_key: &str) -> Self {
        let secret = blake3::derive_key("baton 2026-12 notifications", destination.as_bytes());
        Self(*blake3::keyed_hash(&secret, event_key.as_bytes()).as_bytes())
    }
}

/// Message of a node about a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationClaim {
    /// The node wants to send the notification.
    Wanted(NotificationId),
    /// The node has sent the notification.
    Sent(NotificationId),
    /// The node has failed to send the notification.
    Failed(NotificationId),
}

/// The leader's response to a [`NotificationClaim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimResponse {
    /// The node may send the notification.
    Send,
    /// The node must claim again later.
    Wait,
    /// The notification has been sent.
    Done,
}

#[derive(Clone, Copy, Debug)]
enum ClaimState {
    HeldUntil(Instant),
    Sent,
}

/// Latest notifications, as the leader knows them.
#[derive(Debug, Default)]
pub struct Claims {
    states: BTreeMap<NotificationId, ClaimState>,
    oldest_first: VecDeque<NotificationId>,
}

impl Claims {
    pub fn handle(&mut self, now: Instant, claim: NotificationClaim) -> ClaimResponse {
        let (NotificationClaim::Wanted(id)
        | NotificationClaim::Sent(id)
        | NotificationClaim::Failed(id)) = claim;
        let (state, response) = match (claim, self.states.get(&id)) {
            (_, Some(ClaimState::Sent)) | (NotificationClaim::Sent(_), _) => {
                (ClaimState::Sent, ClaimResponse::Done)
            }
            (NotificationClaim::Failed(_), _) => (ClaimState::HeldUntil(now), ClaimResponse::Wait),
            (_, Some(ClaimState::HeldUntil(until))) if now < *until => return ClaimResponse::Wait,
            _ => (ClaimState::HeldUntil(now.after(CLAIM_TTL)), ClaimResponse::Send),
        };
        if self.states.insert(id, state).is_none() {
            self.oldest_first.push_back(id);
        }
        if self.oldest_first.len() > CLAIMS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.states.remove(&oldest);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_sends_and_another_takes_over_if_it_fails_or_dies() {
        let (mut claims, now) = (Claims::default(), Instant::ZERO);
        let id = NotificationId::new("https://chat.example.org/secret", "rolled-back/r7");
        assert_eq!(claims.handle(now, NotificationClaim::Wanted(id)), ClaimResponse::Send);
        assert_eq!(claims.handle(now, NotificationClaim::Wanted(id)), ClaimResponse::Wait);
        claims.handle(now, NotificationClaim::Failed(id));
        assert_eq!(claims.handle(now, NotificationClaim::Wanted(id)), ClaimResponse::Send);
        assert_eq!(
            claims.handle(now.after(SEND_TIMEOUT), NotificationClaim::Wanted(id)),
            ClaimResponse::Wait
        );
        assert_eq!(
            claims.handle(now.after(CLAIM_TTL), NotificationClaim::Wanted(id)),
            ClaimResponse::Send
        );
        claims.handle(now, NotificationClaim::Sent(id));
        claims.handle(now, NotificationClaim::Failed(id));
        assert_eq!(
            claims.handle(now.after(CLAIM_TTL * 9), NotificationClaim::Wanted(id)),
            ClaimResponse::Done
        );
        let elsewhere = NotificationId::new("https://chat.example.org/other", "rolled-back/r7");
        assert_eq!(claims.handle(now, NotificationClaim::Wanted(elsewhere)), ClaimResponse::Send);
    }

    #[test]
    fn a_flood_of_claims_is_forgotten() {
        let mut claims = Claims::default();
        for number in 0..2 * CLAIMS_MAX {
            claims.handle(
                Instant::ZERO,
                NotificationClaim::Sent(NotificationId::new("", &number.to_string())),
            );
        }
        assert_eq!((claims.states.len(), claims.oldest_first.len()), (CLAIMS_MAX, CLAIMS_MAX));
    }
}
