//! Join tokens: one line of text that admits new servers to a mesh.
//!
//! A token holds a secret key and a grant: the statement of what the token allows, which the mesh's
//! root key has signed.

use core::fmt;
use core::str::FromStr;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::trust::armor::{self, ArmorError};
use crate::trust::certificate::{
    MemberRole, NodeCertificate, ServerRights, SignedGrant, TokenGrant,
};
use crate::trust::chain::{self, ChainError};
use crate::trust::format_v1;
use crate::trust::key::Signature;
use crate::trust::key::{SecretKey, SignaturePurpose};
use baton_base::codec::{self, DecodeError};
use baton_base::id::{KeyId, LogIndex, MeshId, MeshName, NodeId};
use baton_base::time::UnixTime;

/// How long a token is valid, unless the admin names another time.
pub const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);
/// Prefix of every token's text.
const PREFIX: &str = "btn1.";
/// Maximum length of the text in bytes, enough for all addresses at their longest.
const TEXT_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of addresses in a token. A joining node needs one that responds; the others are
/// spares.
pub const TOKEN_ADDRESSES_MAX: usize = 16;
/// Maximum number of voters in a token: the most that a mesh has, plus as many replacements.
pub const TOKEN_VOTERS_MAX: usize = 10;
/// Maximum length of an address in bytes: the longest DNS name, a colon and a port.
pub const TOKEN_ADDRESS_BYTES_MAX: usize = 260;

/// Reason why a token cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text does not start with the prefix of a join token.
    #[error("this is not a join token: join tokens start with \"{PREFIX}\"")]
    Prefix,
    /// Characters are wrong or missing.
    #[error("the token is incomplete or mistyped")]
    Checksum,
    /// The checksum is right, but the content cannot be decoded.
    #[error("the token cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    /// Token in format 1.
    #[error("the token is from before baton migrate; make a new one with baton token")]
    FormatV1,
    /// Grant that the root key of the mesh did not sign.
    #[error("the token is forged: {0}")]
    Chain(#[from] ChainError),
    /// Secret that belongs to another grant.
    #[error("the token is forged: its secret is not the one that its grant names")]
    Secret,
    /// Too many or too long addresses.
    #[error(
        "a token holds at most {TOKEN_ADDRESSES_MAX} addresses of {TOKEN_ADDRESS_BYTES_MAX} bytes"
    )]
    Addresses,
    /// Too many voters, or none, so that the joining node could trust nobody.
    #[error("a token names 1 to {TOKEN_VOTERS_MAX} voters, but this one names {0}")]
    Voters(usize),
    /// Role that the token may not give.
    #[error("a token for the role {granted:?} cannot admit a node as {asked:?}")]
    Role {
        /// Role that the token gives.
        granted: MemberRole,
        /// Requested role.
        asked: MemberRole,
    },
}

/// Join token. Whoever has one can join the mesh, until the token expires or is used up.
#[derive(Clone, Debug)]
pub struct JoinToken {
    /// Mesh that the token admits nodes to.
    pub mesh: MeshId,
    /// Name of the mesh, for display.
    pub mesh_name: MeshName,
    /// Encoded [`TokenGrant`].
    pub grant: Vec<u8>,
    /// Signature of `grant` by the root key.
    pub by_root: Signature,
    /// Key that signs the certificates of admitted nodes.
    pub secret: SecretKey,
    /// Addresses and voters of the mesh, for the joining node.
    pub contacts: MeshContacts,
}

/// Addresses and voters of a mesh, as they were when the token was made.
///
/// Anybody who has ever had a token can show a valid certificate. So a joining node accepts the
/// state of the mesh only from the voters that its token names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshContacts {
    /// Addresses of the voters, as `host:port`.
    pub addresses: Vec<String>,
    /// Voters of the mesh.
    pub voters: KnownVoters,
}

/// Voters at one index of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownVoters {
    /// Log index. A node that has this entry knows the voters from its own state.
    pub as_of: LogIndex,
    /// Nodes that were voters at that index.
    pub nodes: Vec<NodeId>,
}

impl KnownVoters {
    /// Returns whether these voters are newer than the state of a node that has applied the log up
    /// to `applied_index`.
    pub fn are_newer_than(&self, applied_index: LogIndex) -> bool {
        applied_index < self.as_of
    }

    /// Returns whether a node that has applied the log up to `applied_index` must trust `node` as a
    /// voter.
    pub fn vouch_for(&self, node: NodeId, applied_index: LogIndex) -> bool {
        self.are_newer_than(applied_index) && self.nodes.contains(&node)
    }
}

/// Conditions of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenTerms {
    /// Time after which the token admits nobody.
    pub expires: UnixTime,
    /// Maximum number of nodes that the token may admit.
    pub uses_max: u32,
    /// Role that the admitted nodes get.
    pub role: MemberRole,
    /// Groups in which the admitted nodes may take part.
    pub rights: ServerRights,
}

/// Content of a token in text form. The mesh id is inside the grant.
#[derive(Serialize, Deserialize)]
struct TokenBody {
    mesh_name: MeshName,
    grant: Vec<u8>,
    by_root: Signature,
    seed: [u8; 32],
    contacts: MeshContacts,
}

impl JoinToken {
    /// Creates a token. `token_secret` is 32 new random bytes. Addresses that are too long are
    /// dropped, and so are voters and addresses beyond the limits of a token.
    pub fn issue(
        root: &SecretKey,
        mesh_name: MeshName,
        token_secret: [u8; 32],
        terms: TokenTerms,
        mut contacts: MeshContacts,
    ) -> Self {
        let TokenTerms { expires, uses_max: uses, role, rights } = terms;
        contacts.voters.nodes.truncate(TOKEN_VOTERS_MAX);
        contacts.addresses.retain(|address| address.len() <= TOKEN_ADDRESS_BYTES_MAX);
        contacts.addresses.truncate(TOKEN_ADDRESSES_MAX);
        let mesh = MeshId(root.public());
        let secret = SecretKey::from_seed(token_secret);
        let token = KeyId(secret.public());
        let grant =
            codec::encode(&TokenGrant { mesh, token, expires, uses_max: uses, role, rights });
        let by_root = root.sign(SignaturePurpose::Grant, &grant);
        Self { mesh, mesh_name, grant, by_root, secret, contacts }
    }

    /// Returns the certificate with which a node joins.
    ///
    /// # Errors
    /// The token may not give this role, or is not valid.
    pub fn certify(&self, node: NodeId, role: MemberRole) -> Result<NodeCertificate, TokenError> {
        let granted = self.verified_grant()?.role;
        if !granted.may_admit(role) {
            return Err(TokenError::Role { granted, asked: role });
        }
        Ok(chain::issue_certificate(&self.grant, &self.by_root, &self.secret, node, role))
    }

    /// Returns the grant, which says what the token allows.
    ///
    /// # Errors
    /// The root key did not sign the grant, or the secret belongs to another grant.
    pub fn verified_grant(&self) -> Result<TokenGrant, TokenError> {
        let grant = chain::verify_grant(self.mesh, &self.grant, &self.by_root)?;
        if grant.token.0 != self.secret.public() {
            return Err(TokenError::Secret);
        }
        Ok(grant)
    }

    /// Returns the signed grant, with which the mesh registers the token.
    pub fn signed_grant(&self) -> SignedGrant {
        SignedGrant { bytes: self.grant.clone(), by_root: self.by_root.clone() }
    }

    fn from_body(body: TokenBody) -> Result<Self, TokenError> {
        let TokenBody { mesh_name, grant, by_root, seed, contacts } = body;
        let MeshContacts { voters, addresses } = &contacts;
        if !(1..=TOKEN_VOTERS_MAX).contains(&voters.nodes.len()) {
            return Err(TokenError::Voters(voters.nodes.len()));
        }
        let too_long = |address: &String| address.len() > TOKEN_ADDRESS_BYTES_MAX;
        if addresses.len() > TOKEN_ADDRESSES_MAX || addresses.iter().any(too_long) {
            return Err(TokenError::Addresses);
        }
        let mesh = codec::decode::<TokenGrant>(&grant)?.mesh;
        let secret = SecretKey::from_seed(seed);
        let token = Self { mesh, mesh_name, grant, by_root, secret, contacts };
        token.verified_grant()?;
        Ok(token)
    }
}

/// Creates the certificate of a mesh's first node (the founder), which no join token admits.
///
/// `token_secret` is 32 new random bytes, which must be discarded afterwards. If they leak, they
/// still admit nobody, because the grant is expired from the start. The founder is not affected:
/// the leader checks the expiry only when a node requests admission, and a certificate itself never
/// expires.
pub fn founder_certificate(
    root: &SecretKey,
    token_secret: [u8; 32],
    node: NodeId,
) -> NodeCertificate {
    let secret = SecretKey::from_seed(token_secret);
    let grant = codec::encode(&TokenGrant {
        mesh: MeshId(root.public()),
        token: KeyId(secret.public()),
        expires: UnixTime(0),
        uses_max: 1,
        role: MemberRole::Member,
        rights: ServerRights::all(),
    });
    let by_root = root.sign(SignaturePurpose::Grant, &grant);
    chain::issue_certificate(&grant, &by_root, &secret, node, MemberRole::Member)
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = TokenBody {
            mesh_name: self.mesh_name.clone(),
            grant: self.grant.clone(),
            by_root: self.by_root.clone(),
            seed: self.secret.seed(),
            contacts: self.contacts.clone(),
        };
        f.write_str(&armor::encode(PREFIX, codec::encode(&body)))
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    /// Parses the text of a token. Surrounding white space is ignored.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let body = armor::decode(PREFIX, text, TEXT_BYTES_MAX).map_err(|error| match error {
            ArmorError::Prefix => TokenError::Prefix,
            ArmorError::Damaged => TokenError::Checksum,
        })?;
        let decode_result = codec::decode(&body);
        Self::from_body(decode_result.map_err(|error| match format_v1::is_token(&body) {
            true => TokenError::FormatV1,
            false => error.into(),
        })?)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn token(role: MemberRole) -> JoinToken {
        let root = SecretKey::from_seed([1; 32]);
        let addresses = vec!["10.0.0.1:7400".into(), "web-1.example:7400".into()];
        let contacts = MeshContacts { voters: voters(1), addresses };
        let terms = TokenTerms {
            expires: UnixTime(1_800_000_000),
            uses_max: 3,
            role,
            rights: ServerRights::all(),
        };
        JoinToken::issue(&root, "prod".parse().unwrap(), [2; 32], terms, contacts)
    }

    fn voters(count: usize) -> KnownVoters {
        KnownVoters { as_of: LogIndex(9), nodes: vec![NodeId([7; 32]); count] }
    }

    fn text_of(body: &TokenBody) -> String {
        armor::encode(PREFIX, codec::encode(body))
    }

    fn body() -> TokenBody {
        let token = token(MemberRole::Member);
        TokenBody {
            mesh_name: token.mesh_name,
            grant: token.grant,
            by_root: token.by_root,
            seed: [2; 32],
            contacts: token.contacts,
        }
    }

    #[test]
    fn token_round_trips_through_text_and_admits_a_node() {
        let read: JoinToken = format!("  {}\n", token(MemberRole::Member)).parse().unwrap();
        assert_eq!(read.mesh_name.as_str(), "prod");
        assert_eq!(read.contacts, token(MemberRole::Member).contacts);
        let cert = read.certify(NodeId([3; 32]), MemberRole::Member).unwrap();
        let mesh = MeshId(SecretKey::from_seed([1; 32]).public());
        let grant = chain::verify(mesh, &cert).unwrap();
        assert_eq!((grant.uses_max, grant.expires), (3, UnixTime(1_800_000_000)));
    }

    #[test]
    fn witness_token_cannot_admit_a_member() {
        let error =
            token(MemberRole::Witness).certify(NodeId([3; 32]), MemberRole::Member).unwrap_err();
        assert_eq!(
            error,
            TokenError::Role { granted: MemberRole::Witness, asked: MemberRole::Member }
        );
        assert!(token(MemberRole::Member).certify(NodeId([3; 32]), MemberRole::Witness).is_ok());
    }

    #[test]
    fn a_stolen_grant_without_its_secret_is_refused() {
        let stolen = text_of(&TokenBody { seed: [9; 32], ..body() });
        assert_eq!(stolen.parse::<JoinToken>().unwrap_err(), TokenError::Secret);
    }

    #[test]
    fn tampered_grant_is_rejected() {
        let mut grant: TokenGrant = codec::decode(&body().grant).unwrap();
        grant.uses_max = 1_000;
        let tampered = text_of(&TokenBody { grant: codec::encode(&grant), ..body() });
        let forged = TokenError::Chain(ChainError::ForgedGrant);
        assert_eq!(tampered.parse::<JoinToken>().unwrap_err(), forged);
    }

    #[test]
    fn voters_and_addresses_are_limited_when_issuing_and_parsing() {
        let error = |count: usize, addresses: Vec<String>| {
            let contacts = MeshContacts { voters: voters(count), addresses };
            text_of(&TokenBody { contacts, ..body() }).parse::<JoinToken>().unwrap_err()
        };
        assert_eq!(error(1, vec!["a:1".into(); 17]), TokenError::Addresses);
        assert_eq!(error(1, vec!["a".repeat(261)]), TokenError::Addresses);
        assert_eq!(error(0, Vec::new()), TokenError::Voters(0));
        assert_eq!(error(11, Vec::new()), TokenError::Voters(11));
        let root = SecretKey::from_seed([1; 32]);
        let name = "x".repeat(64).parse().unwrap();
        let terms = TokenTerms {
            expires: UnixTime(u64::MAX),
            uses_max: u32::MAX,
            role: MemberRole::Member,
            rights: ServerRights::all(),
        };
        let contacts = MeshContacts { voters: voters(40), addresses: vec!["a".repeat(260); 40] };
        let full = JoinToken::issue(&root, name, [2; 32], terms, contacts);
        let read: JoinToken = full.to_string().parse().unwrap();
        assert_eq!((read.contacts.voters.nodes.len(), read.contacts.addresses.len()), (10, 16));
    }

    #[test]
    fn wrong_prefix_and_truncated_text_get_specific_errors() {
        let text = token(MemberRole::Member).to_string();
        assert_eq!("hello".parse::<JoinToken>().unwrap_err(), TokenError::Prefix);
        assert_eq!("btn1.".parse::<JoinToken>().unwrap_err(), TokenError::Checksum);
        let cut = text[..text.len() - 3].parse::<JoinToken>().unwrap_err();
        assert_eq!(cut.to_string(), "the token is incomplete or mistyped");
    }

    #[test]
    fn debug_output_hides_the_token_secret() {
        let shown = format!("{:?}", token(MemberRole::Member));
        assert!(shown.contains("SecretKey(..)"));
    }

    #[test]
    fn golden_text() {
        let golden = include_str!("../../../golden/trust-token.txt");
        assert_eq!(token(MemberRole::Member).to_string(), golden.trim());
        let read: JoinToken = golden.parse().unwrap();
        assert_eq!(read.verified_grant(), token(MemberRole::Member).verified_grant());
    }

    #[test]
    fn the_founders_grant_lets_nobody_else_in() {
        let cert = founder_certificate(&SecretKey::from_seed([1; 32]), [2; 32], NodeId([3; 32]));
        let mesh = MeshId(SecretKey::from_seed([1; 32]).public());
        assert!(chain::verify(mesh, &cert).unwrap().is_expired_at(UnixTime(1)));
    }

    proptest! {
        #[test]
        fn any_flipped_bit_is_refused(bit in 0..token(MemberRole::Member).to_string().len() * 8) {
            let mut bytes = token(MemberRole::Member).to_string().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let read = String::from_utf8(bytes).ok().map(|text| text.parse::<JoinToken>());
            prop_assert!(read.is_none_or(|read| read.is_err()));
        }

        #[test]
        fn random_input_is_rejected(text: String, bytes: Vec<u8>) {
            prop_assert!(text.parse::<JoinToken>().is_err());
            prop_assert!(armor::encode(PREFIX, bytes).parse::<JoinToken>().is_err());
        }
    }
}
