//! Takeovers: after the majority of the voters was lost, the root key authorizes one server to
//! continue as the only voter.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::trust::key::Signature;
use crate::trust::key::{self, BadSignature, SecretKey, SignaturePurpose};
use baton_base::codec::{self, DecodeError};
use baton_base::id::{LogIndex, MeshId, NodeId};

/// Minimum number of log indexes that a takeover skips. Servers may know entries that the new voter
/// never saw. All entries after the takeover have higher indexes than those, so every server adopts
/// the state of the new voter.
pub const ENTRIES_SKIPPED: u64 = 1_000_000;

/// Maximum size of a takeover: enough for a mesh of the maximum size that has lost all servers but
/// one.
const TAKEOVER_BYTES_MAX: usize = 512 * 1024;

/// Statement that a server continues as the only voter of its mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// Mesh that has lost the majority of its voters.
    pub mesh: MeshId,
    /// Server that continues as the only voter.
    pub voter: NodeId,
    /// Log index at which the voter continues. All servers with an older state trust only this
    /// voter.
    pub start_index: LogIndex,
    /// Servers that an admin has declared to be off. They are removed from the mesh.
    pub lost_servers: BTreeSet<NodeId>,
}

/// Takeover as the root key has signed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SignedTakeover {
    /// Encoded [`Takeover`].
    #[serde(with = "serde_bytes")]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<u8>"))]
    pub bytes: Vec<u8>,
    /// Signature of `bytes` by the root key.
    pub by_root: Signature,
}

/// Reason why a takeover is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TakeoverError {
    /// Takeover over the size limit.
    #[error("the takeover has {0} bytes; at most {TAKEOVER_BYTES_MAX} are read")]
    TooLarge(usize),
    /// Takeover that the root key of this mesh did not sign.
    #[error("the takeover is not signed by the mesh's root key")]
    Forged(#[from] BadSignature),
    /// Takeover of another mesh.
    #[error("the takeover is for another mesh")]
    OtherMesh,
    /// Bytes that cannot be decoded as a takeover.
    #[error("the takeover cannot be read: {0}")]
    Malformed(#[from] DecodeError),
}

impl SignedTakeover {
    /// Signs a takeover with the root key of its mesh.
    pub fn issue(root: &SecretKey, takeover: &Takeover) -> Self {
        let bytes = codec::encode(takeover);
        let by_root = root.sign(SignaturePurpose::Takeover, &bytes);
        Self { bytes, by_root }
    }

    /// Verifies the root key's signature, and returns the takeover.
    pub fn verify(&self, mesh: MeshId) -> Result<Takeover, TakeoverError> {
        if self.bytes.len() > TAKEOVER_BYTES_MAX {
            return Err(TakeoverError::TooLarge(self.bytes.len()));
        }
        key::verify(&mesh.0, SignaturePurpose::Takeover, &self.bytes, &self.by_root)?;
        let takeover: Takeover = codec::decode(&self.bytes)?;
        (takeover.mesh == mesh).then_some(takeover).ok_or(TakeoverError::OtherMesh)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_root_key_of_the_same_mesh_lets_a_server_take_over() {
        let (root, other) = (SecretKey::from_seed([1; 32]), SecretKey::from_seed([2; 32]));
        let mesh = MeshId(root.public());
        let lost = [NodeId([8; 32])].into();
        let takeover =
            Takeover { mesh, voter: NodeId([7; 32]), start_index: LogIndex(5), lost_servers: lost };
        assert_eq!(SignedTakeover::issue(&root, &takeover).verify(mesh), Ok(takeover.clone()));
        let forged = SignedTakeover::issue(&other, &takeover);
        assert_eq!(forged.verify(mesh), Err(TakeoverError::Forged(BadSignature)));
        let foreign = Takeover { mesh: MeshId(other.public()), ..takeover };
        let foreign = SignedTakeover::issue(&root, &foreign);
        assert_eq!(foreign.verify(mesh), Err(TakeoverError::OtherMesh));
    }
}
