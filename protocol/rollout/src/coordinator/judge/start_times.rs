//! Time that servers need to get ready on a release after it was started.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::NodeId;
use baton_base::time::Instant;

/// The servers that are starting the release of a rollout, and the slowest of those that got ready.
#[derive(Debug, Default)]
pub(super) struct StartTimes {
    starting: BTreeMap<NodeId, Instant>,
    slowest: Duration,
}

/// Progress of a server with the release of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartState {
    /// The release was started but is not ready.
    Starting,
    /// The release is ready.
    Ready,
    /// The server has not started the release, or does not report at the moment.
    Unknown,
    /// The server has left the rollout without getting ready.
    Left,
}

impl StartTimes {
    /// Updates the state of all servers.
    pub(super) fn update(
        &mut self,
        now: Instant,
        holders: impl Iterator<Item = NodeId>,
        start: impl Fn(NodeId) -> StartState,
    ) {
        for node in holders.filter(|node| start(*node) == StartState::Starting) {
            self.starting.entry(node).or_insert(now);
        }
        let slowest = &mut self.slowest;
        self.starting.retain(|node, since| match start(*node) {
            StartState::Starting | StartState::Unknown => true,
            StartState::Left => false,
            StartState::Ready => {
                *slowest = now.since(*since).max(*slowest);
                false
            }
        });
    }

    /// Returns servers that take longer to get ready than all before them, and may be about to fail; also those that
    /// fell silent after the start. A new leader has seen no server get ready, so every starting one counts as late.
    pub(super) fn overdue(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let late = move |since: &Instant| now.since(*since) >= self.slowest;
        self.starting.iter().filter(move |(_, since)| late(since)).map(|(node, _)| *node)
    }
}
