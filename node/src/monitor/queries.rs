//! Questions between the monitors of nodes: self-checks, claims of notifications, and those that only the leader can answer.

use std::sync::Arc;
use std::time::Duration;

use baton_protocol::id::NodeId;
use baton_protocol::monitor::claims::{Claim, Claims, Turn};
use futures::future::join_all;
use tokio::sync::Semaphore;

use super::health::{self, SelfCheck};
use super::notifications::Notifier;
use super::{
    Monitor, build_jobs, builder, data, databases, deployers, fitness, needs, output, site, storage,
};
use crate::driver::{AnswerQuery, LEADER_ANSWERS_WITHIN, QueryReply};
use baton_api::Question;
use baton_api::health::{MeshHealth, NodeHealth};
use baton_api::settings::BalancerSetup;
use baton_balancer::invitation::Invitation;
use baton_host::config::Config;
use baton_service::fitness::Fitness;

/// Self-checks that run at once: one for each person who runs `baton doctor` at the same time. Each one opens a
/// connection to every other member.
const SELF_CHECKS_MAX: usize = 4;

/// Questions of plans that are answered at once.
const LOOKS_MAX: usize = 32;

/// Timeout for a node's answer: its attempts to connect take 2 s, and a balancer's two answers as long.
const CHECKED_WITHIN: Duration = Duration::from_secs(6);

/// Returns the function with which this node answers.
pub(crate) fn answerer(config: Config, notifier: Notifier) -> AnswerQuery {
    let (mut claims, self_checks) = (Claims::default(), Arc::new(Semaphore::new(SELF_CHECKS_MAX)));
    let (config, looks) = (Arc::new(config), Arc::new(Semaphore::new(LOOKS_MAX)));
    let reads = Arc::new(Semaphore::new(output::READS_MAX));
    let checks = Arc::new(Semaphore::new(storage::CHECKS_MAX));
    let build_calls = Arc::new(Semaphore::new(build_jobs::CALLS_MAX));
    Box::new(move |(from, question), node, now| {
        if let Some(frame) = question.strip_prefix(build_jobs::QUESTION) {
            let (config, answer) = (Arc::clone(&config), build_jobs::check(frame, node));
            return on_thread(&build_calls, move || answer(&config));
        }
        if let Ok(question) = serde_json::from_slice::<storage::Question>(question) {
            return question.answer(&config, &checks);
        }
        if let Ok(question) = serde_json::from_slice::<output::Question>(question) {
            return question.answer(from, node, Arc::clone(&config), &reads);
        }
        if let Ok(question) = serde_json::from_slice::<builder::Question>(question) {
            return QueryReply::Now(question.answer(from, node, &config).unwrap_or_default());
        }
        if let Ok(question) = serde_json::from_slice::<needs::Question>(question) {
            return later(&looks, async move { question.answer().await });
        }
        if question == health::QUESTION {
            let Ok(place) = Arc::clone(&self_checks).try_acquire_owned() else {
                return QueryReply::Never;
            };
            let check = SelfCheck::new(node, now, &config, notifier.failures());
            return QueryReply::Later(Box::pin(async move {
                let _place = place;
                check.run().await
            }));
        }
        if question == data::QUESTION {
            let config = Arc::clone(&config);
            return later(&looks, async move {
                serde_json::to_vec(&baton_service::data::places(&config).await).unwrap_or_default()
            });
        }
        if let Ok(question) = serde_json::from_slice::<databases::Question>(question) {
            let config = Arc::clone(&config);
            return later(&looks, async move { question.answer(&config).await });
        }
        if let Some(group) = fitness::group_in(question) {
            let config = Arc::clone(&config);
            return on_thread(&looks, move || Fitness::of(&config, &group));
        }
        if question == deployers::QUESTION {
            let config = Arc::clone(&config);
            return on_thread(&looks, move || deployers::key_in(&config.data_dir));
        }
        if let Some(group) = site::group_in(question) {
            let Ok(place) = Arc::clone(&looks).try_acquire_owned() else {
                return QueryReply::Never;
            };
            let is_http = node.agent().site(&group).is_some();
            let seen = site::answer(config.data_dir.clone(), group, is_http);
            return QueryReply::Later(Box::pin(async move {
                let _place = place;
                serde_json::to_vec(&seen.await).unwrap_or_default()
            }));
        }
        if let Ok(invitation) = serde_json::from_slice::<Invitation>(question) {
            let (config, checked) = (Arc::clone(&config), invitation.check(node));
            return on_thread(&looks, move || {
                checked.map_or_else(
                    |why| BalancerSetup::Failed { why },
                    |()| invitation.answer(&config),
                )
            });
        }
        let answer = match serde_json::from_slice(question) {
            Ok(claim) if node.leads() => serde_json::to_vec(&claims.answer(now, claim)).ok(),
            _ => Question::answer(question, node, now),
        };
        QueryReply::Now(answer.unwrap_or_default())
    })
}

/// Answers with the result of work that waits, if one of the `places` is free.
fn later(
    places: &Arc<Semaphore>,
    work: impl Future<Output = Vec<u8>> + Send + 'static,
) -> QueryReply {
    let Ok(place) = Arc::clone(places).try_acquire_owned() else { return QueryReply::Never };
    QueryReply::Later(Box::pin(async move {
        let _place = place;
        work.await
    }))
}

/// Answers with the result of work that blocks, if one of the `places` is free.
fn on_thread<T: serde::Serialize>(
    places: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> QueryReply {
    let Ok(place) = Arc::clone(places).try_acquire_owned() else { return QueryReply::Never };
    let answer = tokio::task::spawn_blocking(move || {
        let _place = place;
        serde_json::to_vec(&work()).unwrap_or_default()
    });
    QueryReply::Later(Box::pin(async move { answer.await.unwrap_or_default() }))
}

impl Monitor {
    /// Asks all nodes for their self-checks.
    pub(crate) async fn check_health(&self) -> MeshHealth {
        let asked = self.node.look(|node, _| health::nodes_to_ask(node)).await.unwrap_or_default();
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
        health::receive(&self.node.ask(node, health::QUESTION.to_vec(), CHECKED_WITHIN).await?)
    }

    /// Tells the leader, which may be this node, about a notification. Returns `None` if no leader answers in time.
    pub(super) async fn claim(&self, claim: Claim) -> Option<Turn> {
        let leader =
            self.node.look(|this, _| if this.leads() { Some(this.id()) } else { this.leader() });
        let (leader, claim) = (leader.await??, serde_json::to_vec(&claim).ok()?);
        serde_json::from_slice(&self.node.ask(leader, claim, LEADER_ANSWERS_WITHIN).await?).ok()
    }
}
