//! The order of the deployments that wait for their turn. The leader keeps it in memory.
//!
//! Each waiting command renews its ticket, and says how long it has waited. So a new leader gets
//! the same order back, and the ticket of a command that was killed lapses. The queue is no safety
//! rule:
//! the log refuses an older release in any case.

use core::time::Duration;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use baton_base::id::GroupName;
use baton_base::time::Instant;

/// Time after which a ticket that was not renewed lapses.
const TICKET_TIMEOUT: Duration = Duration::from_secs(15);

/// A further ticket of a group gets this position, and no place.
pub const TICKETS_MAX: usize = 64;

/// A deployment's place in the queue of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct QueueTicket {
    /// Random number that the deployment has chosen.
    pub ticket: u32,
    /// Time since the deployment has joined the queue.
    pub waited_ms: u64,
    /// Whether the deployment leaves the queue.
    pub leaves: bool,
}

#[derive(Clone, Copy, Debug)]
struct Waiter {
    first_seen_at: Instant,
    waited_before: Duration,
    renewed_at: Instant,
}

#[derive(Debug, Default)]
pub struct DeployQueue(BTreeMap<GroupName, BTreeMap<u32, Waiter>>);

impl DeployQueue {
    /// Adds, renews or removes a ticket. Returns the number of deployments ahead of it.
    pub fn handle(&mut self, now: Instant, group: GroupName, request: QueueTicket) -> usize {
        self.0.retain(|_, waiters| {
            waiters.retain(|_, waiter| now.since(waiter.renewed_at) < TICKET_TIMEOUT);
            !waiters.is_empty()
        });
        let (waiters, ticket) = (self.0.entry(group).or_default(), request.ticket);
        let earlier = waiters.remove(&ticket);
        if request.leaves || waiters.len() >= TICKETS_MAX {
            return waiters.len();
        }
        let waited_before = Duration::from_millis(request.waited_ms);
        let waiter =
            earlier.unwrap_or(Waiter { first_seen_at: now, waited_before, renewed_at: now });
        let age = |it: &Waiter| it.waited_before.saturating_add(now.since(it.first_seen_at));
        let ahead = waiters
            .iter()
            .filter(|(id, other)| (age(other), **id) > (age(&waiter), ticket))
            .count();
        waiters.insert(ticket, Waiter { renewed_at: now, ..waiter });
        ahead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ahead(
        queue: &mut DeployQueue,
        second: u64,
        ticket: u32,
        waited: u64,
        leaves: bool,
    ) -> usize {
        let now = Instant::default().after(Duration::from_secs(second));
        let request = QueueTicket { ticket, waited_ms: waited * 1_000, leaves };
        queue.handle(now, "web".parse().unwrap(), request)
    }

    #[test]
    fn deployments_keep_their_order_and_a_dead_one_holds_nobody_up() {
        let queue = &mut DeployQueue::default();
        assert_eq!(
            [1, 2, 3].map(|ticket| ahead(queue, ticket.into(), ticket, 0, false)),
            [0, 1, 2]
        );
        ahead(queue, 4, 1, 3, true);
        assert_eq!(ahead(queue, 10, 3, 7, false), 1);
        assert_eq!(ahead(queue, 20, 3, 17, false), 0);
    }

    #[test]
    fn new_leader_gets_the_order_back() {
        let queue = &mut DeployQueue::default();
        ahead(queue, 0, 1, 5, false);
        assert_eq!([ahead(queue, 1, 2, 9, false), ahead(queue, 1, 1, 6, false)], [0, 1]);
    }
}
