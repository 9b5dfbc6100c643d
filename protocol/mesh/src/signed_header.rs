//! Header of a release as the mesh carries it: bytes that the mesh does not interpret, and their
//! signatures.

use serde::{Deserialize, Serialize};

use crate::trust::credential::{SignedCredential, Signer};
use crate::trust::key::{Signature, SignaturePurpose};
use baton_base::id::ReleaseId;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedHeader {
    /// Frame of the header. The hash of these bytes is the release's id.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// Signatures of `bytes` by publishers.
    pub signatures: Vec<ReleaseSignature>,
}

/// Signature of a header by a publisher, with the credential that the mesh's root key gave to the
/// publisher. A release can thus be checked with nothing but the id of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseSignature {
    /// Credential of the publisher.
    pub credential: SignedCredential,
    /// Signature of the header by the publisher.
    pub by_publisher: Signature,
}

impl SignedHeader {
    pub fn id(&self) -> ReleaseId {
        ReleaseId(*blake3::hash(&self.bytes).as_bytes())
    }
}

impl Signer {
    /// Signs `bytes` for `purpose`, and adds the credential with which any node can verify the
    /// signature.
    pub fn signature(&self, purpose: SignaturePurpose, bytes: &[u8]) -> ReleaseSignature {
        let by_publisher = self.key().sign(purpose, bytes);
        ReleaseSignature { credential: self.signed_credential().clone(), by_publisher }
    }

    /// Signs a header that is encoded already, so that the release keeps its id.
    pub fn sign_frame(&self, bytes: Vec<u8>) -> SignedHeader {
        let signatures = vec![self.signature(SignaturePurpose::Release, &bytes)];
        SignedHeader { bytes, signatures }
    }
}
