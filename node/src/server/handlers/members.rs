//! Handlers for members, their keys and their maintenance.

use axum::Json;
use axum::extract::{Path, State};
use baton_base::id::{KeyId, NodeName};
use baton_protocol::node::Operation;

use super::{Body, MonitorExtractor, NodeExtractor, Reply, inspect, parse_param, submit};
use crate::monitor::overview;
use crate::monitor::preflight::server_data;
use baton_api::error::ApiError;
use baton_api::fix::Fix;
use baton_api::request::{
    Accepted, AdminRequest, CredentialRequest, MaintenanceRequest, QuarantineRequest,
    RightsRequest, TakeoverRequest, TokenRequest, WorkReport,
};
use baton_api::{LeaderQuery, view};

pub(crate) async fn set_credential(
    State(node): NodeExtractor,
    Body(body): Body<CredentialRequest>,
) -> Reply<Accepted> {
    let CredentialRequest { credential, person } = body;
    submit(&node, Operation::SetCredential { credential, person }).await
}

pub(crate) async fn announce_token(
    State(node): NodeExtractor,
    Body(body): Body<TokenRequest>,
) -> Reply<Accepted> {
    let TokenRequest { grant, person } = body;
    submit(&node, Operation::AnnounceToken { grant, person }).await
}

pub(crate) async fn withdraw_token(
    State(node): NodeExtractor,
    Path(token): Path<String>,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    let token: KeyId = parse_param(&token)?;
    submit(&node, Operation::WithdrawToken { token, person: body.person }).await
}

pub(crate) async fn server_data(
    State(node): NodeExtractor,
    Path(name): Path<String>,
) -> Reply<view::ServerData> {
    let data = server_data::fetch(&node, parse_param(&name)?).await;
    data.map(Json).ok_or_else(|| ApiError::refused(format!("there is no server {name}")))
}

pub(crate) async fn extend_rights(
    State(handle): NodeExtractor,
    Path(name): Path<String>,
    Body(body): Body<RightsRequest>,
) -> Reply<Accepted> {
    let (node, RightsRequest { rights, person }): (NodeName, _) = (parse_param(&name)?, body);
    submit(&handle, Operation::ExtendRights { node, rights, person }).await
}

pub(crate) async fn take_over(
    State(node): NodeExtractor,
    Body(body): Body<TakeoverRequest>,
) -> Reply<Accepted> {
    let TakeoverRequest { takeover, as_is, person } = body;
    submit(&node, Operation::TakeOver { takeover, skip_catch_up: as_is, person }).await
}

/// Lists all maintenance, from the leader's view if it is available.
pub(crate) async fn maintenance(State(node): NodeExtractor) -> Reply<Vec<view::MaintenanceView>> {
    match node.query_leader(&LeaderQuery::Maintenance).await {
        Some(views) => Ok(Json(views)),
        None => inspect(&node, view::maintenance).await,
    }
}

pub(crate) async fn maintain(
    State(node): NodeExtractor,
    Body(body): Body<MaintenanceRequest>,
) -> Reply<Accepted> {
    let MaintenanceRequest { node: server, work, kind, reboots, person } = body;
    let kind = kind.unwrap_or_default();
    submit(&node, Operation::Maintain { node: server, work, person, reboots, kind }).await
}

/// Raises the level of the mesh, which enables newer features. A request that the leader would
/// reject is rejected here at once, instead of after the request's timeout.
pub(crate) async fn raise_level(
    State(monitor): MonitorExtractor,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    let status = overview::status(&monitor).await?;
    let level = status.level.unwrap_or_default();
    if level.mesh >= level.highest {
        return Ok(Json(Accepted::default()));
    }
    match level.blocker() {
        Some(blocker) => Err(ApiError::refused(format!("the level cannot rise yet: {blocker}"))),
        None => submit(&monitor.node, Operation::RaiseLevel { person: body.person }).await,
    }
}

pub(crate) async fn report_work(
    State(node): NodeExtractor,
    Body(body): Body<WorkReport>,
) -> Reply<Accepted> {
    let WorkReport { node: server, maintenance, state, person } = body;
    submit(&node, Operation::ReportWork { node: server, maintenance, state, person }).await
}

pub(crate) async fn quarantine(
    State(handle): NodeExtractor,
    Path(name): Path<String>,
    Body(body): Body<QuarantineRequest>,
) -> Reply<Accepted> {
    let (node, QuarantineRequest { group, on, person }): (NodeName, _) =
        (parse_param(&name)?, body);
    submit(&handle, Operation::Quarantine { group, node, is_quarantined: on, person }).await
}

pub(crate) async fn balancer_off(
    State(handle): NodeExtractor,
    Path(name): Path<String>,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    submit(&handle, Operation::BalancerOff { node: parse_param(&name)?, person: body.person }).await
}

pub(crate) async fn forget_balancers(
    State(handle): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    submit(&handle, Operation::ForgetBalancers { group: parse_param(&group)?, person: body.person })
        .await
}

pub(crate) async fn roles(
    State(handle): NodeExtractor,
    Path(name): Path<String>,
) -> Reply<view::ServerRoles> {
    let node: NodeName = parse_param(&name)?;
    let roles = inspect(&handle, move |node_state, _| view::roles(node_state, &node)).await?.0;
    roles.map(Json).ok_or_else(|| {
        ApiError::refused(format!("no dead or removed server is called {name}"))
            .suggest("; to list the servers: ", Fix::list_servers())
    })
}

pub(crate) async fn remove(
    State(handle): NodeExtractor,
    Path(name): Path<String>,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    let node: NodeName = parse_param(&name)?;
    submit(&handle, Operation::Remove { node, person: body.person }).await
}

pub(crate) async fn dismiss(
    State(handle): NodeExtractor,
    Path(name): Path<String>,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    let node: NodeName = parse_param(&name)?;
    submit(&handle, Operation::Dismiss { node, person: body.person }).await
}

pub(crate) async fn leave(
    State(node): NodeExtractor,
    Body(body): Body<AdminRequest>,
) -> Reply<Accepted> {
    submit(&node, Operation::Leave { person: body.person }).await
}
