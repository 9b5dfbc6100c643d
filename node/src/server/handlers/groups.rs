//! Calls about a group and its service.

use axum::Json;
use axum::extract::{Path, State};
use baton_api::request::SuspensionRequest;
use baton_base::id::{GateName, GroupName, NodeName};
use baton_protocol::node::Operation;
use baton_rollout::cluster::command::ClusterCommand;
use baton_rollout::cluster::settings::SettingsCommand;
use baton_rollout::cluster::suspension::SuspensionCommand;

use super::{Body, Monitored, Node, Query, Reply, look, operate, parsed};
use baton_api::output::{OutputPage, OutputQuery};
use baton_api::problem::Problem;
use baton_api::request::{Accepted, ByPerson, GroupRequest, Lines};
use baton_api::view;
use baton_balancer::configuration::mandate::Mandate;
use baton_balancer::state_file;
use baton_service::environment::ServiceEnvironment;
use baton_service::output::{LINES_MAX, USUAL_LINES};

pub(crate) async fn balancer(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<view::BalancerView> {
    let name: GroupName = parsed(&group)?;
    let socket = node.balancer.haproxy.clone();
    let backend =
        node.balancer.backends.get(&name).map(|it| baton_balancer::first_of(it).to_owned());
    let balancer = node.balancer.groups().find(|(group, _)| **group == name).map(|(_, kind)| kind);
    let state_file = state_file::path(&socket, &name);
    let list =
        Mandate::load(&node.data_dir, &name).ok().flatten().map(|it| it.list).unwrap_or_default();
    let viewed =
        look(&node, move |this, now| view::balancer(this, now, (&name, &list), socket, state_file));
    let found = viewed.await?.0.map(|view| view::BalancerView {
        backend: backend.unwrap_or_default(),
        may_follow: node.balancer.follows,
        balancer,
        ..view
    });
    found.map(Json).ok_or_else(|| Problem::unknown(format!("there is no group {group}")))
}

pub(crate) async fn set_group(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<GroupRequest>,
) -> Reply<Accepted> {
    let (group, GroupRequest { change, person }) = (parsed(&group)?, body);
    operate(&node, Operation::SetGroup { group, change, person }).await
}

pub(crate) async fn remove(
    State(monitor): Monitored,
    Path(group): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    let group: GroupName = parsed(&group)?;
    // An adopted unit would run on with a release that nobody can replace or give back.
    let health = monitor.check_health().await;
    if let Some(server) = health.nodes.iter().find(|it| it.adopted.contains(&group)) {
        return Err(Problem::refused(format!(
            "{group} has an adopted unit on {}. Give it back first, on each server of the group: baton unadopt -g {group}. \
             That needs the unit in node.toml",
            server.node
        )));
    }
    operate(&monitor.node, Operation::RemoveGroup { group, person: body.person }).await
}

pub(crate) async fn leave(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    operate(&node, Operation::LeaveGroup { group: parsed(&group)?, person: body.person }).await
}

pub(crate) async fn measure_gate(
    State(node): Node,
    Path((group, gate)): Path<(String, String)>,
) -> Reply<view::GateView> {
    let (group, gate): (GroupName, GateName) = (parsed(&group)?, parsed(&gate)?);
    let here = look(&node, |this, _| this.config().name.to_string()).await?.0;
    let result = node.measure(group, &gate).await.map_err(Problem::refused)?;
    Ok(Json(view::GateView::new(&gate, here, Some(&result))))
}

pub(crate) async fn environment(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<ServiceEnvironment> {
    node.environment(parsed(&group)?).await.map(Json).map_err(Problem::refused)
}

pub(crate) async fn logs(
    State(node): Node,
    Path(group): Path<String>,
    Query(query): Query<Lines>,
) -> Reply<Vec<String>> {
    let group: GroupName = parsed(&group)?;
    let lines = query.lines.unwrap_or(USUAL_LINES).min(LINES_MAX);
    let read = tokio::task::spawn_blocking(move || node.tail(&group, lines)).await;
    read.map(Json).map_err(Problem::busy)
}

pub(crate) async fn output(
    State(monitor): Monitored,
    Path((group, server)): Path<(String, String)>,
    Query(query): Query<OutputQuery>,
) -> Reply<OutputPage> {
    let (group, server): (GroupName, NodeName) = (parsed(&group)?, parsed(&server)?);
    crate::monitor::output::page(&monitor.node, server, group, query, None).await.map(Json)
}

pub(crate) async fn suspend(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<SuspensionRequest>,
) -> Reply<Accepted> {
    let SuspensionRequest { kind, reason, person } = body;
    let order = SuspensionCommand { group: parsed(&group)?, kind, reason, person };
    operate(
        &node,
        Operation::EditGroup(Box::new(ClusterCommand::Settings(SettingsCommand::Suspend(order)))),
    )
    .await
}
