//! Calls from outside the mesh that need a permission: builds, orders about a key's own rollouts, and logs.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use baton_base::id::GroupName;
use baton_mesh::trust::credential::Permission;
use baton_rollout::cluster::ownership::check_permission;

use super::routes::{Caller, From, authorize, check_group, draft_number};
use crate::driver::NodeHandle;
use crate::monitor;
use crate::server::handlers::{Body, Node, Reply, builds, look, parsed, rollouts};
use baton_api::build_job::{BuildMessage, BuilderView};
use baton_api::output::OutputPage;
use baton_api::problem::Problem;
use baton_api::remote_request::{LogSources, RemoteOutputRequest};
use baton_api::request::OrderRequest;
use baton_api::view::{self, PastRollout};

/// Returns the group of a call, if the caller has a permission there.
async fn permitted(
    node: &NodeHandle,
    caller: Caller,
    permission: Permission,
    group: &str,
) -> Result<GroupName, Problem> {
    let group = parsed(group)?;
    check_permission(&authorize(node, caller).await?, permission, &group)
        .map_err(Problem::refused)?;
    Ok(group)
}

pub(super) async fn past_rollouts(
    State(node): Node,
    Extension(caller): From,
    Path(group): Path<String>,
) -> Reply<Vec<PastRollout>> {
    permitted(&node, caller, Permission::Rollback, &group).await?;
    rollouts::past_rollouts(State(node), Path(group)).await
}

/// Drafts an order for the other end to sign. The mesh checks the permission once it is signed.
pub(super) async fn draft(
    State(node): Node,
    Extension(caller): From,
    Path(group): Path<String>,
    Body(OrderRequest { order, person }): Body<OrderRequest>,
) -> Reply<Vec<u8>> {
    let (group, number) = (parsed(&group)?, draft_number()?);
    check_group(&node, caller, &group).await?;
    let drafted = look(&node, move |this, _| this.draft_steering(number, group, order, person));
    Ok(Json(drafted.await?.0?))
}

pub(super) async fn log_sources(
    State(node): Node,
    Extension(caller): From,
    Path(group): Path<String>,
) -> Reply<LogSources> {
    permitted(&node, caller, Permission::Logs, &group).await?;
    look(&node, move |this, _| {
        let members = view::nodes(this).into_iter().filter(|member| member.groups.contains(&group));
        LogSources { reader: this.id(), servers: members.map(|member| member.name).collect() }
    })
    .await
}

pub(super) async fn output(
    State(node): Node,
    Extension(caller): From,
    Path((group, server)): Path<(String, String)>,
    Body(RemoteOutputRequest { query, pass }): Body<RemoteOutputRequest>,
) -> Reply<OutputPage> {
    let group = permitted(&node, caller, Permission::Logs, &group).await?;
    monitor::output::page(&node, parsed(&server)?, group, query, Some(pass)).await.map(Json)
}

pub(super) async fn builder(
    State(node): Node,
    Extension(caller): From,
    Path(group): Path<String>,
) -> Reply<BuilderView> {
    permitted(&node, caller, Permission::Build, &group).await?;
    builds::find(State(node), Path(group)).await
}

pub(super) async fn call_builder(
    State(node): Node,
    Extension(caller): From,
    Path(group): Path<String>,
    body: Body<BuildMessage>,
) -> Reply<BuildMessage> {
    permitted(&node, caller, Permission::Build, &group).await?;
    builds::call(State(node), Path(group), body).await
}
