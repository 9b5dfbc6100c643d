//! Queries that this node has sent to the leader for a person.

use std::collections::BTreeMap;

use baton_base::id::NodeId;
use tokio::sync::oneshot;

/// Queries without an answer. Each new query drops those that nobody waits for any more, so there are never
/// more than the API has requests.
#[derive(Default)]
pub(super) struct Queries {
    last: u64,
    waiting: BTreeMap<u64, (NodeId, oneshot::Sender<Vec<u8>>)>,
}

impl Queries {
    /// Remembers who waits for an answer of `leader`, and returns the number of the query.
    pub(super) fn ask(&mut self, leader: NodeId, tell: oneshot::Sender<Vec<u8>>) -> u64 {
        self.waiting.retain(|_, (_, tell)| !tell.is_closed());
        self.last += 1;
        self.waiting.insert(self.last, (leader, tell));
        self.last
    }

    /// Delivers an answer, if it comes from the node that was asked.
    pub(super) fn answered(&mut self, from: NodeId, number: u64, answer: Vec<u8>) {
        if self.waiting.get(&number).is_some_and(|(asked, _)| *asked == from)
            && let Some((_, tell)) = self.waiting.remove(&number)
        {
            let _ = tell.send(answer);
        }
    }
}
