//! Queries that this node has sent to the leader for a person.

use std::collections::BTreeMap;

use baton_base::id::NodeId;
use tokio::sync::oneshot;

/// Queries without an answer. Each new query drops those that nobody waits for any more, so there are never
/// more than the API has requests.
#[derive(Default)]
pub(super) struct PendingQueries {
    last_number: u64,
    waiting: BTreeMap<u64, (NodeId, oneshot::Sender<Vec<u8>>)>,
}

impl PendingQueries {
    /// Remembers who waits for an answer of `leader`, and returns the number of the query.
    pub(super) fn register(&mut self, leader: NodeId, reply_tx: oneshot::Sender<Vec<u8>>) -> u64 {
        self.waiting.retain(|_, (_, reply_tx)| !reply_tx.is_closed());
        self.last_number += 1;
        self.waiting.insert(self.last_number, (leader, reply_tx));
        self.last_number
    }

    /// Delivers an answer, if it comes from the node that was asked.
    pub(super) fn complete(&mut self, from: NodeId, number: u64, response: Vec<u8>) {
        if self.waiting.get(&number).is_some_and(|(queried, _)| *queried == from)
            && let Some((_, reply_tx)) = self.waiting.remove(&number)
        {
            let _ = reply_tx.send(response);
        }
    }
}
