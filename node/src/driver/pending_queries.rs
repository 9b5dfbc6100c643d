//! Matches responses from other nodes to the queries that this node has sent.

use std::collections::BTreeMap;

use baton_base::id::NodeId;
use tokio::sync::oneshot;

/// Each new query drops the queries that nobody waits for any more, so there are never more queries
/// than API requests.
#[derive(Default)]
pub(super) struct PendingQueries {
    last_number: u64,
    waiting: BTreeMap<u64, (NodeId, oneshot::Sender<Vec<u8>>)>,
}

impl PendingQueries {
    /// Records who waits for the response, and returns the number of the query.
    pub(super) fn register(
        &mut self,
        queried_node: NodeId,
        reply_tx: oneshot::Sender<Vec<u8>>,
    ) -> u64 {
        self.waiting.retain(|_, (_, reply_tx)| !reply_tx.is_closed());
        self.last_number += 1;
        self.waiting.insert(self.last_number, (queried_node, reply_tx));
        self.last_number
    }

    /// Delivers a response, if it comes from the node that was queried.
    pub(super) fn complete(&mut self, from: NodeId, number: u64, response: Vec<u8>) {
        if self.waiting.get(&number).is_some_and(|(queried, _)| *queried == from)
            && let Some((_, reply_tx)) = self.waiting.remove(&number)
        {
            let _ = reply_tx.send(response);
        }
    }
}
