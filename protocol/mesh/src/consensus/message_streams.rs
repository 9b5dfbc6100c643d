//! Message streams between pairs of voters, in order and without repeats.
//!
//! Old messages that arrive late can mislead raft-rs about what a follower has (raft-rs issue 557).
//! So each message carries the sender's session and a number within it. The session grows with each
//! connection and each restart of the sender. A message that is not newer than the last one is
//! dropped; raft-rs treats it as lost.

use std::collections::BTreeMap;

use baton_base::id::{NodeId, VoterId};

/// Streams from and to one voter.
#[derive(Debug)]
pub(super) struct MessageStreams {
    current_session: u64,
    /// Session and number of the last message to each node.
    last_sent: BTreeMap<NodeId, (u64, u64)>,
    /// Session and number of the last accepted message from each voter.
    last_received: BTreeMap<VoterId, (u64, u64)>,
}

impl MessageStreams {
    /// Creates the streams of a voter. `starts` counts its starts and is stored on disk.
    pub(super) fn new(starts: u64) -> Self {
        // The upper 32 bits count the starts, and the lower ones the connections since then.
        Self {
            current_session: starts << 32,
            last_sent: BTreeMap::new(),
            last_received: BTreeMap::new(),
        }
    }

    /// Starts a new session for messages to `node`.
    pub(super) fn start_session(&mut self, node: NodeId) {
        self.current_session += 1;
        self.last_sent.remove(&node);
    }

    /// Returns the session and number of the next message to `node`.
    pub(super) fn next(&mut self, node: NodeId) -> (u64, u64) {
        let stream = self.last_sent.entry(node).or_insert((self.current_session, 0));
        stream.1 += 1;
        *stream
    }

    /// Returns whether a message of `from` is newer than all before it, and remembers it if so.
    pub(super) fn accept(&mut self, from: VoterId, session: u64, number: u64) -> bool {
        let last = self.last_received.entry(from).or_default();
        let is_newer = (session, number) > *last;
        if is_newer {
            *last = (session, number);
        }
        is_newer
    }

    /// Forgets all voters for which `is_known` returns false.
    pub(super) fn retain(&mut self, is_known: impl Fn(VoterId) -> bool) {
        self.last_received.retain(|voter, _| is_known(*voter));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_messages_are_dropped_and_a_new_session_supersedes_the_old() {
        let node = NodeId([1; 32]);
        let mut sender = MessageStreams::new(1);
        let first = sender.next(node);
        let second = sender.next(node);
        sender.start_session(node);
        let third = sender.next(node);
        let restarted = MessageStreams::new(2).next(node);

        let mut receiver = MessageStreams::new(1);
        let mut accept = |(session, number)| receiver.accept(VoterId(1), session, number);
        assert!(accept(second));
        assert!(!accept(first) && !accept(second));
        assert!(accept(third));
        assert!(!accept(second));
        assert!(accept(restarted));
        assert!(!accept(third));
    }
}
