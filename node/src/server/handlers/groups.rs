//! Handlers for a group and its service.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use baton_api::fix::Fix;
use baton_api::request::{Accepted, AdminRequest, LogTailQuery, SuspensionRequest};
use baton_api::shell::suggest;
use baton_base::id::{GateName, GroupName, NodeName};
use baton_protocol::node::Operation;
use baton_rollout::group::suspension::SuspensionCommand;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::settings::command::SettingsCommand;

use super::{Body, MonitorExtractor, NodeExtractor, Query, Reply, inspect, parse_param, submit};
use baton_api::error::ApiError;
use baton_api::output::{OutputPage, OutputQuery};
use baton_api::view;
use baton_api::wait::{require, wait_until};
use baton_balancer::haproxy_config::managed_upstream::ManagedUpstream;
use baton_balancer::state_file;
use baton_service::environment::ServiceEnvironment;
use baton_service::output::{DEFAULT_LINES, LINES_MAX};

/// The leader schedules the jobs of a release within a second after its rollout is done.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn jobs(State(node): NodeExtractor) -> Reply<Vec<view::JobView>> {
    let is_scheduled = || async {
        let is_current = node.inspect(|state, _| {
            let cluster = state.cluster();
            (cluster.groups().values())
                .all(|group| group.job_schedule.is_up_to_date(cluster.desired_jobs(group)))
        });
        require(is_current.await != Some(false), || ())
    };
    // Without a leader, the schedule in the log stays in force.
    let _ = wait_until(SCHEDULING_TIMEOUT, is_scheduled).await;
    inspect(&node, |state, _| view::jobs(state.cluster(), baton_host::clock::wall())).await
}

pub(crate) async fn balancer(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<view::BalancerView> {
    let name: GroupName = parse_param(&group)?;
    let socket = node.balancer.haproxy.clone();
    let backend = node
        .balancer
        .backends
        .get(&name)
        .map(|backends| baton_balancer::main_backend(backends).to_owned());
    let balancer = node.balancer.groups().find(|(group, _)| **group == name).map(|(_, kind)| kind);
    let state_file = state_file::path(&socket, &name);
    let list = ManagedUpstream::load(&node.data_dir, &name)
        .ok()
        .flatten()
        .map(|it| it.list)
        .unwrap_or_default();
    let lookup = inspect(&node, move |node_state, now| {
        view::balancer(node_state, now, (&name, &list), socket, state_file)
    });
    let balancer_view = lookup.await?.0.map(|view| view::BalancerView {
        backend: backend.unwrap_or_default(),
        may_follow: node.balancer.manages_backends,
        balancer,
        ..view
    });
    balancer_view.map(Json).ok_or_else(|| ApiError::unknown(format!("there is no group {group}")))
}

pub(crate) async fn remove(
    State(monitor): MonitorExtractor,
    Path(group): Path<String>,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    let group: GroupName = parse_param(&group)?;
    // An adopted unit would keep running a release that nobody can replace, and could not be given
    // back.
    let health = monitor.check_health().await;
    if let Some(server) = health.nodes.iter().find(|it| it.adopted.contains(&group)) {
        return Err(ApiError::refused(format!(
            "{group} has an adopted unit on {}. Give it back first, on each server of the group: {}. \
             That needs the unit in node.toml",
            server.node,
            suggest(Fix::unadopt(&group))
        )));
    }
    submit(&monitor.node, Operation::RemoveGroup { group, person: body.person }).await
}

pub(crate) async fn leave(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    submit(&node, Operation::LeaveGroup { group: parse_param(&group)?, person: body.person }).await
}

pub(crate) async fn measure_gate(
    State(node): NodeExtractor,
    Path((group, gate)): Path<(String, String)>,
) -> Reply<view::GateView> {
    let (group, gate): (GroupName, GateName) = (parse_param(&group)?, parse_param(&gate)?);
    let server_name = inspect(&node, |node_state, _| node_state.config().name.to_string()).await?.0;
    let result = node.measure(group, &gate).await.map_err(ApiError::refused)?;
    Ok(Json(view::GateView::new(&gate, server_name, Some(&result))))
}

pub(crate) async fn environment(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<ServiceEnvironment> {
    node.environment(parse_param(&group)?).await.map(Json).map_err(ApiError::refused)
}

pub(crate) async fn logs(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Query(query): Query<LogTailQuery>,
) -> Reply<Vec<String>> {
    let group: GroupName = parse_param(&group)?;
    let lines = query.lines.unwrap_or(DEFAULT_LINES).min(LINES_MAX);
    let tail_result = tokio::task::spawn_blocking(move || node.tail(&group, lines)).await;
    tail_result.map(Json).map_err(ApiError::busy)
}

pub(crate) async fn log_page(
    State(monitor): MonitorExtractor,
    Path((group, server)): Path<(String, String)>,
    Query(query): Query<OutputQuery>,
) -> Reply<OutputPage> {
    let (group, server): (GroupName, NodeName) = (parse_param(&group)?, parse_param(&server)?);
    crate::monitor::service_logs::fetch_page(&monitor.node, server, group, query, None)
        .await
        .map(Json)
}

pub(crate) async fn suspend(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<SuspensionRequest>,
) -> Reply<Accepted> {
    let SuspensionRequest { kind, reason, person } = body;
    let suspension = SuspensionCommand { group: parse_param(&group)?, kind, reason, person };
    submit(
        &node,
        Operation::EditGroup(Box::new(ClusterCommand::Settings(SettingsCommand::Suspend(
            suspension,
        )))),
    )
    .await
}
