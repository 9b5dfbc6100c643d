//! Verification of releases, by the chain root key → publisher → release.
//!
//! Each signature of a release carries the publisher's credential, which the root key of the mesh
//! has signed. A node checks the whole chain against the id of its mesh before it fetches or starts
//! a release. So neither the replicated state nor a server that lies about it can make a node run
//! anything else.

use crate::header::{Header, ReadHeader as _};
use baton_base::codec::DecodeError;
use baton_base::id::{KeyName, MeshId, ServiceName};
use baton_base::limits::COMMAND_BYTES_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_mesh::signed_header::{ReleaseSignature, SignedHeader};
use baton_mesh::trust::credential::{Credential, KnownCredentials, Scope};
use baton_mesh::trust::key::{self, SignaturePurpose};

/// Maximum number of signatures of one release. A peer chooses how many it sends, and each costs
/// two verifications.
pub const SIGNATURES_MAX: usize = 32;

/// Maximum size of a header, as no larger one fits into the log. Each signature covers the whole
/// header.
const HEADER_BYTES_MAX: usize = COMMAND_BYTES_MAX;

/// Release that a publisher of the mesh has signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedRelease {
    pub header: Header,
    pub publisher: Credential,
}

/// Reason why a release is not trusted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    #[error("the release's header cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    #[error("the release's header has {0} bytes; at most {HEADER_BYTES_MAX} are read")]
    TooLarge(usize),
    #[error("the release has {0} signatures; at most {SIGNATURES_MAX} are read")]
    TooManySignatures(usize),
    /// Release that no publisher of this mesh has signed.
    #[error(
        "no key of this mesh has signed the release; sign it with a key that baton credential \
         new made on the server that founded this mesh"
    )]
    Unsigned,
    /// Release signed by a key for other services.
    #[error(
        "the key {key} may sign releases of {services}, and not of {service}; to make a key for \
         it: baton credential new NAME --service {service}"
    )]
    OtherService {
        /// Key that signed the release.
        key: KeyName,
        /// Services whose releases the key may sign.
        services: Scope<ServiceName>,
        service: ServiceName,
    },
    #[error(
        "the key {0}, which signed the release, was revoked; sign the files with another key, as \
         a new version"
    )]
    Revoked(KeyName),
    #[error(
        "the key {0}, which signed the release, has expired; make a new one on the server that \
         founded the mesh: baton credential new"
    )]
    Expired(KeyName),
    /// Release with a sequence number that no correct clock gives. All later releases would need a
    /// higher one.
    #[error(
        "the clock was more than a day ahead when the release was signed; correct it, and sign \
         the release again"
    )]
    FromFuture,
}

impl TrustedRelease {
    /// Checks that the publisher's key has not expired, and that the release does not come from the
    /// future. A release that is already registered stays valid after the key expires.
    pub fn check_time(&self, now: UnixTime) -> Result<(), ReleaseError> {
        if self.publisher.is_expired_at(now) {
            return Err(ReleaseError::Expired(self.publisher.name.clone()));
        }
        if self.header.is_from_future(now) {
            return Err(ReleaseError::FromFuture);
        }
        Ok(())
    }
}

/// Checks that a publisher whose credential covers the service has signed the header.
/// `known_credentials` may hold a newer credential that revokes the publisher. One valid signature
/// is enough, and invalid ones are ignored.
///
/// Sequence and expiry are checked when a rollout is created in the log.
pub fn verify(
    signed: &SignedHeader,
    mesh: MeshId,
    known_credentials: &KnownCredentials,
) -> Result<TrustedRelease, ReleaseError> {
    if signed.signatures.len() > SIGNATURES_MAX {
        return Err(ReleaseError::TooManySignatures(signed.signatures.len()));
    }
    if signed.bytes.len() > HEADER_BYTES_MAX {
        return Err(ReleaseError::TooLarge(signed.bytes.len()));
    }
    let header = signed.header()?;
    let mut error = ReleaseError::Unsigned;
    for signature in &signed.signatures {
        let Some(credential) = verified_credential(&signed.bytes, signature, mesh) else {
            continue;
        };
        let publisher = known_credentials.newest(&credential);
        match check_publisher(publisher, &header.service) {
            Ok(()) => return Ok(TrustedRelease { header, publisher: publisher.clone() }),
            Err(rejection) => error = rejection,
        }
    }
    Err(error)
}

/// Checks that a key may sign releases of `service`.
///
/// # Errors
/// The key was revoked, or is for other services.
pub fn check_publisher(credential: &Credential, service: &ServiceName) -> Result<(), ReleaseError> {
    if credential.rights.services.contains(service) {
        return Ok(());
    }
    let key = credential.name.clone();
    if credential.is_revoked() {
        return Err(ReleaseError::Revoked(key));
    }
    let (services, service) = (credential.rights.services.clone(), service.clone());
    Err(ReleaseError::OtherService { key, services, service })
}

/// Returns the credential of the publisher that signed `bytes`, if the whole chain is valid.
fn verified_credential(
    bytes: &[u8],
    signature: &ReleaseSignature,
    mesh: MeshId,
) -> Option<Credential> {
    let credential = signature.credential.verify(mesh).ok()?;
    let key = &credential.key.0;
    if !mutant::active(Mutant::SignatureUnchecked) {
        key::verify(key, SignaturePurpose::Release, bytes, &signature.by_publisher).ok()?;
    }
    Some(credential)
}

#[cfg(test)]
mod tests {
    use crate::header::SourceKind;
    use proptest::prelude::*;

    use super::*;
    use crate::header::SignHeader as _;
    use baton_base::codec;
    use baton_base::id::{ChunkHash, Sequence};
    use baton_mesh::chunk::ChunkRef;
    use baton_mesh::trust::credential::{Rights, SignedCredential, Signer};
    use baton_mesh::trust::key::{SecretKey, Signature};

    fn header(service: &str) -> Header {
        Header {
            service: service.parse().unwrap(),
            version: "1.4.0".parse().unwrap(),
            sequence: Sequence(14),
            expires: None,
            manifest_pieces: vec![ChunkRef { hash: ChunkHash([7; 32]), len: 65_536 }],
            size_bytes: 1_000_000,
            file_count: 12,
            ready_path: None,
            is_grpc: false,
            has_once_worker: false,
            source_kind: SourceKind::Project,
            blocked_paths: Vec::new(),
            intended_responses: Default::default(),
            build: None,
            jobs: Vec::new(),
            has_assets: false,
            tasks: Vec::new(),
            origin: None,
        }
    }

    fn root() -> SecretKey {
        SecretKey::from_seed([9; 32])
    }

    fn mesh() -> MeshId {
        MeshId(root().public())
    }

    fn signer_for(root: &SecretKey, n: u8, services: Scope<ServiceName>) -> Signer {
        let (key, name) = (SecretKey::from_seed([n; 32]), format!("key{n}").parse().unwrap());
        Signer::issue(root, key, name, Rights::for_releases(services), None)
    }

    fn publisher(n: u8) -> Signer {
        signer_for(&root(), n, Scope::All)
    }

    /// Returns a publisher that the root key of another mesh has appointed.
    fn stranger() -> Signer {
        signer_for(&SecretKey::from_seed([8; 32]), 2, Scope::All)
    }

    fn only(service: &str) -> Scope<ServiceName> {
        Scope::Only([service.parse().unwrap()].into())
    }

    fn verified(signed: &SignedHeader) -> Result<Header, ReleaseError> {
        verify(signed, mesh(), &KnownCredentials::default()).map(|trusted| trusted.header)
    }

    #[test]
    fn release_signed_by_a_publisher_is_accepted() {
        for services in [Scope::All, only("web")] {
            let signed = signer_for(&root(), 1, services).sign(&header("web"));
            assert_eq!(verified(&signed), Ok(header("web")));
        }
    }

    #[test]
    fn signatures_from_another_mesh_are_ignored() {
        let mut signed = stranger().sign(&header("web"));
        assert_eq!(verified(&signed), Err(ReleaseError::Unsigned));
        signed.signatures.extend(publisher(1).sign(&header("web")).signatures);
        assert!(verified(&signed).is_ok());
    }

    #[test]
    fn a_release_of_another_service_is_refused() {
        let signed = signer_for(&root(), 1, only("web")).sign(&header("billing"));
        let error = verified(&signed).unwrap_err().to_string();
        insta::assert_snapshot!(error, @"the key key1 may sign releases of web, and not of billing; to make a key for it: baton credential new NAME --service billing");
    }

    #[test]
    fn a_revoked_key_signs_nothing_and_another_key_can_sign_instead() {
        let mut known = KnownCredentials::default();
        known.add(publisher(1).credential().revocation());
        let by = |n| verify(&publisher(n).sign(&header("web")), mesh(), &known);
        assert_eq!(by(1), Err(ReleaseError::Revoked("key1".parse().unwrap())));
        assert!(by(2).is_ok());
    }

    /// Otherwise nobody could ever release that service again.
    #[test]
    fn a_release_from_the_future_is_refused() {
        let release = |sequence| {
            let header = Header { sequence: Sequence(sequence), ..header("web") };
            verify(&publisher(1).sign(&header), mesh(), &KnownCredentials::default()).unwrap()
        };
        let now = UnixTime(1_800_000_000);
        assert_eq!(release(now.0 + 60).check_time(now), Ok(()));
        assert_eq!(release(u64::MAX).check_time(now), Err(ReleaseError::FromFuture));
    }

    #[test]
    fn a_credential_is_of_no_use_to_another_key() {
        let mut signed = stranger().sign(&header("web"));
        let stolen = publisher(1).sign(&header("web")).signatures.remove(0);
        signed.signatures[0].credential = stolen.credential;
        assert_eq!(verified(&signed), Err(ReleaseError::Unsigned));
    }

    #[test]
    fn release_with_too_many_signatures_is_rejected() {
        let mut signed = publisher(1).sign(&header("web"));
        let signature = signed.signatures[0].clone();
        signed.signatures.extend(vec![signature; SIGNATURES_MAX]);
        assert_eq!(verified(&signed), Err(ReleaseError::TooManySignatures(SIGNATURES_MAX + 1)));
    }

    #[test]
    fn oversized_header_is_rejected() {
        let bytes = vec![1; HEADER_BYTES_MAX + 1];
        let signed = SignedHeader { bytes, signatures: Vec::new() };
        assert_eq!(verified(&signed), Err(ReleaseError::TooLarge(HEADER_BYTES_MAX + 1)));
    }

    #[test]
    fn golden_header() {
        let golden = include_str!("../../../golden/trust-signed-header.hex").trim();
        let encoded = codec::encode(&publisher(1).sign(&header("web")));
        assert_eq!(data_encoding::HEXLOWER.encode(&encoded), golden);
        assert_eq!(verified(&codec::decode(&encoded).unwrap()), Ok(header("web")));
    }

    #[test]
    fn any_flipped_bit_is_refused() {
        let whole = codec::encode(&publisher(1).sign(&header("web")));
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let read = codec::decode::<SignedHeader>(&bytes);
            assert!(read.map_or(true, |signed| verified(&signed).is_err()), "bit {bit}");
        }
    }

    proptest! {
        #[test]
        fn random_bytes_are_rejected(bytes: Vec<u8>, credential: Vec<u8>, noise: Vec<u8>) {
            let [by_root, by_publisher] = [0, 1].map(|_| Signature(noise.clone()));
            let credential = SignedCredential { bytes: credential, by_root };
            let signed = SignedHeader { bytes, signatures: vec![ReleaseSignature { credential, by_publisher }] };
            prop_assert!(verified(&signed).is_err());
        }
    }
}
