//! Handlers that find a group's build server, and forward calls to it.

use std::path::PathBuf;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use baton_base::codec;
use baton_base::id::{GroupName, LogIndex};
use baton_base::limits::CONTROL_FRAME_BYTES_MAX;
use baton_rollout::release::build_request::{BuildRejection, SignedBuildRequest};

use super::{Body, NodeExtractor, Reply, inspect, parse_param};
use crate::driver::NodeHandle;
use crate::monitor::build_inputs;
use crate::monitor::query::NodeQuery;
use baton_api::build_job::{BuildMessage, BuilderView};
use baton_api::error::ApiError;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::request_stream::RequestStream;
use baton_api::upload::UploadResponse;
use baton_service::systemd;

/// A call must fit into one message to the builder.
const CALL_BYTES_MAX: usize = CONTROL_FRAME_BYTES_MAX * 3 / 4;

/// How long to wait for the builder's response, and then for this node to apply as much of the log
/// as the builder has.
const BUILDER_TIMEOUT: Duration = Duration::from_secs(20);
const LOG_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

fn check_systemd() -> Result<(), ApiError> {
    let text = "the [build] in its baton.toml needs systemd, which has not started baton here. Build the files first, and \
                deploy their directory";
    systemd::runs_this_process().then_some(()).ok_or_else(|| ApiError::refused(text))
}

pub(crate) async fn find_builder(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<BuilderView> {
    let group: GroupName = parse_param(&group)?;
    let has_unit = node.unit(&group).is_some();
    let lookup = inspect(&node, move |node_state, _| {
        let is_connected =
            |node| node == node_state.id() || node_state.connected().any(|other| other == node);
        let id = node_state
            .cluster()
            .choose_builder(&group, node_state.id(), is_connected)
            .ok_or_else(|| {
                ApiError::busy(format!("the [build] runs on a server of {group}, and none answers"))
                    .suggest(": ", Fix::status())
            })?;
        let name = node_state.cluster().node_name(id);
        if !is_connected(id) {
            return Err(ApiError::busy(format!("{name} builds for {group}, and does not answer"))
                .suggest(
                    ". To build on the group's own servers: ",
                    Fix::create_group(&group).option("--builder", "none"),
                ));
        }
        Ok(BuilderView { id, name, is_here: id == node_state.id() })
    });
    let builder = lookup.await?.0?;
    if builder.is_here && !has_unit {
        check_systemd()?;
    }
    Ok(Json(builder))
}

/// Forwards a call to the builder, which may be this server. The builder checks the key.
pub(crate) async fn call_builder(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(message): Body<BuildMessage>,
) -> Reply<BuildMessage> {
    forward_call(&node, &group, message.frame()).await.map(Json)
}

/// Forwards a stream of signed upload requests to the builder, one at a time.
pub(crate) async fn upload_sources(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    body: axum::body::Body,
) -> Reply<UploadResponse> {
    let (node, group) = (&node, &group);
    let forward = move |frame| async move {
        let response = forward_call(node, group, frame).await?.frame();
        let response: Result<_, CommandError> =
            codec::decode(&response).map_err(ApiError::refused)?;
        response.map_err(ApiError::from)
    };
    RequestStream::new(body).handle_messages(CALL_BYTES_MAX, forward).await.map(Json)
}

async fn forward_call(
    node: &NodeHandle,
    group: &str,
    frame: Vec<u8>,
) -> Result<BuildMessage, ApiError> {
    let call: SignedBuildRequest = codec::decode(&frame).map_err(ApiError::refused)?;
    if frame.len() > CALL_BYTES_MAX || call.group.as_str() != group {
        return Err(ApiError::refused("the call is too large, or for another group"));
    }
    let response =
        node.query_node(call.builder, NodeQuery::Build(frame).encode(), BUILDER_TIMEOUT).await;
    let response = response.ok_or_else(|| {
        ApiError::busy(format!("the server that builds for {group} does not answer"))
    })?;
    let (builder_applied, response): (LogIndex, BuildMessage) =
        serde_json::from_slice(&response).map_err(ApiError::refused)?;
    // The response may name a new release, which the client then deploys through this server.
    let mut local_applied = node.applied.clone();
    let _ = tokio::time::timeout(
        LOG_CATCH_UP_TIMEOUT,
        local_applied.wait_for(|local_applied| *local_applied >= Some(builder_applied)),
    )
    .await;
    Ok(response)
}

/// Returns the directory in which a group's releases are built. It is the service's directory,
/// because builds write their own path into files, such as those of a virtual environment.
pub(crate) async fn build_directory(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<PathBuf> {
    let group: GroupName = parse_param(&group)?;
    let group_directory = build_inputs::fetch(&node, &group).await?.map(|inputs| inputs.directory);
    match group_directory.or_else(|| Some(node.unit(&group)?.directory.clone())) {
        Some(directory) => Ok(Json(directory)),
        None => check_systemd().and(Err(ApiError::refused(BuildRejection::OtherServer(group)))),
    }
}
