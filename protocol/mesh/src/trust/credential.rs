//! Credentials: the rights that the mesh's root key gives to other keys.
//!
//! A key can sign releases of the services that its credential names, and operator commands for the
//! groups that it names. For some groups, a key may be limited to deploying these releases and to
//! its [`Permission`]s. Each credential has a serial number. A newer credential for the same key
//! replaces the older one, which is also how a key is revoked.

use core::fmt;
use core::str::FromStr;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::trust::armor::{self, ArmorError};
use crate::trust::key::Signature;
use crate::trust::key::{self, SecretKey, SignaturePurpose};
use baton_base::codec::{self, DecodeError, Field};
use baton_base::id::{GroupName, KeyId, KeyName, MeshId, ServiceName};
use baton_base::time::UnixTime;

/// Maximum size of a credential, which is enough for some 200 long names.
const CREDENTIAL_BYTES_MAX: usize = 16 * 1024;

/// Maximum number of keys whose credentials the mesh remembers.
pub const CREDENTIALS_MAX: usize = 1_000;

/// Prefix of a signing key in text form.
const PREFIX: &str = "btk1.";

/// Maximum length of a signing key in text form, without its prefix.
const TEXT_BYTES_MAX: usize = 32 * 1024;

/// Rights of a key in one mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// Mesh in which the rights hold.
    pub mesh: MeshId,
    /// Public key that has the rights.
    pub key: KeyId,
    /// Name of the key, for display.
    pub name: KeyName,
    /// Number among the credentials of this key. A higher one replaces those below it.
    pub serial: u64,
    /// Time after which the key may not sign new releases or operator commands; `None` for a key
    /// that never expires.
    pub expires: Option<UnixTime>,
    /// Releases and operator commands that the key may sign.
    pub rights: Rights,
}

/// Releases and orders that a key may sign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Rights {
    /// Services whose releases the key may sign.
    pub services: Scope<ServiceName>,
    /// Groups to which the key may deploy releases of its services.
    pub deployments: Scope<GroupName>,
    /// Groups about which the key may give every order. Orders about whole servers need all groups.
    pub groups: Scope<GroupName>,
    /// Further rights in the groups of `deployments`.
    #[serde(default, with = "Field::<6>")]
    #[cfg_attr(feature = "schemas", schemars(with = "BTreeSet<Permission>"))]
    pub permissions: BTreeSet<Permission>,
}

/// Right of a key in the groups to which it deploys.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Permission {
    /// List the rollouts, and abort or roll back one that the key has ordered.
    #[display("rollback")]
    Rollback,
    /// Give the approval that such a rollout awaits.
    #[display("promote")]
    Promote,
    /// Read the output of the service.
    #[display("logs")]
    Logs,
    /// Let a server run the commands of a `[build]`, with the group's variables for builds.
    #[display("build")]
    Build,
    /// Let a server build a Dockerfile, which its engine does as root.
    #[display("dockerfile")]
    Dockerfile,
}

impl Rights {
    /// Returns all rights that a key can have.
    pub fn all() -> Self {
        Self { services: Scope::All, ..Self::for_commands(Scope::All) }
    }

    /// Returns the right to sign releases of these services, but no operator commands.
    pub fn for_releases(services: Scope<ServiceName>) -> Self {
        Self { services, ..Self::none() }
    }

    /// Returns the right to sign operator commands for these groups, but no releases.
    pub fn for_commands(groups: Scope<GroupName>) -> Self {
        Self { groups, ..Self::none() }
    }

    /// Returns the right to sign releases of these services, and to deploy them to these groups.
    pub fn deployer(services: Scope<ServiceName>, deployments: Scope<GroupName>) -> Self {
        Self { services, deployments, groups: Scope::nothing(), permissions: BTreeSet::new() }
    }

    fn none() -> Self {
        Self::deployer(Scope::nothing(), Scope::nothing())
    }

    /// Returns whether the key has a permission in a group.
    pub fn permits(&self, permission: Permission, group: &GroupName) -> bool {
        self.permissions.contains(&permission) && self.deployments.contains(group)
    }

    /// Returns whether the key may deploy releases of a service to a group.
    pub fn may_deploy(&self, service: &ServiceName, group: &GroupName) -> bool {
        let has_deploy_right = self.deployments.contains(group) && self.services.contains(service);
        has_deploy_right || self.groups.contains(group)
    }
}

/// Services or groups that a right is for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub enum Scope<T: Ord> {
    /// All, also those that are still to come.
    All,
    /// Only these.
    Only(BTreeSet<T>),
}

impl<T: Ord> Scope<T> {
    /// Returns the scope without any service or group.
    pub fn nothing() -> Self {
        Self::Only(BTreeSet::new())
    }

    /// Returns whether the right holds for `name`.
    pub fn contains(&self, name: &T) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains(name),
        }
    }

    /// Returns whether the right holds for `name`, or for everything if there is no name.
    pub fn covers(&self, name: Option<&T>) -> bool {
        name.map_or_else(|| matches!(self, Self::All), |name| self.contains(name))
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Only(mut names), Self::Only(other_names)) => {
                names.extend(other_names);
                Self::Only(names)
            }
            _ => Self::All,
        }
    }

    /// Returns whether the right holds for nothing.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Only(names) if names.is_empty())
    }
}

impl Credential {
    /// Returns whether the key may choose the builder of any group, and may release code. Such a
    /// key needs no extra permission to build a Dockerfile.
    pub fn manages_builders(&self) -> bool {
        self.rights.groups == Scope::All && !self.rights.services.is_empty()
    }

    /// Returns whether the credential takes all rights from its key.
    pub fn is_revoked(&self) -> bool {
        self.rights == Rights::none()
    }

    pub fn is_expired_at(&self, now: UnixTime) -> bool {
        self.expires.is_some_and(|expires| now > expires)
    }

    /// Returns the next credential for this key, with these permissions. Only the log stores it, so
    /// that the key's text keeps the format that clients of all released versions can read.
    #[must_use]
    pub fn with_permissions(&self, permissions: BTreeSet<Permission>) -> Self {
        let rights = Rights { permissions, ..self.rights.clone() };
        Self { serial: self.serial.saturating_add(1), rights, ..self.clone() }
    }

    /// Returns a credential that revokes this key.
    #[must_use]
    pub fn revocation(&self) -> Self {
        Self { serial: self.serial.saturating_add(1), rights: Rights::none(), ..self.clone() }
    }
}

/// Credential as the root key has signed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SignedCredential {
    /// Frame of a [`Credential`].
    #[serde(with = "serde_bytes")]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<u8>"))]
    pub bytes: Vec<u8>,
    /// Signature of `bytes` by the root key.
    pub by_root: Signature,
}

/// Reason why a credential is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// Credential over the size limit.
    #[error("the credential has {0} bytes; at most {CREDENTIAL_BYTES_MAX} are read")]
    TooLarge(usize),
    /// Credential that the root key of this mesh did not sign.
    #[error("the credential is not signed by the mesh's root key")]
    Forged,
    /// Bytes that cannot be decoded as a credential.
    #[error("the credential cannot be read: {0}")]
    Malformed(#[from] DecodeError),
}

impl SignedCredential {
    /// Signs a credential with the root key of its mesh.
    pub fn issue(root: &SecretKey, credential: &Credential) -> Self {
        let bytes = codec::encode(credential);
        let by_root = root.sign(SignaturePurpose::Credential, &bytes);
        Self { bytes, by_root }
    }

    /// Verifies the root key's signature, and returns the credential. The expiry is not checked.
    pub fn verify(&self, mesh: MeshId) -> Result<Credential, CredentialError> {
        if self.bytes.len() > CREDENTIAL_BYTES_MAX {
            return Err(CredentialError::TooLarge(self.bytes.len()));
        }
        key::verify(&mesh.0, SignaturePurpose::Credential, &self.bytes, &self.by_root)
            .map_err(|_| CredentialError::Forged)?;
        let credential: Credential = codec::decode(&self.bytes)?;
        (credential.mesh == mesh).then_some(credential).ok_or(CredentialError::Forged)
    }
}

/// Newest known credential of each key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCredentials(BTreeMap<KeyId, Credential>);

impl KnownCredentials {
    /// Adds a verified credential, unless a newer one of the same key is known. Returns whether it
    /// is the newest one now. Beyond [`CREDENTIALS_MAX`] keys, no new key is added.
    pub fn add(&mut self, credential: Credential) -> bool {
        let known_credential = self.0.get(&credential.key);
        let has_room = known_credential.is_some() || self.0.len() < CREDENTIALS_MAX;
        let is_newest = known_credential.is_none_or(|known| known.serial < credential.serial);
        if has_room && is_newest {
            self.0.insert(credential.key, credential);
            return true;
        }
        known_credential == Some(&credential)
    }

    /// Returns the newer of `credential` and the known credential for the same key.
    pub fn newest<'a>(&'a self, credential: &'a Credential) -> &'a Credential {
        self.get(credential.key)
            .filter(|known| known.serial > credential.serial)
            .unwrap_or(credential)
    }

    pub fn get(&self, key: KeyId) -> Option<&Credential> {
        self.0.get(&key)
    }

    /// Returns the newest credentials of all keys.
    pub fn iter(&self) -> impl Iterator<Item = &Credential> {
        self.0.values()
    }
}

/// Secret key with the credential that gives it rights.
#[derive(Clone, Debug)]
pub struct Signer {
    key: SecretKey,
    signed_credential: SignedCredential,
    credential: Credential,
}

/// Reason why a text is not a valid signing key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignerError {
    /// The text does not start with the prefix of a signing key.
    #[error("this is not a signing key: signing keys start with \"{PREFIX}\"")]
    Prefix,
    /// Characters are wrong or missing.
    #[error(
        "the signing key is incomplete or mistyped; copy the whole line that baton key new printed"
    )]
    Damaged,
    /// The checksum is right, but the content cannot be decoded.
    #[error("the signing key cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    /// Credential that is not valid, or belongs to another key.
    #[error("the signing key is forged")]
    Forged,
}

/// Content of a signing key in text form.
#[derive(Serialize, Deserialize)]
struct SignerBody {
    seed: [u8; 32],
    credential: SignedCredential,
}

impl Signer {
    /// Issues a credential that gives `key` these rights in the mesh of `root`.
    pub fn issue(
        root: &SecretKey,
        key: SecretKey,
        name: KeyName,
        rights: Rights,
        expires: Option<UnixTime>,
    ) -> Self {
        let (mesh, id) = (MeshId(root.public()), KeyId(key.public()));
        let credential = Credential { mesh, key: id, name, serial: 1, expires, rights };
        Self { key, signed_credential: SignedCredential::issue(root, &credential), credential }
    }

    pub(crate) fn key(&self) -> &SecretKey {
        &self.key
    }

    /// Returns the seed of the secret key, which is also used to authenticate in TLS handshakes.
    pub fn seed(&self) -> [u8; 32] {
        self.key.seed()
    }

    /// Signs an operator command. `bytes` is the whole encoded command.
    pub fn sign_operator_command(&self, bytes: &[u8]) -> Signature {
        self.key.sign(SignaturePurpose::OperatorCommand, bytes)
    }

    /// Signs a pass that allows reading the output of a service.
    pub fn sign_output_pass(&self, bytes: &[u8]) -> Signature {
        self.key.sign(SignaturePurpose::OutputPass, bytes)
    }

    /// Signs a call to the server that builds for this key.
    pub fn sign_build_call(&self, bytes: &[u8]) -> Signature {
        self.key.sign(SignaturePurpose::BuildCall, bytes)
    }

    /// Returns the credential as the root key has signed it.
    pub fn signed_credential(&self) -> &SignedCredential {
        &self.signed_credential
    }

    pub fn credential(&self) -> &Credential {
        &self.credential
    }

    /// Returns the secret text, from which the signer can be read again. Whoever has it has all
    /// rights of the key.
    pub fn to_secret_text(&self) -> String {
        let body = SignerBody { seed: self.key.seed(), credential: self.signed_credential.clone() };
        armor::encode(PREFIX, codec::encode(&body))
    }
}

impl FromStr for Signer {
    type Err = SignerError;

    /// Reads the secret text of a signer. Surrounding white space is ignored.
    fn from_str(text: &str) -> Result<Self, SignerError> {
        let body = armor::decode(PREFIX, text, TEXT_BYTES_MAX).map_err(|error| match error {
            ArmorError::Prefix => SignerError::Prefix,
            ArmorError::Damaged => SignerError::Damaged,
        })?;
        let SignerBody { seed, credential: signed } = codec::decode(&body)?;
        let key = SecretKey::from_seed(seed);
        // Whoever made the text chose the mesh in it, so this only checks consistency. Each server
        // verifies the credential against its own mesh.
        let mesh = codec::decode::<Credential>(&signed.bytes)?.mesh;
        let credential = signed.verify(mesh).map_err(|_| SignerError::Forged)?;
        let belongs_to_key = credential.key == KeyId(key.public());
        belongs_to_key
            .then_some(Self { key, signed_credential: signed, credential })
            .ok_or(SignerError::Forged)
    }
}

impl<T: Ord + fmt::Display> fmt::Display for Scope<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Only(names) if names.is_empty() => f.write_str("nothing"),
            Self::Only(names) => {
                let names: Vec<_> = names.iter().map(ToString::to_string).collect();
                f.write_str(&names.join(", "))
            }
        }
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let releases = match &self.services {
            Scope::All => "releases of all services".to_owned(),
            only => format!("releases of {only}"),
        };
        let deployments = match &self.deployments {
            Scope::All => "their deployment to all groups".to_owned(),
            only => format!("their deployment to {only}"),
        };
        let commands = match &self.groups {
            Scope::All => "orders about all groups and servers".to_owned(),
            only => format!("orders about {only}"),
        };
        let parts = [
            (releases, self.services.is_empty()),
            (deployments, self.deployments.is_empty()),
            (commands, self.groups.is_empty()),
        ];
        let parts = parts.into_iter().filter(|(_, is_empty)| !is_empty).map(|(part, _)| part);
        let parts: Vec<_> = parts.collect();
        f.write_str(if parts.is_empty() { "nothing" } else { "" })?;
        f.write_str(&parts.join(", and "))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn root() -> SecretKey {
        SecretKey::from_seed([9; 32])
    }

    fn signer() -> Signer {
        let rights = Rights::for_releases(Scope::Only(["web".parse().unwrap()].into()));
        let (key, name) = (SecretKey::from_seed([1; 32]), "ci".parse().unwrap());
        Signer::issue(&root(), key, name, rights, Some(UnixTime(50)))
    }

    fn mesh() -> MeshId {
        MeshId(root().public())
    }

    #[test]
    fn a_key_has_the_rights_that_the_root_key_gave_to_it() {
        let read = signer().signed_credential().verify(mesh()).unwrap();
        assert_eq!(read, *signer().credential());
        assert!(read.rights.services.contains(&"web".parse().unwrap()));
        assert!(!read.rights.services.contains(&"billing".parse().unwrap()));
        assert!(!read.rights.groups.contains(&"web".parse().unwrap()));
        assert!(!read.is_expired_at(UnixTime(50)) && read.is_expired_at(UnixTime(51)));
    }

    #[test]
    fn a_credential_of_another_mesh_is_forged() {
        let signed = signer().signed_credential().clone();
        assert_eq!(signed.verify(MeshId([1; 32])), Err(CredentialError::Forged));
        // The root key of one mesh cannot speak for another one.
        let mut foreign = signer().credential().clone();
        foreign.mesh = MeshId([1; 32]);
        let signed = SignedCredential::issue(&root(), &foreign);
        assert_eq!(signed.verify(mesh()), Err(CredentialError::Forged));
    }

    #[test]
    fn signer_round_trips_through_text_only_with_its_own_credential() {
        let read: Signer = format!(" {}\n", signer().to_secret_text()).parse().unwrap();
        assert_eq!(read.credential(), signer().credential());
        assert_eq!(read.key().seed(), signer().key().seed());
        let credential = signer().signed_credential().clone();
        let stolen = SignerBody { seed: [2; 32], credential };
        let text = armor::encode(PREFIX, codec::encode(&stolen));
        assert_eq!(text.parse::<Signer>().unwrap_err(), SignerError::Forged);
        assert_eq!("hello".parse::<Signer>().unwrap_err(), SignerError::Prefix);
        let text = signer().to_secret_text();
        assert_eq!(text[..text.len() - 2].parse::<Signer>().unwrap_err(), SignerError::Damaged);
    }

    #[test]
    fn a_huge_credential_is_not_read() {
        let bytes = vec![1; CREDENTIAL_BYTES_MAX + 1];
        let by_root = root().sign(SignaturePurpose::Credential, &bytes);
        let error = SignedCredential { bytes, by_root }.verify(mesh());
        assert_eq!(error, Err(CredentialError::TooLarge(CREDENTIAL_BYTES_MAX + 1)));
    }

    #[test]
    fn older_credential_cannot_undo_a_revocation() {
        let (mut known, old) = (KnownCredentials::default(), signer().credential().clone());
        assert!(known.add(old.clone()));
        assert!(known.add(old.revocation()));
        assert!(!known.add(old.clone()));
        assert!(known.newest(&old).is_revoked());
    }

    #[test]
    fn the_number_of_known_keys_has_a_bound() {
        let mut known = KnownCredentials::default();
        let credential_for = |number: usize| {
            let mut key = KeyId([0; 32]);
            key.0[..8].copy_from_slice(&number.to_le_bytes());
            Credential { key, ..signer().credential().clone() }
        };
        assert!((0..CREDENTIALS_MAX).all(|number| known.add(credential_for(number))));
        assert!(!known.add(credential_for(CREDENTIALS_MAX)));
        assert!(known.add(credential_for(0).revocation()));
    }

    proptest! {
        #[test]
        fn any_flipped_bit_is_refused(bit in 0..signer().signed_credential.bytes.len() * 8) {
            let mut signed = signer().signed_credential;
            signed.bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(signed.verify(mesh()).is_err());
        }

        #[test]
        fn random_input_is_rejected(text: String, bytes: Vec<u8>) {
            prop_assert!(text.parse::<Signer>().is_err());
            prop_assert!(armor::encode(PREFIX, bytes).parse::<Signer>().is_err());
        }
    }
}
