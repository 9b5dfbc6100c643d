//! The API's error type, and how it maps to HTTP statuses and exit codes.

use axum::Json;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use baton_protocol::node::OperationError;
use serde::{Deserialize, Serialize};

use crate::exit::{CommandError, Exit};
use crate::fix::Fix;

/// Error body of a request that failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Problem"))]
pub struct ApiError {
    /// Description, with the solution.
    pub error: String,
    /// Kind of the error.
    pub kind: ApiErrorKind,
    /// Commands that `error` suggests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fixes: Vec<Fix>,
}

/// Kind of an error. Decides the HTTP status and the exit code of the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "ProblemKind"))]
pub enum ApiErrorKind {
    /// The request is malformed, or the mesh refuses it.
    Refused,
    /// Another rollout or change conflicts with the request.
    Conflict,
    /// The group is in a freeze window.
    Frozen,
    /// No majority of the voters can be reached.
    NoQuorum,
    /// The node handles too many requests, or is shutting down.
    Busy,
    /// The path or its subject does not exist.
    Unknown,
    /// The browser is not signed in.
    Forbidden,
}

impl ApiError {
    pub fn new(kind: ApiErrorKind, error: impl ToString) -> Self {
        Self { error: super::with_current_names(error), kind, fixes: Vec::new() }
    }

    /// Appends `lead_in`, such as "; to list them: ", and the command.
    #[must_use]
    pub fn suggest(mut self, lead_in: &str, fix: Fix) -> Self {
        self.error += &format!("{lead_in}{fix}");
        self.fixes.push(fix);
        self
    }

    pub fn refused(error: impl ToString) -> Self {
        Self::new(ApiErrorKind::Refused, error)
    }

    pub fn unknown(error: impl ToString) -> Self {
        Self::new(ApiErrorKind::Unknown, error)
    }

    pub fn busy(error: impl ToString) -> Self {
        Self::new(ApiErrorKind::Busy, error)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = match self.kind {
            ApiErrorKind::Refused => StatusCode::UNPROCESSABLE_ENTITY,
            ApiErrorKind::Conflict | ApiErrorKind::Frozen => StatusCode::CONFLICT,
            ApiErrorKind::NoQuorum | ApiErrorKind::Busy => StatusCode::SERVICE_UNAVAILABLE,
            ApiErrorKind::Forbidden => StatusCode::FORBIDDEN,
            ApiErrorKind::Unknown => StatusCode::NOT_FOUND,
        };
        (status, Json(self)).into_response()
    }
}

impl From<JsonRejection> for ApiError {
    fn from(rejection: JsonRejection) -> Self {
        Self::refused(rejection.body_text())
    }
}

impl From<QueryRejection> for ApiError {
    fn from(rejection: QueryRejection) -> Self {
        Self::refused(rejection.body_text())
    }
}

impl From<OperationError> for ApiError {
    fn from(failure: OperationError) -> Self {
        let (kind, fixes) = match &failure {
            OperationError::Refused(reason) => (ApiErrorKind::Refused, reason.fixes.clone()),
            OperationError::Conflict(reason) => (ApiErrorKind::Conflict, reason.fixes.clone()),
            OperationError::Frozen(reason) => (ApiErrorKind::Frozen, reason.fixes.clone()),
            OperationError::NoQuorum(_) => (ApiErrorKind::NoQuorum, vec![Fix::status()]),
            OperationError::Busy => (ApiErrorKind::Busy, Vec::new()),
        };
        Self { fixes, ..Self::new(kind, failure) }
    }
}

/// A plain error may pass, so the client can try again. Any other is final.
impl From<CommandError> for ApiError {
    fn from(error: CommandError) -> Self {
        let kind =
            if error.exit == Exit::Error { ApiErrorKind::Busy } else { ApiErrorKind::Refused };
        Self::new(kind, error.message)
    }
}

impl From<ApiError> for CommandError {
    fn from(error: ApiError) -> Self {
        let exit = match error.kind {
            ApiErrorKind::Refused | ApiErrorKind::Unknown | ApiErrorKind::Forbidden => {
                Exit::Refused
            }
            ApiErrorKind::Conflict => Exit::Conflict,
            ApiErrorKind::Frozen => Exit::Frozen,
            ApiErrorKind::NoQuorum => Exit::NoQuorum,
            ApiErrorKind::Busy => Exit::Error,
        };
        Self { message: crate::shell::adapt(&error.error, &error.fixes), exit }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_has_its_commands_as_typed_fixes() {
        let (rollout, group) = ("r7".parse().unwrap(), "web".parse().unwrap());
        let rejection = baton_rollout::log::event::CommandRejection::Conflict { rollout, group };
        let error = ApiError::from(OperationError::Conflict(rejection.explain()));
        assert_eq!(error.fixes, [Fix::wait_for_rollout("web"), Fix::abort("web")]);
        assert!(error.fixes.iter().all(|fix| error.error.contains(&fix.to_string())), "{error:?}");
    }

    #[test]
    fn api_errors_map_to_exit_codes() {
        let exit = |kind: &str| {
            let body = serde_json::json!({"error": "", "kind": kind});
            let error: ApiError = serde_json::from_value(body).unwrap();
            CommandError::from(error).exit as u8
        };
        let kinds = ["refused", "unknown", "conflict", "no-quorum", "busy"];
        assert_eq!(kinds.map(exit), [2, 2, 5, 6, 1]);
    }
}
