//! Remote endpoints that need a permission beyond deploying: to build, to control rollouts, or to
//! read logs.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use baton_base::id::GroupName;
use baton_mesh::trust::credential::Permission;
use baton_rollout::log::ownership::check_permission;

use super::routes::{ClientExtractor, RemoteClient, authorize, check_group, random_nonce};
use crate::driver::NodeHandle;
use crate::monitor;
use crate::server::handlers::plans::{Change, enforce_checks};
use crate::server::handlers::{Body, NodeExtractor, Reply, builds, inspect, parse_param, rollouts};
use baton_api::build_job::{BuildMessage, BuilderView};
use baton_api::error::ApiError;
use baton_api::output::OutputPage;
use baton_api::remote_request::{LogSources, RemoteOutputRequest};
use baton_api::request::RolloutCommandRequest;
use baton_api::upload::UploadResponse;
use baton_api::view::{self, PastRolloutView};

/// Parses the group's name, and checks that the client has `permission` for that group.
async fn require_permission(
    node: &NodeHandle,
    client: RemoteClient,
    permission: Permission,
    group: &str,
) -> Result<GroupName, ApiError> {
    let group = parse_param(group)?;
    check_permission(&authorize(node, client).await?, permission, &group)
        .map_err(ApiError::refused)?;
    Ok(group)
}

pub(super) async fn past_rollouts(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
) -> Reply<Vec<PastRolloutView>> {
    require_permission(&node, client, Permission::Rollback, &group).await?;
    rollouts::past_rollouts(State(node), Path(group)).await
}

/// Returns an unsigned command that controls the group's active rollout, for the client to sign.
/// Here the client only needs the right to deploy to the group. The mesh checks the permission for
/// the command once it is signed.
pub(super) async fn draft_rollout_command(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
    Body(RolloutCommandRequest { order, person }): Body<RolloutCommandRequest>,
) -> Reply<Vec<u8>> {
    let (group, nonce) = (parse_param(&group)?, random_nonce()?);
    check_group(&node, client, &group).await?;
    enforce_checks(&node, &group, Change::Operation(order)).await?;
    let draft_result =
        inspect(&node, move |node_state, _| node_state.draft_steering(nonce, group, order, person));
    Ok(Json(draft_result.await?.0?))
}

pub(super) async fn log_sources(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
) -> Reply<LogSources> {
    require_permission(&node, client, Permission::Logs, &group).await?;
    inspect(&node, move |node_state, _| {
        let members =
            view::nodes(node_state).into_iter().filter(|member| member.groups.contains(&group));
        LogSources { reader: node_state.id(), servers: members.map(|member| member.name).collect() }
    })
    .await
}

pub(super) async fn log_page(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path((group, server)): Path<(String, String)>,
    Body(RemoteOutputRequest { query, pass }): Body<RemoteOutputRequest>,
) -> Reply<OutputPage> {
    let group = require_permission(&node, client, Permission::Logs, &group).await?;
    monitor::service_logs::fetch_page(&node, parse_param(&server)?, group, query, Some(pass))
        .await
        .map(Json)
}

pub(super) async fn find_builder(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
) -> Reply<BuilderView> {
    require_permission(&node, client, Permission::Build, &group).await?;
    builds::find_builder(State(node), Path(group)).await
}

pub(super) async fn call_builder(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
    body: Body<BuildMessage>,
) -> Reply<BuildMessage> {
    require_permission(&node, client, Permission::Build, &group).await?;
    builds::call_builder(State(node), Path(group), body).await
}

pub(super) async fn upload_sources(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
    body: axum::body::Body,
) -> Reply<UploadResponse> {
    require_permission(&node, client, Permission::Build, &group).await?;
    builds::upload_sources(State(node), Path(group), body).await
}
