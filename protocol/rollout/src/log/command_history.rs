//! Replay protection: the recent operator commands and their results. A duplicate of one has no
//! further effect, whoever sends it and however late.

use super::event::{ClusterEvent, CommandRejection};
use super::signed_command::VerifiedCommand;
use super::state::{CommandHistory, PastCommand, PastCommandResult};
use baton_base::id::LogIndex;

/// Maximum number of commands that are remembered. A command that was signed before the oldest of
/// them is rejected, because it could be a replay.
const COMMANDS_MAX: usize = 256;

impl CommandHistory {
    /// Returns the response to a duplicate command, or to one that is too old to check. Returns
    /// `None` for a new command.
    pub(crate) fn previous_result(
        &self,
        index: LogIndex,
        verified: &VerifiedCommand,
    ) -> Option<Result<Vec<ClusterEvent>, CommandRejection>> {
        // A command that claims to follow a future entry would never become too old, so its
        // duplicates could take effect again.
        if verified.applied_index >= index {
            return Some(Err(CommandRejection::PossibleReplay));
        }
        let Some(past) = self.commands.iter().find(|past| past.hash == verified.hash) else {
            return (verified.applied_index < self.last_evicted_index)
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

    pub(crate) fn was_rejected(&self, hash: [u8; 32]) -> bool {
        self.commands
            .iter()
            .any(|past| past.hash == hash && past.result == PastCommandResult::Refused)
    }

    pub(crate) fn record(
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
        self.commands.push_back(PastCommand { index, hash: verified.hash, result });
        if self.commands.len() > COMMANDS_MAX {
            self.last_evicted_index =
                self.commands.pop_front().map_or(self.last_evicted_index, |past| past.index);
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
