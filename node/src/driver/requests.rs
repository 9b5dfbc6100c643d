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
use super::handle::Request;
use baton_host::clock;

/// Largest answer to another node's query in bytes: a control frame less its header.
const QUERY_ANSWER_BYTES_MAX: usize = CONTROL_FRAME_BYTES_MAX - 64;

/// Function that answers a query of another node, or of this one. The query comes with its sender.
pub type AnswerQuery = Box<dyn FnMut((NodeId, &[u8]), &Node, Instant) -> QueryReply + Send + Sync>;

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
pub(super) struct Operations {
    last: RequestId,
    waiting: BTreeMap<RequestId, oneshot::Sender<Result<OperationResponse, OperationError>>>,
}

impl Operations {
    /// Remembers who waits for an answer, and returns the id of the request.
    fn add(
        &mut self,
        answer: oneshot::Sender<Result<OperationResponse, OperationError>>,
    ) -> RequestId {
        self.last = self.last.next();
        self.waiting.insert(self.last, answer);
        self.last
    }

    /// Returns whether nobody waits for an answer.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Delivers the answer to a request.
    pub(super) fn answered(
        &mut self,
        request: RequestId,
        answer: Result<OperationResponse, OperationError>,
    ) {
        if let Some(waiting) = self.waiting.remove(&request) {
            let _ = waiting.send(answer);
        }
    }
}

impl Driver {
    pub(super) fn take_request(&mut self, request: Request) {
        match request {
            Request::Operate(operation, answer) => {
                let request = self.operations.add(answer);
                self.feed(Input::Operate(request, operation));
            }
            Request::Feed(input) => self.feed(input),
            Request::Reload => self.reloads = true,
            Request::Look(view) => view(&self.node, clock::now()),
            Request::Query(question, answer) => self.ask_leader(question, answer),
            Request::Ask(node, question, answer) if node == self.node.id() => {
                self.reply(node, &question, move |reply| drop(answer.send(reply)));
            }
            Request::Ask(node, question, answer) => self.ask(node, question, answer),
            Request::Seed(seed, answer) => self.seed(seed, answer),
        }
    }

    /// Forwards a question to the leader. If no other node leads, the answer's sender is dropped.
    fn ask_leader(&mut self, question: Vec<u8>, answer: oneshot::Sender<Vec<u8>>) {
        if let Some(leader) = self.node.leader() {
            self.ask(leader, question, answer);
        }
    }

    /// Asks another node. If that node is not connected, the answer's sender is dropped.
    fn ask(&mut self, node: NodeId, question: Vec<u8>, answer: oneshot::Sender<Vec<u8>>) {
        if self.node.connected().any(|it| it == node) {
            let number = self.queries.ask(node, answer);
            self.say(node, &Message::Query(number, question));
        }
    }

    pub(super) fn answer_query(&mut self, from: NodeId, number: u64, question: &[u8]) {
        let net = self.means.net.clone();
        self.reply(from, question, move |mut answer| {
            // An answer too long for a frame is left out. The other node then uses its own view.
            if answer.len() > QUERY_ANSWER_BYTES_MAX {
                answer.clear();
            }
            net.send_control(from, codec::encode(&Message::QueryAnswer(number, answer)));
        });
    }

    fn reply(
        &mut self,
        from: NodeId,
        question: &[u8],
        deliver: impl FnOnce(Vec<u8>) + Send + 'static,
    ) {
        match (self.means.answer_query)((from, question), &self.node, clock::now()) {
            QueryReply::Now(answer) => deliver(answer),
            QueryReply::Later(answer) => drop(tokio::spawn(async { deliver(answer.await) })),
            QueryReply::Never => {}
        }
    }

    pub(super) fn say(&self, to: NodeId, message: &Message) {
        self.means.net.send_control(to, codec::encode(message));
    }
}
