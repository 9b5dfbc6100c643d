//! Handles requests from the rest of the daemon, and queries between nodes.

use std::collections::BTreeMap;

use baton_base::codec;
use baton_base::id::{NodeId, RequestId};
use baton_base::limits::CONTROL_FRAME_BYTES_MAX;
use baton_base::time::Instant;
use baton_protocol::node::{Input, Node, OperationError, OperationResponse};
use baton_protocol::wire::Message;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use super::Driver;
use super::handle::DriverRequest;
use baton_host::clock;

/// A control frame minus its header.
const QUERY_RESPONSE_BYTES_MAX: usize = CONTROL_FRAME_BYTES_MAX - 64;

/// Responds to a query from any node, including this one. The first argument is the sender and the
/// query.
pub type QueryHandler = Box<dyn FnMut((NodeId, &[u8]), &Node, Instant) -> QueryReply + Send + Sync>;

pub enum QueryReply {
    /// The response is ready. An empty response means that this node has none.
    Now(Vec<u8>),
    /// The response needs I/O, which must not block the node.
    Later(BoxFuture<'static, Vec<u8>>),
    /// The node is too busy to respond.
    Never,
}

/// Submitted operations that still wait for the mesh's response.
#[derive(Default)]
pub(super) struct PendingOperations {
    last_id: RequestId,
    waiting: BTreeMap<RequestId, oneshot::Sender<Result<OperationResponse, OperationError>>>,
}

impl PendingOperations {
    /// Records who waits for the response, and returns the id of the request.
    fn add(
        &mut self,
        reply_tx: oneshot::Sender<Result<OperationResponse, OperationError>>,
    ) -> RequestId {
        self.last_id = self.last_id.next();
        self.waiting.insert(self.last_id, reply_tx);
        self.last_id
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn complete(
        &mut self,
        request: RequestId,
        response: Result<OperationResponse, OperationError>,
    ) {
        if let Some(reply_tx) = self.waiting.remove(&request) {
            let _ = reply_tx.send(response);
        }
    }
}

impl Driver {
    pub(super) fn handle_request(&mut self, request: DriverRequest) {
        match request {
            DriverRequest::Operate(operation, reply_tx) => {
                let request = self.operations.add(reply_tx);
                self.feed(Input::Operate(request, operation));
            }
            DriverRequest::Feed(input) => self.feed(input),
            DriverRequest::Reload => self.is_reload_pending = true,
            DriverRequest::Inspect(inspector) => inspector(&self.node, clock::now()),
            DriverRequest::QueryLeader(query, reply_tx) => self.query_leader(query, reply_tx),
            DriverRequest::QueryNode(node, query, reply_tx) if node == self.node.id() => {
                self.reply(node, &query, move |reply| drop(reply_tx.send(reply)));
            }
            DriverRequest::QueryNode(node, query, reply_tx) => {
                self.query_node(node, query, reply_tx)
            }
            DriverRequest::Seed(seed, reply_tx) => self.seed(seed, reply_tx),
        }
    }

    /// Forwards a query to the leader. If no other node is the leader, the reply channel is
    /// dropped.
    fn query_leader(&mut self, query: Vec<u8>, reply_tx: oneshot::Sender<Vec<u8>>) {
        if let Some(leader) = self.node.leader() {
            self.query_node(leader, query, reply_tx);
        }
    }

    /// Sends a query to another node. If that node is not connected, the reply channel is dropped.
    fn query_node(&mut self, node: NodeId, query: Vec<u8>, reply_tx: oneshot::Sender<Vec<u8>>) {
        if self.node.connected().any(|it| it == node) {
            let number = self.queries.register(node, reply_tx);
            self.send_message(node, &Message::Query(number, query));
        }
    }

    pub(super) fn handle_query(&mut self, from: NodeId, number: u64, query: &[u8]) {
        let net = self.resources.net.clone();
        self.reply(from, query, move |mut response| {
            // A response that does not fit into a frame is sent empty. The other node then uses its
            // local view.
            if response.len() > QUERY_RESPONSE_BYTES_MAX {
                response.clear();
            }
            net.send_control(from, codec::encode(&Message::QueryAnswer(number, response)));
        });
    }

    fn reply(
        &mut self,
        from: NodeId,
        query: &[u8],
        deliver: impl FnOnce(Vec<u8>) + Send + 'static,
    ) {
        match (self.resources.query_handler)((from, query), &self.node, clock::now()) {
            QueryReply::Now(response) => deliver(response),
            QueryReply::Later(response) => drop(tokio::spawn(async { deliver(response.await) })),
            QueryReply::Never => {}
        }
    }

    pub(super) fn send_message(&self, to: NodeId, message: &Message) {
        self.resources.net.send_control(to, codec::encode(message));
    }
}
