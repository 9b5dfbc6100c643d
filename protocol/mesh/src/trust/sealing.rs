//! Sealing: encryption to an Ed25519 key, by HPKE (RFC 9180) with X25519, HKDF-SHA256 and
//! ChaCha20-Poly1305.
//!
//! The key is converted to X25519, as `age` does with ssh keys. So every node and every recovery
//! key can receive secrets.

use ed25519_dalek::{SigningKey, VerifyingKey};
use hpke::aead::ChaCha20Poly1305;
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256;
use hpke::{Deserializable as _, Kem, OpModeR, OpModeS, Serializable as _};
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng as _;
use serde::{Deserialize, Serialize};

use crate::trust::key::SecretKey;

/// Bytes that sealing adds to a plaintext: an ephemeral public key and an authentication tag.
pub const OVERHEAD_BYTES: usize = 32 + 16;

/// Ciphertext that only the holder of one key can decrypt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedBox(#[serde(with = "serde_bytes")] pub Vec<u8>);

impl SealedBox {
    /// Encrypts the plaintext to the public key, for one `context`. Returns `None` if the key is
    /// not valid.
    ///
    /// The protocol crates have no cryptographic random generator. So the ephemeral key is derived
    /// from the secret `entropy` and from all other inputs.
    pub fn new(
        public_key: &[u8; 32],
        context: &[u8],
        plaintext: &[u8],
        entropy: &SecretKey,
    ) -> Option<Self> {
        let public_key = VerifyingKey::from_bytes(public_key).ok()?.to_montgomery().to_bytes();
        let mut seed_hasher =
            blake3::Hasher::new_derive_key("baton v1 ephemeral key of a sealed text");
        for part in [&entropy.seed()[..], &public_key, blake3::hash(context).as_bytes(), plaintext]
        {
            seed_hasher.update(part);
        }
        let mut rng = ChaCha20Rng::from_seed(*seed_hasher.finalize().as_bytes());
        let public_key = <X25519HkdfSha256 as Kem>::PublicKey::from_bytes(&public_key).ok()?;
        let seal =
            hpke::single_shot_seal_with_rng::<ChaCha20Poly1305, HkdfSha256, X25519HkdfSha256>;
        let (ephemeral_key, ciphertext) =
            seal(&OpModeS::Base, &public_key, context, plaintext, &[], &mut rng).ok()?;
        Some(Self([ephemeral_key.to_bytes().as_slice(), &ciphertext].concat()))
    }

    /// Returns the plaintext, or `None` if the box was sealed to another key or for another
    /// context, or was modified.
    pub fn open(&self, key: &SecretKey, context: &[u8]) -> Option<Vec<u8>> {
        let secret = SigningKey::from_bytes(&key.seed()).to_scalar_bytes();
        let secret = <X25519HkdfSha256 as Kem>::PrivateKey::from_bytes(&secret).ok()?;
        let (ephemeral_key, ciphertext) = self.0.split_at_checked(32)?;
        let ephemeral_key =
            <X25519HkdfSha256 as Kem>::EncappedKey::from_bytes(ephemeral_key).ok()?;
        let open = hpke::single_shot_open::<ChaCha20Poly1305, HkdfSha256, X25519HkdfSha256>;
        open(&OpModeR::Base, &secret, &ephemeral_key, context, ciphertext, &[]).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_key_opens_a_text_and_only_in_its_context() {
        let [key, other, entropy] = [1, 2, 3].map(|it| SecretKey::from_seed([it; 32]));
        let sealed = SealedBox::new(&key.public(), b"web", b"hunter2", &entropy).unwrap();
        assert_eq!(sealed.0.len(), 7 + OVERHEAD_BYTES);
        assert_eq!(sealed.open(&key, b"web").unwrap(), b"hunter2");
        assert_eq!((sealed.open(&other, b"web"), sealed.open(&key, b"db")), (None, None));
        for at in 0..sealed.0.len() {
            let mut changed = sealed.clone();
            changed.0[at] ^= 1;
            assert_eq!(changed.open(&key, b"web"), None);
            assert_eq!(SealedBox(sealed.0[..at].to_vec()).open(&key, b"web"), None);
        }
    }
}
