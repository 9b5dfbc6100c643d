//! Requests from inside the daemon, and queries between a node and the leader.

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

/// Largest answer to another node's query in bytes: a control frame less its header.
const QUERY_RESPONSE_BYTES_MAX: usize = CONTROL_FRAME_BYTES_MAX - 64;

/// Function that answers a query of another node, or of this one. The query comes with its sender.
pub type QueryHandler = Box<dyn FnMut((NodeId, &[u8]), &Node, Instant) -> QueryReply + Send + Sync>;

/// Reply to a query.
pub enum QueryReply {
    /// The answer is at hand. An empty one says that this node has none.
    Now(Vec<u8>),
    /// The answer needs I/O, which must not hold up the node.
    Later(BoxFuture<'static, Vec<u8>>),
    /// The node is too busy to answer.
    Never,
}

/// Operations of people that the mesh has not answered yet.
#[derive(Default)]
pub(super) struct PendingOperations {
    last_id: RequestId,
    waiting: BTreeMap<RequestId, oneshot::Sender<Result<OperationResponse, OperationError>>>,
}

impl PendingOperations {
    /// Remembers who waits for an answer, and returns the id of the request.
    fn add(
        &mut self,
        response: oneshot::Sender<Result<OperationResponse, OperationError>>,
    ) -> RequestId {
        self.last_id = self.last_id.next();
        self.waiting.insert(self.last_id, response);
        self.last_id
    }

    /// Returns whether nobody waits for an answer.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Delivers the answer to a request.
    pub(super) fn complete(
        &mut self,
        request: RequestId,
        response: Result<OperationResponse, OperationError>,
    ) {
        if let Some(waiting) = self.waiting.remove(&request) {
            let _ = waiting.send(response);
        }
    }
}

impl Driver {
    pub(super) fn handle_request(&mut self, request: DriverRequest) {
        match request {
            DriverRequest::Operate(operation, response) => {
                let request = self.operations.add(response);
                self.feed(Input::Operate(request, operation));
            }
            DriverRequest::Feed(input) => self.feed(input),
            DriverRequest::Reload => self.is_reload_pending = true,
            DriverRequest::Inspect(view) => view(&self.node, clock::now()),
            DriverRequest::QueryLeader(query, response) => self.query_leader(query, response),
            DriverRequest::QueryNode(node, query, response) if node == self.node.id() => {
                self.reply(node, &query, move |reply| drop(response.send(reply)));
            }
            DriverRequest::QueryNode(node, query, response) => {
                self.query_node(node, query, response)
            }
            DriverRequest::Seed(seed, response) => self.seed(seed, response),
        }
    }

    /// Forwards a question to the leader. If no other node leads, the answer's sender is dropped.
    fn query_leader(&mut self, query: Vec<u8>, response: oneshot::Sender<Vec<u8>>) {
        if let Some(leader) = self.node.leader() {
            self.query_node(leader, query, response);
        }
    }

    /// Asks another node. If that node is not connected, the answer's sender is dropped.
    fn query_node(&mut self, node: NodeId, query: Vec<u8>, response: oneshot::Sender<Vec<u8>>) {
        if self.node.connected().any(|it| it == node) {
            let number = self.queries.register(node, response);
            self.send_message(node, &Message::Query(number, query));
        }
    }

    pub(super) fn handle_query(&mut self, from: NodeId, number: u64, query: &[u8]) {
        let net = self.resources.net.clone();
        self.reply(from, query, move |mut response| {
            // An answer too long for a frame is left out. The other node then uses its own view.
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
