//! Calls about members, their keys and their maintenance.

use axum::Json;
use axum::extract::{Path, State};
use baton_base::id::{KeyId, NodeName};
use baton_protocol::node::Operation;
use baton_rollout::cluster::maintenance::MaintenanceKind;

use super::{Body, Monitored, Node, Reply, look, operate, parsed};
use crate::monitor::{data, overview};
use baton_api::problem::Problem;
use baton_api::request::{
    Accepted, ByPerson, CredentialRequest, MaintenanceRequest, QuarantineRequest, RightsRequest,
    TakeoverRequest, TokenRequest, WorkReport,
};
use baton_api::{Question, view};

pub(crate) async fn set_credential(
    State(node): Node,
    Body(body): Body<CredentialRequest>,
) -> Reply<Accepted> {
    let CredentialRequest { credential, person } = body;
    operate(&node, Operation::SetCredential { credential, person }).await
}

pub(crate) async fn announce_token(
    State(node): Node,
    Body(body): Body<TokenRequest>,
) -> Reply<Accepted> {
    let TokenRequest { grant, person } = body;
    operate(&node, Operation::AnnounceToken { grant, person }).await
}

pub(crate) async fn withdraw_token(
    State(node): Node,
    Path(token): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    let token: KeyId = parsed(&token)?;
    operate(&node, Operation::WithdrawToken { token, person: body.person }).await
}

pub(crate) async fn data(State(node): Node, Path(name): Path<String>) -> Reply<view::ServerData> {
    let found = data::of(&node, parsed(&name)?).await;
    found.map(Json).ok_or_else(|| Problem::refused(format!("there is no server {name}")))
}

pub(crate) async fn extend_rights(
    State(handle): Node,
    Path(name): Path<String>,
    Body(body): Body<RightsRequest>,
) -> Reply<Accepted> {
    let (node, RightsRequest { rights, person }): (NodeName, _) = (parsed(&name)?, body);
    operate(&handle, Operation::ExtendRights { node, rights, person }).await
}

pub(crate) async fn take_over(
    State(node): Node,
    Body(body): Body<TakeoverRequest>,
) -> Reply<Accepted> {
    let TakeoverRequest { takeover, as_is, person } = body;
    operate(&node, Operation::TakeOver { takeover, as_is, person }).await
}

/// Returns all maintenance, as the leader sees it.
pub(crate) async fn maintenance(State(node): Node) -> Reply<Vec<view::MaintenanceView>> {
    match node.ask_leader(&Question::Maintenance).await {
        Some(views) => Ok(Json(views)),
        None => look(&node, view::maintenance).await,
    }
}

pub(crate) async fn maintain(
    State(node): Node,
    Body(body): Body<MaintenanceRequest>,
) -> Reply<Accepted> {
    let MaintenanceRequest { node: server, work, kind, reboots, person } = body;
    let kind = MaintenanceKind::resolve(kind, &work);
    operate(&node, Operation::Maintain { node: server, work, person, reboots, kind }).await
}

/// Raises the level of the mesh. What the leader would refuse is refused here at once, and not after the time limit of a request.
pub(crate) async fn raise_level(
    State(monitor): Monitored,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    let status = overview::status(&monitor).await?;
    let level = status.level.unwrap_or_default();
    if level.mesh >= level.highest {
        return Ok(Json(Accepted::default()));
    }
    match level.obstacle() {
        Some(obstacle) => Err(Problem::refused(format!("the level cannot rise yet: {obstacle}"))),
        None => operate(&monitor.node, Operation::RaiseLevel { person: body.person }).await,
    }
}

pub(crate) async fn report_work(
    State(node): Node,
    Body(body): Body<WorkReport>,
) -> Reply<Accepted> {
    let WorkReport { node: server, maintenance, state, person } = body;
    operate(&node, Operation::ReportWork { node: server, maintenance, state, person }).await
}

pub(crate) async fn quarantine(
    State(handle): Node,
    Path(name): Path<String>,
    Body(body): Body<QuarantineRequest>,
) -> Reply<Accepted> {
    let (node, QuarantineRequest { group, on, person }): (NodeName, _) = (parsed(&name)?, body);
    operate(&handle, Operation::Quarantine { group, node, on, person }).await
}

pub(crate) async fn balancer_off(
    State(handle): Node,
    Path(name): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    operate(&handle, Operation::BalancerOff { node: parsed(&name)?, person: body.person }).await
}

pub(crate) async fn forget_balancers(
    State(handle): Node,
    Path(group): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    operate(&handle, Operation::ForgetBalancers { group: parsed(&group)?, person: body.person })
        .await
}

pub(crate) async fn roles(State(handle): Node, Path(name): Path<String>) -> Reply<view::Roles> {
    let node: NodeName = parsed(&name)?;
    let roles = look(&handle, move |this, _| view::roles(this, &node)).await?.0;
    roles.map(Json).ok_or_else(|| {
        Problem::refused(format!(
            "no dead or removed server is called {name}; to list the servers: baton server list"
        ))
    })
}

pub(crate) async fn remove(
    State(handle): Node,
    Path(name): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    let node: NodeName = parsed(&name)?;
    operate(&handle, Operation::Remove { node, person: body.person }).await
}

pub(crate) async fn dismiss(
    State(handle): Node,
    Path(name): Path<String>,
    Body(body): Body<ByPerson>,
) -> Reply<Accepted> {
    let node: NodeName = parsed(&name)?;
    operate(&handle, Operation::Dismiss { node, person: body.person }).await
}

pub(crate) async fn leave(State(node): Node, Body(body): Body<ByPerson>) -> Reply<Accepted> {
    operate(&node, Operation::Leave { person: body.person }).await
}
