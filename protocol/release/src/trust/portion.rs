//! Signing and verification of [portions](crate::portion), with the same chain of trust as for
//! releases.

use crate::portion::{CHUNKS_MAX, Portion, SignedPortion};
use crate::trust::release;
use baton_base::codec;
use baton_base::id::MeshId;
use baton_base::limits::CHUNK_BYTES_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::{KnownCredentials, Signer};
use baton_mesh::trust::key::{self, SignaturePurpose};

/// Returns the decoded portion if it is within the limits, and if its signer may publish releases
/// of the service at `now`.
pub fn verify(
    signed: &SignedPortion,
    mesh: MeshId,
    known_credentials: &KnownCredentials,
    now: UnixTime,
) -> Option<Portion> {
    let SignedPortion { bytes, signature } = signed;
    let credential = signature.credential.verify(mesh).ok()?;
    if !mutant::active(Mutant::PortionByAnybody) {
        key::verify(&credential.key.0, SignaturePurpose::Portion, bytes, &signature.by_publisher)
            .ok()?;
    }
    let (publisher, portion) =
        (known_credentials.newest(&credential), codec::decode::<Portion>(bytes).ok()?);
    release::check_publisher(publisher, &portion.service).ok()?;
    let is_within_limits = (1..=CHUNKS_MAX).contains(&portion.chunks.len())
        && portion.chunks.iter().all(|chunk| (1..=CHUNK_BYTES_MAX).contains(&(chunk.len as usize)))
        && portion.offset.checked_add(portion.cost()).is_some();
    (is_within_limits && !publisher.is_expired_at(now)).then_some(portion)
}

pub fn sign(signer: &Signer, portion: &Portion) -> SignedPortion {
    let bytes = codec::encode(portion);
    SignedPortion { signature: signer.signature(SignaturePurpose::Portion, &bytes), bytes }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_base::id::NodeId;
    use baton_mesh::chunk::ChunkRef;
    use baton_mesh::trust::credential::{Rights, Scope};
    use baton_mesh::trust::key::SecretKey;

    #[test]
    fn only_a_valid_key_for_the_service_can_offer_a_portion() {
        let [root, other, key] = [1, 2, 3].map(|it| SecretKey::from_seed([it; 32]));
        let signer = |root, rights, expires| {
            Signer::issue(root, key.clone(), "ci".parse().unwrap(), rights, expires)
        };
        let read = |offered: &SignedPortion| {
            verify(offered, MeshId(root.public()), &KnownCredentials::default(), UnixTime(100))
        };
        let (seed, service, chunks) =
            (NodeId([1; 32]), "web".parse().unwrap(), vec![ChunkRef::from_bytes(b"a")]);
        let portion = Portion { seed, service, base: None, file: 1, offset: 0, chunks };
        let good = signer(&root, Rights::all(), None);
        let signed = sign(&good, &portion);
        assert_eq!(read(&signed).as_ref(), Some(&portion));

        let as_release = good.sign_frame(signed.bytes.clone()).signatures.remove(0);
        for refused in [
            sign(&signer(&other, Rights::all(), None), &portion),
            sign(&signer(&root, Rights::for_commands(Scope::All), None), &portion),
            sign(&signer(&root, Rights::all(), Some(UnixTime(50))), &portion),
            sign(&good, &Portion { offset: u64::MAX, ..portion.clone() }),
            sign(&good, &Portion { chunks: Vec::new(), ..portion.clone() }),
            SignedPortion { signature: as_release, ..signed },
        ] {
            assert_eq!(read(&refused), None);
        }
    }
}
