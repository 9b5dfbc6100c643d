//! Orders that are in the log already. A copy of one has no further effect, whoever sends it and however late.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::fleet::event::{Event, Refusal};
use crate::fleet::signed_command::VerifiedCommand;
use baton_base::id::{LogIndex, MaintenanceId, NodeId, RolloutId};

/// Maximum number of orders that are remembered. An order that was given before the oldest of them is refused, as nobody can
/// tell any more whether it is a copy.
const ORDERS_MAX: usize = 256;

/// Last orders of operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OrderHistory {
    orders: VecDeque<PastOrder>,
    /// Last entry whose order was forgotten.
    forgotten: LogIndex,
}

/// Order with its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PastOrder {
    index: LogIndex,
    hash: [u8; 32],
    result: OrderResult,
}

/// Result of an order, as far as a person who repeats the order needs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum OrderResult {
    Done,
    Rollout(RolloutId),
    Maintenance(MaintenanceId, NodeId),
    Refused,
}

impl OrderHistory {
    /// Returns the answer to a copy of an earlier order, or to an order that is too old to tell. Returns `None` for a new one.
    pub(super) fn result_of(
        &self,
        index: LogIndex,
        verified: &VerifiedCommand,
    ) -> Option<Result<Vec<Event>, Refusal>> {
        // Such an order would never be too old, and copies of it could take effect again.
        if verified.after >= index {
            return Some(Err(Refusal::OldOrder));
        }
        let Some(past) = self.orders.iter().find(|past| past.hash == verified.hash) else {
            return (verified.after < self.forgotten).then_some(Err(Refusal::OldOrder));
        };
        Some(match &past.result {
            OrderResult::Done => Ok(Vec::new()),
            OrderResult::Rollout(rollout) => Ok(vec![Event::RolloutChanged(*rollout)]),
            OrderResult::Maintenance(id, node) => Ok(vec![Event::MaintenanceChanged(*id, *node)]),
            OrderResult::Refused => Err(Refusal::OldOrder),
        })
    }

    /// Returns whether an order with this hash was refused.
    pub(super) fn has_refused(&self, hash: [u8; 32]) -> bool {
        self.orders.iter().any(|past| past.hash == hash && past.result == OrderResult::Refused)
    }

    /// Records the result of a new order.
    pub(super) fn record(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        outcome: &Result<Vec<Event>, Refusal>,
    ) {
        let result = match outcome {
            Ok(events) => events.iter().find_map(result_in).unwrap_or(OrderResult::Done),
            Err(_) => OrderResult::Refused,
        };
        self.orders.push_back(PastOrder { index, hash: verified.hash, result });
        if self.orders.len() > ORDERS_MAX {
            self.forgotten = self.orders.pop_front().map_or(self.forgotten, |past| past.index);
        }
    }
}

fn result_in(event: &Event) -> Option<OrderResult> {
    match event {
        Event::RolloutChanged(rollout) => Some(OrderResult::Rollout(*rollout)),
        Event::MaintenanceChanged(id, node) => Some(OrderResult::Maintenance(*id, *node)),
        _ => None,
    }
}
