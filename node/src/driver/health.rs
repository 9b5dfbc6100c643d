//! Self-checks of this node and of others, for people.

use std::sync::Arc;
use std::time::Duration;

use baton_protocol::codec;
use baton_protocol::id::NodeId;
use baton_protocol::wire::Message;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::handle::Request;
use super::requests::QUERY_ANSWER_BYTES_MAX;
use super::{Driver, NodeHandle};
use crate::clock;
use crate::monitor::health::{self, MeshHealth, NodeHealth, SelfCheck};

/// Self-checks that run at once: one for each person who runs `baton doctor` at the same time. Each one opens a
/// connection to every other member.
pub(super) const SELF_CHECKS_MAX: usize = 4;

/// Timeout for a node's answer: its attempts to connect take 2 s, and a balancer's two answers as long.
const CHECKED_WITHIN: Duration = Duration::from_secs(6);

impl NodeHandle {
    /// Asks all nodes for their self-checks.
    pub async fn check_health(&self) -> MeshHealth {
        let asked = self.look(|node, _| health::nodes_to_ask(node)).await.unwrap_or_default();
        let checks = asked.into_iter().map(async |(node, name)| (name, self.health_of(node).await));
        let mut all = MeshHealth::default();
        for (name, health) in join_all(checks).await {
            match health {
                Some(health) => all.nodes.push(health),
                None => all.silent.push(name),
            }
        }
        all.nodes.sort_by(|a, b| a.node.cmp(&b.node));
        all.silent.sort();
        all
    }

    async fn health_of(&self, node: NodeId) -> Option<NodeHealth> {
        let (tell, told) = oneshot::channel();
        self.requests.send(Request::CheckHealth(node, tell)).await.ok()?;
        let answer = tokio::time::timeout(CHECKED_WITHIN, told).await.ok()?.ok()?;
        health::receive(&answer)
    }
}

impl Driver {
    /// Asks a node, which may be this one, for its self-check. If the node is not connected, the answer's sender is
    /// dropped.
    pub(super) fn ask_for_health(&mut self, node: NodeId, answer: oneshot::Sender<Vec<u8>>) {
        if node == self.node.id() {
            self.check_itself(move |health| drop(answer.send(health)));
        } else if self.node.connected().any(|it| it == node) {
            let number = self.queries.ask(node, answer);
            self.say(node, &Message::Query(number, health::QUESTION.to_vec()));
        }
    }

    pub(super) fn answer_about_health(&self, from: NodeId, number: u64) {
        let net = self.means.net.clone();
        self.check_itself(move |mut health| {
            if health.len() > QUERY_ANSWER_BYTES_MAX {
                health.clear();
            }
            net.send_control(from, codec::encode(&Message::QueryAnswer(number, health)));
        });
    }

    fn check_itself(&self, deliver: impl FnOnce(Vec<u8>) + Send + 'static) {
        let Ok(place) = Arc::clone(&self.self_checks).try_acquire_owned() else { return };
        let check =
            SelfCheck::new(&self.node, clock::now(), &self.config, self.notifier.failures());
        tokio::spawn(async move {
            deliver(check.run().await);
            drop(place);
        });
    }
}
