//! Dispatches incoming queries to their handlers, with limits on concurrency. Also sends the
//! queries for self-checks and notification claims.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use baton_base::id::NodeId;
use baton_operations::deploy_queue::DeployQueue;
use baton_operations::monitor::claims::{ClaimResponse, Claims, NotificationClaim};
use baton_spec::intended::IntendedResponses;
use futures::future::join_all;
use tokio::sync::Semaphore;

use super::health::{self, DialTargets, SelfCheck};
use super::preflight::shared_storage;
use super::query::{NodeQuery, SurveyQuery};
use super::repairs::Repairs;
use super::{Monitor, MonitorState, build_jobs, deployers, service_logs, site_check};
use crate::driver::{QueryHandler, QueryReply};
use baton_api::health::{MeshHealth, NodeHealth};
use baton_api::settings::BalancerSetup;
use baton_host::config::Config;
use baton_service::preflight::PreflightFacts;
use baton_spec::database::DatabaseAddress;

/// Concurrent self-checks: one for each admin who runs `baton doctor` at the same time. Each
/// self-check connects to every other member.
const SELF_CHECKS_MAX: usize = 4;

/// Limit for the queries that have no limit of their own, such as those of plans.
const CONCURRENT_QUERIES_MAX: usize = 32;

/// A self-check takes up to 2 s for its connection attempts, and as long for two responses from a
/// balancer.
const SELF_CHECK_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) fn query_handler(config: Config, state: Arc<MonitorState>) -> QueryHandler {
    let (mut claims, self_check_permits) =
        (Claims::default(), Arc::new(Semaphore::new(SELF_CHECKS_MAX)));
    let (config, query_permits) =
        (Arc::new(config), Arc::new(Semaphore::new(CONCURRENT_QUERIES_MAX)));
    let (mut queue, repairs) = (DeployQueue::default(), Repairs::default());
    let log_read_permits = Arc::new(Semaphore::new(service_logs::CONCURRENT_READS_MAX));
    let storage_check_permits = Arc::new(Semaphore::new(shared_storage::CONCURRENT_CHECKS_MAX));
    let marker_permits = Arc::new(Semaphore::new(site_check::MARKERS_MAX));
    let build_permits = Arc::new(Semaphore::new(build_jobs::CONCURRENT_CALLS_MAX));
    Box::new(move |(from, payload), node, now| {
        let Some(query) = NodeQuery::decode(payload) else { return QueryReply::Now(Vec::new()) };
        let config = Arc::clone(&config);
        match query {
            NodeQuery::Build(frame) => {
                let response = build_jobs::authorize(&frame, node);
                reply_blocking(&build_permits, move || response(&config))
            }
            NodeQuery::BuildInputs(payload) => {
                QueryReply::Now(payload.respond(from, node, &config).unwrap_or_default())
            }
            NodeQuery::Claim(claim) if node.is_leader() => {
                QueryReply::Now(json(&claims.handle(now, claim)))
            }
            NodeQuery::Survey(SurveyQuery::LastSurvey) if node.is_leader() => {
                QueryReply::Now(json(&*state.survey.borrow()))
            }
            NodeQuery::Queue { queue_of, ticket }
                if node.is_leader() && node.cluster().groups().contains_key(&queue_of) =>
            {
                QueryReply::Now(json(&queue.handle(now, queue_of, ticket)))
            }
            NodeQuery::Claim(_)
            | NodeQuery::Queue { .. }
            | NodeQuery::Survey(SurveyQuery::LastSurvey) => QueryReply::Now(Vec::new()),
            NodeQuery::DataPaths => reply_async(&query_permits, async move {
                json(&baton_service::user_data::locations(&config).await)
            }),
            NodeQuery::Containers(payload) => {
                reply_async(&query_permits, async move { payload.respond(&config).await })
            }
            NodeQuery::DefinitionPreflight(payload) => {
                let response = payload.respond(node, now, config);
                reply_async(&query_permits, async move { json(&response.await) })
            }
            NodeQuery::Fetch(release) => {
                QueryReply::Now(json(&baton_api::view::local_fetch(node, release)))
            }
            NodeQuery::ReleasePreflight(group) => {
                let variables = node.service_variables(&group).unwrap_or_default();
                let variables =
                    variables.iter().map(|(name, value)| (name.as_str(), value.0.as_str()));
                let database =
                    DatabaseAddress::find(variables).map(|(name, it)| (name.to_owned(), it));
                let services = state.services.get().and_then(std::sync::Weak::upgrade);
                reply_async(&query_permits, async move {
                    let ports = match services {
                        Some(services) => services.port_facts(&group).await,
                        None => Default::default(),
                    };
                    let detect = move || {
                        json(&PreflightFacts {
                            ports,
                            ..PreflightFacts::detect(&config, &group, database)
                        })
                    };
                    tokio::task::spawn_blocking(detect).await.unwrap_or_default()
                })
            }
            NodeQuery::Health => {
                state.is_survey_requested.store(true, Ordering::Relaxed);
                reply_async(
                    &self_check_permits,
                    SelfCheck::new(node, now, &config, &state, &DialTargets::All).run(),
                )
            }
            NodeQuery::Survey(SurveyQuery::SelfCheck(dials)) => reply_async(
                &query_permits,
                SelfCheck::new(node, now, &config, &state, &dials).run(),
            ),
            NodeQuery::BalancerSetup(request) => {
                let check_result = request.check(node);
                reply_blocking(&query_permits, move || {
                    check_result.map_or_else(
                        |why| BalancerSetup::Failed { why },
                        |()| request.respond(&config),
                    )
                })
            }
            NodeQuery::Marker(payload) => {
                let permit = Arc::clone(&marker_permits).try_acquire_owned().ok();
                QueryReply::Now(json(&permit.and_then(|permit| payload.respond(permit))))
            }
            NodeQuery::ReleaseKey => {
                reply_blocking(&query_permits, move || deployers::release_key_id(&config.data_dir))
            }
            NodeQuery::Leader(payload) => {
                QueryReply::Now(payload.respond(node, now).unwrap_or_default())
            }
            NodeQuery::Requirements(payload) => reply_async(&query_permits, payload.respond()),
            NodeQuery::Scrub(request) => QueryReply::Now(
                state
                    .scrub
                    .get()
                    .map(|scrub| json(&repairs.respond(scrub, from, node, &request)))
                    .unwrap_or_default(),
            ),
            NodeQuery::ServiceLog(payload) => {
                payload.respond(from, node, config, &log_read_permits)
            }
            NodeQuery::Site(group) => {
                let is_http = node.agent().balancer().sites.contains_key(&group)
                    && !node.agent().balancer().closures.contains_key(&group);
                let group_state = node.cluster().groups().get(&group);
                let releases = group_state.into_iter().flat_map(|known| {
                    known
                        .stable
                        .into_iter()
                        .chain(known.active_rollout().map(|rollout| rollout.release))
                });
                let intended = IntendedResponses(
                    releases
                        .flat_map(|release| node.cluster().intended_responses(release).0.clone())
                        .collect(),
                );
                reply_async(&query_permits, async move {
                    json(
                        &site_check::respond(config.data_dir.clone(), group, is_http, intended)
                            .await,
                    )
                })
            }
            NodeQuery::Storage(payload) => payload.respond(&config, &storage_check_permits),
        }
    })
}

fn json(response: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(response).unwrap_or_default()
}

/// Replies with the result of async work, or not at all if no permit is free.
fn reply_async(
    permits: &Arc<Semaphore>,
    work: impl Future<Output = Vec<u8>> + Send + 'static,
) -> QueryReply {
    let Ok(permit) = Arc::clone(permits).try_acquire_owned() else { return QueryReply::Never };
    QueryReply::Later(Box::pin(async move {
        let _permit = permit;
        work.await
    }))
}

/// Replies with the result of blocking work, or not at all if no permit is free.
fn reply_blocking<T: serde::Serialize>(
    permits: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> QueryReply {
    let Ok(permit) = Arc::clone(permits).try_acquire_owned() else { return QueryReply::Never };
    let response = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        json(&work())
    });
    QueryReply::Later(Box::pin(async move { response.await.unwrap_or_default() }))
}

impl Monitor {
    /// Runs a full self-check on all nodes.
    pub(crate) async fn check_health(&self) -> MeshHealth {
        self.collect_self_checks(&NodeQuery::Health.encode()).await
    }

    /// Sends an encoded self-check query to all nodes.
    pub(super) async fn collect_self_checks(&self, payload: &[u8]) -> MeshHealth {
        let targets =
            self.node.inspect(|node, _| health::nodes_to_check(node)).await.unwrap_or_default();
        let checks = targets
            .into_iter()
            .map(|(node, name)| async move { (name, self.fetch_health(node, payload).await) });
        let mut mesh_health = MeshHealth::default();
        for (name, health) in join_all(checks).await {
            match health {
                Some(health) => mesh_health.nodes.push(health),
                None => mesh_health.silent.push(name),
            }
        }
        mesh_health.nodes.sort_by(|a, b| a.node.cmp(&b.node));
        mesh_health.silent.sort();
        mesh_health
    }

    async fn fetch_health(&self, node: NodeId, payload: &[u8]) -> Option<NodeHealth> {
        let response = self.node.query_node(node, payload.to_vec(), SELF_CHECK_TIMEOUT).await?;
        health::decode_response(&response)
    }

    /// Sends a notification claim to the leader, which may be this node. Returns `None` if no
    /// leader responds in time.
    pub(super) async fn claim(&self, claim: NotificationClaim) -> Option<ClaimResponse> {
        self.node.ask_leader(&NodeQuery::Claim(claim)).await
    }
}
