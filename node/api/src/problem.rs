//! Errors of the API.

use axum::Json;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use baton_protocol::node::OperationError;
use serde::{Deserialize, Serialize};

use crate::exit::{Exit, Failed};

/// Error body of a request that failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Problem {
    /// Description, with the solution.
    pub error: String,
    /// Kind of the error.
    pub kind: ProblemKind,
}

/// Kind of an error. Decides the HTTP status and the exit code of the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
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

impl Problem {
    /// Creates an error of this kind.
    pub fn new(kind: ProblemKind, error: impl ToString) -> Self {
        Self { error: super::with_todays_names(error), kind }
    }

    /// Creates an error about a malformed or refused request.
    pub fn refused(error: impl ToString) -> Self {
        Self::new(ProblemKind::Refused, error)
    }

    /// Creates an error about a subject that does not exist.
    pub fn unknown(error: impl ToString) -> Self {
        Self::new(ProblemKind::Unknown, error)
    }

    /// Creates an error about a node that cannot answer now.
    pub fn busy(error: impl ToString) -> Self {
        Self::new(ProblemKind::Busy, error)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = match self.kind {
            ProblemKind::Refused => StatusCode::UNPROCESSABLE_ENTITY,
            ProblemKind::Conflict | ProblemKind::Frozen => StatusCode::CONFLICT,
            ProblemKind::NoQuorum | ProblemKind::Busy => StatusCode::SERVICE_UNAVAILABLE,
            ProblemKind::Forbidden => StatusCode::FORBIDDEN,
            ProblemKind::Unknown => StatusCode::NOT_FOUND,
        };
        (status, Json(self)).into_response()
    }
}

impl From<JsonRejection> for Problem {
    fn from(rejection: JsonRejection) -> Self {
        Self::refused(rejection.body_text())
    }
}

impl From<QueryRejection> for Problem {
    fn from(rejection: QueryRejection) -> Self {
        Self::refused(rejection.body_text())
    }
}

impl From<OperationError> for Problem {
    fn from(failure: OperationError) -> Self {
        let kind = match &failure {
            OperationError::Refused(_) => ProblemKind::Refused,
            OperationError::Conflict(_) => ProblemKind::Conflict,
            OperationError::Frozen(_) => ProblemKind::Frozen,
            OperationError::NoQuorum(_) => ProblemKind::NoQuorum,
            OperationError::Busy => ProblemKind::Busy,
        };
        Self::new(kind, failure)
    }
}

impl From<Problem> for Failed {
    fn from(problem: Problem) -> Self {
        let exit = match problem.kind {
            ProblemKind::Refused | ProblemKind::Unknown | ProblemKind::Forbidden => Exit::Refused,
            ProblemKind::Conflict => Exit::Conflict,
            ProblemKind::Frozen => Exit::Frozen,
            ProblemKind::NoQuorum => Exit::NoQuorum,
            ProblemKind::Busy => Exit::Error,
        };
        Self { message: problem.error, exit }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_api_have_their_codes() {
        let exit = |kind: &str| {
            let body = serde_json::json!({"error": "", "kind": kind});
            let problem: Problem = serde_json::from_value(body).unwrap();
            Failed::from(problem).exit as u8
        };
        let kinds = ["refused", "unknown", "conflict", "no-quorum", "busy"];
        assert_eq!(kinds.map(exit), [2, 2, 5, 6, 1]);
    }
}
