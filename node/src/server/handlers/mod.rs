//! The API's request handlers, and the extractors and helpers that they share.

pub(crate) mod builds;
pub(crate) mod documents;
pub(crate) mod effects;
pub(crate) mod events;
pub(crate) mod groups;
pub(crate) mod members;
pub(crate) mod monitoring;
pub(crate) mod plans;
pub(crate) mod releases;
pub(crate) mod rollouts;
pub(crate) mod settings;
pub(crate) mod snippets;
pub(crate) mod transfers;

use axum::Json;
use axum::extract::{FromRequest, FromRequestParts, State};
use baton_base::time::Instant;
use baton_protocol::node::{Operation, OperationResponse};

use crate::driver::NodeHandle;
use crate::monitor::Monitor;
use baton_api::error::ApiError;
use baton_api::request::Accepted;

pub(crate) type NodeExtractor = State<NodeHandle>;
pub(crate) type MonitorExtractor = State<Monitor>;
pub(crate) type Reply<T> = Result<Json<T>, ApiError>;

/// JSON body of a request. Parse errors are returned as an [`ApiError`].
#[derive(FromRequest)]
#[from_request(via(Json), rejection(ApiError))]
pub(crate) struct Body<T>(pub(crate) T);

/// Query string of a request.
#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Query), rejection(ApiError))]
pub(crate) struct Query<T>(pub(crate) T);

/// Runs `read_state` on the node's state, and returns its result as JSON.
pub(crate) async fn inspect<T: Send + 'static>(
    node: &NodeHandle,
    read_state: impl FnOnce(&baton_protocol::node::Node, Instant) -> T + Send + 'static,
) -> Reply<T> {
    node.inspect(read_state)
        .await
        .map(Json)
        .ok_or_else(|| ApiError::busy("the daemon is shutting down"))
}

pub(crate) fn parse_param<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<T, ApiError> {
    text.parse().map_err(|error: T::Err| ApiError::refused(error.to_string()))
}

/// Submits an operation, and waits until it is in the log.
pub(crate) async fn submit(node: &NodeHandle, operation: Operation) -> Reply<Accepted> {
    let mut accepted = Accepted::default();
    match node.submit(operation).await? {
        OperationResponse::Done => {}
        OperationResponse::Rollout(rollout) => accepted.rollout = Some(rollout.to_string()),
        OperationResponse::Maintenance(maintenance) => accepted.maintenance = Some(maintenance),
        OperationResponse::CutOff => accepted.waits_for_quorum = true,
    }
    Ok(Json(accepted))
}
