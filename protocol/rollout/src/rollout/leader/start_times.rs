//! Tracks how long servers take to become ready on a release, to detect a server that is overdue
//! and may be about to fail.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::NodeId;
use baton_base::time::Instant;

/// The servers that are starting the release of a rollout, and the slowest of those that got ready.
#[derive(Debug, Default)]
pub(super) struct StartTimes {
    starting_since: BTreeMap<NodeId, Instant>,
    slowest_start: Duration,
}

/// Progress of a server with the release of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartState {
    /// The release was started but is not ready.
    Starting,
    Ready,
    /// The server has not started the release, or does not report at the moment.
    Unknown,
    /// The server has left the rollout without getting ready.
    Left,
}

impl StartTimes {
    pub(super) fn update(
        &mut self,
        now: Instant,
        updating_nodes: impl Iterator<Item = NodeId>,
        start_state: impl Fn(NodeId) -> StartState,
    ) {
        for node in updating_nodes.filter(|node| start_state(*node) == StartState::Starting) {
            self.starting_since.entry(node).or_insert(now);
        }
        let slowest = &mut self.slowest_start;
        self.starting_since.retain(|node, since| match start_state(*node) {
            StartState::Starting | StartState::Unknown => true,
            StartState::Left => false,
            StartState::Ready => {
                *slowest = now.since(*since).max(*slowest);
                false
            }
        });
    }

    /// Returns the servers that take longer to become ready than all servers before them, and may
    /// be about to fail. This includes servers that became unreachable after the start.
    ///
    /// A new leader has seen no server become ready, so every starting server counts as overdue.
    pub(super) fn overdue(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let is_late = move |since: &Instant| now.since(*since) >= self.slowest_start;
        self.starting_since.iter().filter(move |(_, since)| is_late(since)).map(|(node, _)| *node)
    }
}
