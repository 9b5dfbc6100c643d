//! Request and response bodies for clients outside the mesh, such as a laptop or a CI job, which
//! authenticate with a signing key.

use baton_base::id::{GroupName, NodeId};
use baton_mesh::signed_header::SignedHeader;
use baton_rollout::group::log_access::LogAccessPass;
use serde::{Deserialize, Serialize};

use crate::output::OutputQuery;

/// Asks the server to draft a deploy command, which the client then signs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DraftRequest {
    pub group: GroupName,
    /// Version or id of the release.
    pub release: String,
    /// Whether to turn the error guard off for this rollout.
    #[serde(default)]
    pub no_error_guard: bool,
    /// Percentage of the users that the release gets until it is promoted.
    #[serde(default)]
    pub canary: Option<u8>,
    /// Name of the admin who makes the request.
    pub person: String,
}

/// Operator command for the client to sign.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommandDraft {
    /// Encoded [`CommandEnvelope`](baton_rollout::log::signed_command::CommandEnvelope).
    pub statement: Vec<u8>,
    /// Header of the release that the command names, as signed by its publisher.
    pub release: SignedHeader,
}

/// Request to preview a rollout. Changes nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemotePlanRequest {
    pub group: GroupName,
    /// Version or id of a release.
    pub release: Option<String>,
    #[serde(default)]
    pub canary: Option<u8>,
}

/// Servers whose logs a key can read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogSources {
    /// Server that reads the logs on the key's behalf. It needs a `LogAccessPass` from the key.
    pub reader: NodeId,
    /// Servers of the group.
    pub servers: Vec<String>,
}

/// Request for the log lines of one server, authorized by a signing key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemoteOutputRequest {
    pub query: OutputQuery,
    /// Proves to that server that the key's holder made the request.
    pub pass: LogAccessPass,
}
