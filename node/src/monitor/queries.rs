//! Answers to the questions of other nodes, and the questions for self-checks and claims.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use baton_base::id::NodeId;
use baton_rollout::monitor::claims::{ClaimResponse, Claims, NotificationClaim};
use baton_spec::intended::IntendedResponses;
use futures::future::join_all;
use tokio::sync::Semaphore;

use super::health::{self, Dials, SelfCheck};
use super::query::{Query, SurveyQuery};
use super::{Board, Monitor, build_jobs, deployers, output, site, storage};
use crate::driver::{AnswerQuery, LEADER_ANSWERS_WITHIN, QueryReply};
use baton_api::health::{MeshHealth, NodeHealth};
use baton_api::settings::BalancerSetup;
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
pub(crate) fn answerer(config: Config, board: Arc<Board>) -> AnswerQuery {
    let (mut claims, self_checks) = (Claims::default(), Arc::new(Semaphore::new(SELF_CHECKS_MAX)));
    let (config, looks) = (Arc::new(config), Arc::new(Semaphore::new(LOOKS_MAX)));
    let reads = Arc::new(Semaphore::new(output::READS_MAX));
    let checks = Arc::new(Semaphore::new(storage::CHECKS_MAX));
    let build_calls = Arc::new(Semaphore::new(build_jobs::CALLS_MAX));
    Box::new(move |(from, question), node, now| {
        let Some(query) = Query::decode(question) else { return QueryReply::Now(Vec::new()) };
        let config = Arc::clone(&config);
        match query {
            Query::Build(frame) => {
                let answer = build_jobs::check(&frame, node);
                on_thread(&build_calls, move || answer(&config))
            }
            Query::BuildInputs(question) => {
                QueryReply::Now(question.answer(from, node, &config).unwrap_or_default())
            }
            Query::Claim(claim) if node.is_leader() => {
                QueryReply::Now(json(&claims.handle(now, claim)))
            }
            Query::Survey(SurveyQuery::LastSurvey) if node.is_leader() => {
                QueryReply::Now(json(&*board.survey.borrow()))
            }
            Query::Claim(_) | Query::Survey(SurveyQuery::LastSurvey) => QueryReply::Now(Vec::new()),
            Query::Data => {
                later(&looks, async move { json(&baton_service::data::places(&config).await) })
            }
            Query::Databases(question) => {
                later(&looks, async move { question.answer(&config).await })
            }
            Query::Fit(question) => {
                let answer = question.answer(node, now, config);
                later(&looks, async move { json(&answer.await) })
            }
            Query::Fitness(group) => on_thread(&looks, move || Fitness::of(&config, &group)),
            Query::Health => {
                board.is_survey_wanted.store(true, Ordering::Relaxed);
                later(&self_checks, SelfCheck::new(node, now, &config, &board, &Dials::All).run())
            }
            Query::Survey(SurveyQuery::SelfCheck(dials)) => {
                later(&looks, SelfCheck::new(node, now, &config, &board, &dials).run())
            }
            Query::Invitation(invitation) => {
                let checked = invitation.check(node);
                on_thread(&looks, move || {
                    checked.map_or_else(
                        |why| BalancerSetup::Failed { why },
                        |()| invitation.answer(&config),
                    )
                })
            }
            Query::Key => on_thread(&looks, move || deployers::key_in(&config.data_dir)),
            Query::Leader(question) => {
                QueryReply::Now(question.answer(node, now).unwrap_or_default())
            }
            Query::Needs(question) => later(&looks, question.answer()),
            Query::Output(question) => question.answer(from, node, config, &reads),
            Query::Site(group) => {
                let is_http =
                    node.agent().site(&group).is_some() && node.agent().closure(&group).is_none();
                let known = node.cluster().groups().get(&group);
                let releases = known.into_iter().flat_map(|known| {
                    known.stable.into_iter().chain(known.active().map(|rollout| rollout.release))
                });
                let intended = IntendedResponses(
                    releases
                        .flat_map(|release| node.cluster().intended_responses(release).0.clone())
                        .collect(),
                );
                later(&looks, async move {
                    json(&site::answer(config.data_dir.clone(), group, is_http, intended).await)
                })
            }
            Query::Storage(question) => question.answer(&config, &checks),
        }
    })
}

fn json(answer: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(answer).unwrap_or_default()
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
        json(&work())
    });
    QueryReply::Later(Box::pin(async move { answer.await.unwrap_or_default() }))
}

impl Monitor {
    /// Asks all nodes for their self-checks.
    pub(crate) async fn check_health(&self) -> MeshHealth {
        self.self_checks(&Query::Health.encode()).await
    }

    /// Asks all nodes for a self-check of any kind.
    pub(super) async fn self_checks(&self, question: &[u8]) -> MeshHealth {
        let asked = self.node.look(|node, _| health::nodes_to_ask(node)).await.unwrap_or_default();
        let checks = asked
            .into_iter()
            .map(|(node, name)| async move { (name, self.health_of(node, question).await) });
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

    async fn health_of(&self, node: NodeId, question: &[u8]) -> Option<NodeHealth> {
        let mut answer = self.node.ask(node, question.to_vec(), CHECKED_WITHIN).await?;
        // An older daemon knows only one kind.
        if answer.is_empty() {
            answer = self.node.ask(node, Query::Health.encode(), CHECKED_WITHIN).await?;
        }
        health::receive(&answer)
    }

    /// Tells the leader, which may be this node, about a notification. Returns `None` if no leader answers in time.
    pub(super) async fn claim(&self, claim: NotificationClaim) -> Option<ClaimResponse> {
        let leader = self
            .node
            .look(|this, _| if this.is_leader() { Some(this.id()) } else { this.leader() });
        let (leader, claim) = (leader.await??, Query::Claim(claim).encode());
        serde_json::from_slice(&self.node.ask(leader, claim, LEADER_ANSWERS_WITHIN).await?).ok()
    }
}
