//! Requests from inside the daemon, and queries between a node and the leader.

use std::collections::BTreeMap;

use baton_protocol::codec;
use baton_protocol::id::{NodeId, RequestId};
use baton_protocol::limits::CONTROL_FRAME_BYTES_MAX;
use baton_protocol::monitor::claims::Claim;
use baton_protocol::node::{Answer, Failure, Input, Node};
use baton_protocol::time::Instant;
use baton_protocol::wire::Message;
use tokio::sync::oneshot;

use super::Driver;
use super::handle::Request;
use crate::clock;
use crate::monitor::health;

/// Largest answer to another node's query in bytes: a control frame less its header.
pub(super) const QUERY_ANSWER_BYTES_MAX: usize = CONTROL_FRAME_BYTES_MAX - 64;

/// Function that answers the query of another node, if this node leads.
pub type AnswerQuery = fn(&[u8], &Node, Instant) -> Option<Vec<u8>>;

/// Operations of people that the mesh has not answered yet.
#[derive(Default)]
pub(super) struct Operations {
    last: RequestId,
    waiting: BTreeMap<RequestId, oneshot::Sender<Result<Answer, Failure>>>,
}

impl Operations {
    /// Remembers who waits for an answer, and returns the id of the request.
    fn add(&mut self, answer: oneshot::Sender<Result<Answer, Failure>>) -> RequestId {
        self.last = self.last.next();
        self.waiting.insert(self.last, answer);
        self.last
    }

    /// Delivers the answer to a request.
    pub(super) fn answered(&mut self, request: RequestId, answer: Result<Answer, Failure>) {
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
            Request::Look(view) => view(&self.node, clock::now()),
            Request::Query(question, answer) => self.ask_leader(question, answer),
            Request::Claim(claim, answer) if self.node.leads() => {
                drop(answer.send(self.answer_claim(claim)))
            }
            Request::Claim(claim, answer) => {
                self.ask_leader(serde_json::to_vec(&claim).unwrap_or_default(), answer)
            }
            Request::CheckHealth(node, answer) => self.ask_for_health(node, answer),
            Request::Seed(seed, answer) => self.seed(seed, answer),
            Request::Environment(group, answer) => self.find_environment(group, answer),
        }
    }

    /// Forwards a question to the leader. If no other node leads, the answer's sender is dropped.
    fn ask_leader(&mut self, question: Vec<u8>, answer: oneshot::Sender<Vec<u8>>) {
        let leader = self.node.leader().filter(|it| self.node.connected().any(|node| node == *it));
        if let Some(leader) = leader {
            let number = self.queries.ask(leader, answer);
            self.say(leader, &Message::Query(number, question));
        }
    }

    pub(super) fn answer_query(&mut self, from: NodeId, number: u64, question: &[u8]) {
        if question == health::QUESTION {
            return self.answer_about_health(from, number);
        }
        let answer = match serde_json::from_slice(question) {
            Ok(claim) if self.node.leads() => Some(self.answer_claim(claim)),
            _ => (self.means.answer_query)(question, &self.node, clock::now()),
        };
        // An answer too long for a frame is left out. The other node then uses its own view.
        let answer = answer.filter(|it| it.len() <= QUERY_ANSWER_BYTES_MAX);
        self.say(from, &Message::QueryAnswer(number, answer.unwrap_or_default()));
    }

    fn answer_claim(&mut self, claim: Claim) -> Vec<u8> {
        serde_json::to_vec(&self.claims.answer(clock::now(), claim)).unwrap_or_default()
    }

    pub(super) fn say(&self, to: NodeId, message: &Message) {
        self.means.net.send_control(to, codec::encode(message));
    }
}
