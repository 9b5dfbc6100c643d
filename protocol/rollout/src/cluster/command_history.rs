//! Orders that are in the log already. A copy of one has no further effect, whoever sends it and however late.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::signed_command::VerifiedCommand;
use baton_base::id::{LogIndex, MaintenanceId, NodeId, RolloutId};

/// Maximum number of orders that are remembered. An order that was given before the oldest of them is refused, as nobody can
/// tell any more whether it is a copy.
const COMMANDS_MAX: usize = 256;

/// Last orders of operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CommandHistory {
    orders: VecDeque<PastCommand>,
    /// Last entry whose order was forgotten.
    forgotten: LogIndex,
}

/// Order with its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PastCommand {
    index: LogIndex,
    hash: [u8; 32],
    result: PastCommandResult,
}

/// Result of an order, as far as a person who repeats the order needs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum PastCommandResult {
    Done,
    Rollout(RolloutId),
    Maintenance(MaintenanceId, NodeId),
    Refused,
}

impl CommandHistory {
    /// Returns the answer to a copy of an earlier order, or to an order that is too old to tell. Returns `None` for a new one.
    pub(super) fn previous_result(
        &self,
        index: LogIndex,
        verified: &VerifiedCommand,
    ) -> Option<Result<Vec<ClusterEvent>, CommandRejection>> {
        // Such an order would never be too old, and copies of it could take effect again.
        if verified.after >= index {
            return Some(Err(CommandRejection::PossibleReplay));
        }
        let Some(past) = self.orders.iter().find(|past| past.hash == verified.hash) else {
            return (verified.after < self.forgotten)
                .then_some(Err(CommandRejection::PossibleReplay));
        };
        Some(match &past.result {
            PastCommandResult::Done => Ok(Vec::new()),
            PastCommandResult::Rollout(rollout) => Ok(vec![ClusterEvent::RolloutChanged(*rollout)]),
            PastCommandResult::Maintenance(id, node) => {
                Ok(vec![ClusterEvent::MaintenanceChanged(*id, *node)])
            }
            PastCommandResult::Refused => Err(CommandRejection::PossibleReplay),
        })
    }

    /// Returns whether an order with this hash was refused.
    pub(super) fn was_rejected(&self, hash: [u8; 32]) -> bool {
        self.orders
            .iter()
            .any(|past| past.hash == hash && past.result == PastCommandResult::Refused)
    }

    /// Records the result of a new order.
    pub(super) fn record(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        outcome: &Result<Vec<ClusterEvent>, CommandRejection>,
    ) {
        let result = match outcome {
            Ok(events) => {
                events.iter().find_map(result_from_event).unwrap_or(PastCommandResult::Done)
            }
            Err(_) => PastCommandResult::Refused,
        };
        self.orders.push_back(PastCommand { index, hash: verified.hash, result });
        if self.orders.len() > COMMANDS_MAX {
            self.forgotten = self.orders.pop_front().map_or(self.forgotten, |past| past.index);
        }
    }
}

fn result_from_event(event: &ClusterEvent) -> Option<PastCommandResult> {
    match event {
        ClusterEvent::RolloutChanged(rollout) => Some(PastCommandResult::Rollout(*rollout)),
        ClusterEvent::MaintenanceChanged(id, node) => {
            Some(PastCommandResult::Maintenance(*id, *node))
        }
        _ => None,
    }
}
