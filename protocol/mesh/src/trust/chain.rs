//! Verification of a node's certificate: root → token → node.
//!
//! The root key signs a grant, which states what a join token allows. The token signs the node's
//! key.

use crate::trust::certificate::{MemberRole, NodeCertificate, SignedGrant, TokenGrant};
use crate::trust::format_v1::GrantV1;
use crate::trust::key::Signature;
use crate::trust::key::{self, SecretKey, SignaturePurpose};
use baton_base::codec::or_format_v1;
use baton_base::codec::{self, DecodeError};
use baton_base::id::{MeshId, NodeId};
use baton_base::time::UnixTime;

/// Maximum size of a grant. A grant takes about 80 bytes, plus the names of its groups.
const GRANT_BYTES_MAX: usize = 4 * 1024;

/// Reason why a certificate is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// Grant over the size limit.
    #[error("the grant has {0} bytes; at most {GRANT_BYTES_MAX} are read")]
    TooLarge(usize),
    /// Bytes that cannot be decoded as a grant.
    #[error("the grant cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    /// Grant for another mesh.
    #[error("the grant is for mesh {}, and this is mesh {}", .found.short(), .expected.short())]
    WrongMesh {
        /// Mesh that the certificate was checked against.
        expected: MeshId,
        /// Mesh that the grant names.
        found: MeshId,
    },
    /// Grant that the root key of the mesh did not sign.
    #[error("the grant is not signed by the mesh's root key")]
    ForgedGrant,
    /// Role that the token may not give.
    #[error("a token for the role {granted:?} cannot admit a node as {claimed:?}")]
    RoleEscalation {
        /// Role that the token gives.
        granted: MemberRole,
        /// Role that the certificate names.
        claimed: MemberRole,
    },
    /// Node and role that the token did not sign.
    #[error("the token of the grant has not signed this node")]
    ForgedNode,
}

/// Verifies a complete certificate, and returns the grant that it is based on.
///
/// A valid certificate says that `cert.node` was admitted to `mesh` as `cert.role`. It does not say
/// that the peer *is* `cert.node`: the connection proves the peer's key, and `Sessions::prove`
/// compares the two. The leader checks the expiry and the number of uses once, when the node is
/// admitted: see [`TokenGrant::is_expired_at`].
pub fn verify(mesh: MeshId, cert: &NodeCertificate) -> Result<TokenGrant, ChainError> {
    let grant = verify_grant(mesh, &cert.grant, &cert.by_root)?;
    if !grant.role.may_admit(cert.role) {
        return Err(ChainError::RoleEscalation { granted: grant.role, claimed: cert.role });
    }
    let statement = admission_statement(&cert.grant, cert.node, cert.role);
    key::verify(&grant.token.0, SignaturePurpose::Admission, &statement, &cert.by_token)
        .map_err(|_| ChainError::ForgedNode)?;
    Ok(grant)
}

/// Checks only the first link of the chain: the grant of the token.
pub(super) fn verify_grant(
    mesh: MeshId,
    bytes: &[u8],
    by_root: &Signature,
) -> Result<TokenGrant, ChainError> {
    if bytes.len() > GRANT_BYTES_MAX {
        return Err(ChainError::TooLarge(bytes.len()));
    }
    let grant = read_grant(bytes)?;
    if grant.mesh != mesh {
        return Err(ChainError::WrongMesh { expected: mesh, found: grant.mesh });
    }
    key::verify(&mesh.0, SignaturePurpose::Grant, bytes, by_root)
        .map_err(|_| ChainError::ForgedGrant)?;
    Ok(grant)
}

fn read_grant(bytes: &[u8]) -> Result<TokenGrant, DecodeError> {
    or_format_v1::<GrantV1, _>(codec::decode(bytes), bytes)
}

impl NodeCertificate {
    /// Returns the grant that the certificate is based on, without a check of any signature.
    ///
    /// # Errors
    /// The grant cannot be decoded.
    pub fn grant(&self) -> Result<TokenGrant, DecodeError> {
        read_grant(&self.grant)
    }
}

impl SignedGrant {
    /// Verifies the root key's signature, and returns the grant. The expiry is not checked.
    pub fn verify(&self, mesh: MeshId) -> Result<TokenGrant, ChainError> {
        verify_grant(mesh, &self.bytes, &self.by_root)
    }
}

/// Creates the last link of the chain: the certificate of a node.
pub(super) fn issue_certificate(
    grant: &[u8],
    by_root: &Signature,
    token: &SecretKey,
    node: NodeId,
    role: MemberRole,
) -> NodeCertificate {
    let by_token = token.sign(SignaturePurpose::Admission, &admission_statement(grant, node, role));
    NodeCertificate { grant: grant.to_vec(), by_root: by_root.clone(), node, role, by_token }
}

/// Returns the statement that a token signs: this node has this role under this grant. The
/// statement includes the hash of the grant. Otherwise a node admitted under one grant could claim
/// the terms of a second grant for the same token.
fn admission_statement(grant: &[u8], node: NodeId, role: MemberRole) -> Vec<u8> {
    let role = match role {
        MemberRole::Member => 0,
        MemberRole::Witness => 1,
    };
    [blake3::hash(grant).as_bytes().as_slice(), &node.0, &[role]].concat()
}

impl TokenGrant {
    pub fn is_expired_at(&self, now: UnixTime) -> bool {
        now > self.expires
    }
}

impl MemberRole {
    /// Returns whether a grant of this role may admit a node as `role`, which is the same or a
    /// lesser one. A token for members may also admit a witness, but a token for witnesses admits
    /// no member.
    pub fn may_admit(self, role: Self) -> bool {
        self == Self::Member || role == Self::Witness
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::trust::certificate::ServerRights;
    use crate::trust::founder_certificate;
    use baton_base::id::KeyId;

    fn root() -> SecretKey {
        SecretKey::from_seed([1; 32])
    }

    fn mesh() -> MeshId {
        MeshId(root().public())
    }

    fn grant(role: MemberRole) -> TokenGrant {
        let token = KeyId(SecretKey::from_seed([2; 32]).public());
        TokenGrant {
            mesh: mesh(),
            token,
            expires: UnixTime(1_800_000_000),
            uses_max: 3,
            role,
            rights: ServerRights::all(),
        }
    }

    fn certificate(grant: &TokenGrant, role: MemberRole) -> NodeCertificate {
        let bytes = codec::encode(grant);
        let by_root = root().sign(SignaturePurpose::Grant, &bytes);
        issue_certificate(&bytes, &by_root, &SecretKey::from_seed([2; 32]), NodeId([3; 32]), role)
    }

    #[test]
    fn valid_chain_returns_its_grant() {
        let expected = grant(MemberRole::Member);
        let cert = certificate(&expected, MemberRole::Member);
        assert_eq!(verify(mesh(), &cert), Ok(expected));
        let founded = founder_certificate(&root(), [9; 32], NodeId([3; 32]));
        assert_eq!(verify(mesh(), &founded).map(|grant| grant.uses_max), Ok(1));
    }

    #[test]
    fn another_mesh_is_refused() {
        let cert = certificate(&grant(MemberRole::Member), MemberRole::Member);
        let other = MeshId([5; 32]);
        let error = verify(other, &cert).unwrap_err();
        assert_eq!(error, ChainError::WrongMesh { expected: other, found: mesh() });
    }

    #[test]
    fn another_node_cannot_use_the_certificate() {
        let mut cert = certificate(&grant(MemberRole::Member), MemberRole::Member);
        cert.node = NodeId([4; 32]);
        assert_eq!(verify(mesh(), &cert), Err(ChainError::ForgedNode));
    }

    #[test]
    fn a_forged_grant_is_refused() {
        let bytes = codec::encode(&grant(MemberRole::Member));
        let mallory = SecretKey::from_seed([6; 32]);
        let by_mallory = mallory.sign(SignaturePurpose::Grant, &bytes);
        let token = SecretKey::from_seed([2; 32]);
        let cert =
            issue_certificate(&bytes, &by_mallory, &token, NodeId([3; 32]), MemberRole::Member);
        assert_eq!(verify(mesh(), &cert), Err(ChainError::ForgedGrant));
    }

    #[test]
    fn certificate_with_a_swapped_grant_is_rejected() {
        let mut cert = certificate(&grant(MemberRole::Member), MemberRole::Member);
        let better = codec::encode(&TokenGrant { uses_max: 1000, ..grant(MemberRole::Member) });
        cert.by_root = root().sign(SignaturePurpose::Grant, &better);
        cert.grant = better;
        assert_eq!(verify(mesh(), &cert), Err(ChainError::ForgedNode));
    }

    #[test]
    fn role_cannot_exceed_the_granted_one() {
        use MemberRole::{Member, Witness};
        for (granted, claimed) in [(Member, Member), (Member, Witness), (Witness, Witness)] {
            assert!(verify(mesh(), &certificate(&grant(granted), claimed)).is_ok());
        }
        let escalated = certificate(&grant(Witness), Member);
        let expected = ChainError::RoleEscalation { granted: Witness, claimed: Member };
        assert_eq!(verify(mesh(), &escalated), Err(expected));
        // The token signed a witness, and the certificate is changed to name a member.
        let mut changed = certificate(&grant(Member), Witness);
        changed.role = Member;
        assert_eq!(verify(mesh(), &changed), Err(ChainError::ForgedNode));
    }

    #[test]
    fn grant_expires_after_its_last_second() {
        let grant = grant(MemberRole::Member);
        assert!(!grant.is_expired_at(UnixTime(1_800_000_000)));
        assert!(grant.is_expired_at(UnixTime(1_800_000_001)));
    }

    #[test]
    fn a_huge_grant_is_not_read() {
        let mut cert = certificate(&grant(MemberRole::Member), MemberRole::Member);
        cert.grant = vec![1; GRANT_BYTES_MAX + 1];
        assert_eq!(verify(mesh(), &cert), Err(ChainError::TooLarge(GRANT_BYTES_MAX + 1)));
    }

    /// Checks the encoded form, which every later version must read and write.
    fn assert_golden<T>(value: &T, golden: &str)
    where
        T: serde::Serialize + serde::de::DeserializeOwned + PartialEq + core::fmt::Debug,
    {
        let golden = data_encoding::HEXLOWER.decode(golden.trim().as_bytes()).unwrap();
        assert_eq!(codec::encode(value), golden);
        assert_eq!(codec::decode::<T>(&golden).as_ref(), Ok(value));
    }

    #[test]
    fn golden_grant() {
        let golden = include_str!("../../../golden/trust-grant.hex");
        assert_golden(&grant(MemberRole::Member), golden);
    }

    #[test]
    fn golden_certificate() {
        let golden = include_str!("../../../golden/trust-certificate.hex");
        let cert = certificate(&grant(MemberRole::Member), MemberRole::Witness);
        assert_golden(&cert, golden);
        assert!(verify(mesh(), &cert).is_ok());
    }

    #[test]
    fn any_flipped_bit_is_refused() {
        let whole = codec::encode(&certificate(&grant(MemberRole::Member), MemberRole::Member));
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let read = codec::decode::<NodeCertificate>(&bytes);
            assert!(read.map_or(true, |cert| verify(mesh(), &cert).is_err()), "bit {bit}");
        }
    }

    proptest! {
        #[test]
        fn random_input_is_rejected(grant: Vec<u8>, by_root: Vec<u8>, by_token: Vec<u8>, node: [u8; 32], mesh: [u8; 32]) {
            let (by_root, by_token) = (Signature(by_root), Signature(by_token));
            let cert = NodeCertificate { grant, by_root, node: NodeId(node), role: MemberRole::Member, by_token };
            prop_assert!(verify(MeshId(mesh), &cert).is_err());
        }
    }
}
