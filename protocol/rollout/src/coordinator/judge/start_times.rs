//! Tracks how long servers take to become ready on a release, to detect a server that is overdue
//! and may be about to fail.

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

    /// Returns the servers that take longer to become ready than all servers before them, and may
    /// be about to fail. This includes servers that became unreachable after the start.
    ///
    /// A new leader has seen no server become ready, so every starting server counts as overdue.
    pub(super) fn overdue(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let late = move |since: &Instant| now.since(*since) >= self.slowest;
        self.starting.iter().filter(move |(_, since)| late(since)).map(|(node, _)| *node)
    }
}
