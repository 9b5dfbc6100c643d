//! Bodies of the calls from outside the mesh.

use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::Bitmap;
use baton_rollout::cluster::log_access::LogAccessPass;
use serde::{Deserialize, Serialize};

use crate::output::OutputQuery;

/// Answer to the offer of a release.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OfferResponse {
    /// The mesh has this release, or another one of the same version and commit. Nothing is to be uploaded.
    Known {
        /// Release that the mesh has.
        release: ReleaseId,
        /// Whether it has the same files as the offered one.
        is_identical: bool,
    },
    /// These of the release's distinct chunks are missing.
    Missing(Bitmap),
}

/// Request for the order to deploy a release, which the other end then signs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DraftRequest {
    /// Group to update.
    pub group: GroupName,
    /// Version or id of the release.
    pub release: String,
    /// Whether the error guard leaves this rollout alone.
    #[serde(default)]
    pub no_error_guard: bool,
    /// Person who acts.
    pub person: String,
}

/// Order to sign.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommandDraft {
    /// Encoded [`CommandEnvelope`](baton_rollout::cluster::signed_command::CommandEnvelope).
    pub statement: Vec<u8>,
    /// Header of the release that the order names, as its publisher has signed it.
    pub release: SignedHeader,
}

/// Request to preview a rollout. Changes nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemotePlanRequest {
    /// Group to update.
    pub group: GroupName,
    /// Version or id of a release.
    pub release: Option<String>,
}

/// Servers whose logs a key can read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogSources {
    /// Server that reads them for the key, and needs its pass.
    pub reader: NodeId,
    /// Servers of the group.
    pub servers: Vec<String>,
}

/// Request of a key for the lines of one server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemoteOutputRequest {
    /// Lines to read.
    pub query: OutputQuery,
    /// Proof for that server that the key has asked.
    pub pass: LogAccessPass,
}
