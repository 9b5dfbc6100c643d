//! Ed25519 keys, and signatures that are bound to a purpose.

use ed25519_dalek::{Signer, SigningKey, VerifyingKey};

use crate::trust::signature_cache::CacheKey;

use serde::{Deserialize, Serialize};

/// Ed25519 signature.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[debug("Signature(..)")]
pub struct Signature(
    #[serde(with = "serde_bytes")]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<u8>"))]
    pub Vec<u8>,
);

/// Purpose of a signature. Its prefix is signed too, so that a signature for one purpose is never
/// valid for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignaturePurpose {
    /// The root key signs the grant of a join token, which states what the token allows.
    Grant,
    /// A token signs the admission of a node.
    Admission,
    /// The root key signs the credential of a signing key.
    Credential,
    /// A publisher signs a release.
    Release,
    /// A node signs a command for the log.
    Command,
    /// An operator signs a node's command for the log.
    OperatorCommand,
    /// Takeover of a mesh that has lost the majority of its voters.
    Takeover,
    /// Committed entries of the log, signed by the leader.
    Batch,
    /// Key for some variables of a group, which one server passes on to another.
    SharedKey,
    /// An operator's pass, with which a server may read the output of a group's service on other
    /// servers.
    OutputPass,
    /// Chunks of a large file (a portion) that are sent while their release is still being made.
    Portion,
    /// Call to the server that builds for a key.
    BuildCall,
    /// A member's list of the members that it does not reach, which another one passes on.
    Links,
}

impl SignaturePurpose {
    /// Returns the prefix of the signed message. Each prefix ends with its only zero byte, so no
    /// prefix is the start of another.
    fn prefix(self) -> &'static [u8] {
        match self {
            Self::Grant => b"baton grant v1\0",
            Self::Admission => b"baton node v1\0",
            Self::Credential => b"baton credential v1\0",
            Self::Release => b"baton release v1\0",
            Self::Command => b"baton command v1\0",
            Self::OperatorCommand => b"baton order v1\0",
            Self::Takeover => b"baton takeover v1\0",
            Self::Batch => b"baton batch v1\0",
            Self::SharedKey => b"baton shared key v1\0",
            Self::OutputPass => b"baton output pass v1\0",
            Self::BuildCall => b"baton build call v1\0",
            Self::Portion => b"baton portion v1\0",
            Self::Links => b"baton links v1\0",
        }
    }

    fn message(self, bytes: &[u8]) -> Vec<u8> {
        [self.prefix(), bytes].concat()
    }
}

/// Signature that is not valid: for other bytes, another key or another purpose, or malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the signature is not valid")]
pub struct BadSignature;

/// Ed25519 secret key. Its memory is wiped when it is dropped, and `Debug` does not show it.
#[derive(Clone, derive_more::Debug)]
#[debug("SecretKey(..)")]
pub struct SecretKey(SigningKey);

impl SecretKey {
    /// Creates the key from 32 random bytes, which the driver has drawn.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(SigningKey::from_bytes(&seed))
    }

    /// Returns the seed. Use it only for the key's own file, the text of a token and the recovery
    /// text.
    pub fn seed(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    /// Returns the public key: the bytes of a `NodeId`, a `MeshId` or a `KeyId`.
    pub fn public(&self) -> [u8; 32] {
        self.0.verifying_key().to_bytes()
    }

    /// Returns the signature of `bytes` for one purpose.
    pub fn sign(&self, purpose: SignaturePurpose, bytes: &[u8]) -> Signature {
        Signature(self.0.sign(&purpose.message(bytes)).to_bytes().to_vec())
    }
}

/// Verifies that `public_key` signed `bytes` for this purpose. The check is strict, so that all
/// nodes agree: it rejects weak keys, and encodings that only some libraries accept.
///
/// # Errors
/// [`BadSignature`], also if the key or the signature is malformed.
pub fn verify(
    public_key: &[u8; 32],
    purpose: SignaturePurpose,
    bytes: &[u8],
    signature: &Signature,
) -> Result<(), BadSignature> {
    let message = purpose.message(bytes);
    let cache_key = CacheKey::new(public_key, &signature.0, &message);
    if cache_key.is_cached() {
        return Ok(());
    }
    let key = VerifyingKey::from_bytes(public_key).map_err(|_| BadSignature)?;
    let signature = ed25519_dalek::Signature::from_slice(&signature.0).map_err(|_| BadSignature)?;
    key.verify_strict(&message, &signature).map_err(|_| BadSignature)?;
    cache_key.mark_valid();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_valid_only_for_its_purpose_bytes_and_key() {
        let key = SecretKey::from_seed([1; 32]);
        let signature = key.sign(SignaturePurpose::Grant, b"x");
        assert_eq!(verify(&key.public(), SignaturePurpose::Grant, b"x", &signature), Ok(()));
        let other = SecretKey::from_seed([2; 32]).public();
        for (public_key, purpose, bytes) in [
            (key.public(), SignaturePurpose::Release, b"x"),
            (key.public(), SignaturePurpose::Admission, b"x"),
            (key.public(), SignaturePurpose::Grant, b"y"),
            (other, SignaturePurpose::Grant, b"x"),
        ] {
            assert_eq!(verify(&public_key, purpose, bytes, &signature), Err(BadSignature));
        }
    }

    #[test]
    fn weak_keys_and_malformed_signatures_are_rejected() {
        // The neutral point as key and as R, with s = 0: a check that is not strict accepts it for
        // any bytes.
        let mut neutral = [0; 32];
        neutral[0] = 1;
        let signature = Signature([neutral, [0; 32]].concat());
        assert_eq!(verify(&neutral, SignaturePurpose::Grant, b"x", &signature), Err(BadSignature));
        let key = SecretKey::from_seed([1; 32]);
        for stub in [vec![], vec![7], vec![0xff; 64], vec![0; 65]] {
            let stub = Signature(stub);
            assert_eq!(
                verify(&key.public(), SignaturePurpose::Grant, b"x", &stub),
                Err(BadSignature)
            );
        }
    }

    #[test]
    fn debug_output_hides_the_secret_key() {
        assert_eq!(format!("{:?}", SecretKey::from_seed([0x41; 32])), "SecretKey(..)");
    }
}
