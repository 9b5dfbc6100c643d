//! Certificates by which nodes prove their membership. [`super`] describes how they are checked.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::trust::credential::Scope;
use crate::trust::key::Signature;
use baton_base::id::{GroupName, KeyId, MeshId, NodeId};
use baton_base::time::UnixTime;

/// What a join token allows. The root key signs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenGrant {
    /// Mesh that the token admits nodes to.
    pub mesh: MeshId,
    /// Public key of the token.
    pub token: KeyId,
    /// Time after which the token admits nobody. The leader checks it when a node requests
    /// admission.
    pub expires: UnixTime,
    /// Maximum number of nodes that the token may admit.
    pub uses_max: u32,
    /// Role that the admitted nodes get.
    pub role: MemberRole,
    /// Groups in which the admitted nodes may take part.
    pub rights: ServerRights,
}

/// Groups in which a server may take part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServerRights {
    /// Groups whose service the server may run. It gets only the releases of these.
    pub groups: Scope<GroupName>,
    /// Groups whose balancers the server may read. Its reports decide whether members of these groups may restart.
    pub balancers: Scope<GroupName>,
}

impl ServerRights {
    /// Returns the right to take part in every group.
    pub fn all() -> Self {
        Self { groups: Scope::All, balancers: Scope::All }
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self {
            groups: self.groups.union(other.groups),
            balancers: self.balancers.union(other.balancers),
        }
    }
}

impl fmt::Display for ServerRights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.groups, &self.balancers) {
            (Scope::All, Scope::All) => f.write_str("all groups"),
            (groups, balancers) if balancers.is_empty() => write!(f, "groups: {groups}"),
            (groups, balancers) if groups.is_empty() => write!(f, "balancers of: {balancers}"),
            (groups, balancers) => write!(f, "groups: {groups}, balancers of: {balancers}"),
        }
    }
}

/// Grant of a token as the root key has signed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SignedGrant {
    /// Encoded [`Grant`].
    #[serde(with = "serde_bytes")]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<u8>"))]
    pub bytes: Vec<u8>,
    /// Signature of `bytes` by the root key.
    pub by_root: Signature,
}

/// Role of a node in the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum MemberRole {
    /// Node that runs services.
    Member,
    /// Node that votes, and runs no service.
    Witness,
}

baton_base::display_as_serialized!(MemberRole);

/// Proof of a node's membership, by the chain root → token → node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCertificate {
    /// Encoded [`TokenGrant`].
    #[serde(with = "serde_bytes")]
    pub grant: Vec<u8>,
    /// Signature of `grant` by the root key.
    pub by_root: Signature,
    /// Public key of the node.
    pub node: NodeId,
    /// Role of the node: the grant's role, or a less privileged one.
    pub role: MemberRole,
    /// Signature of the node's key and role by the token.
    pub by_token: Signature,
}
