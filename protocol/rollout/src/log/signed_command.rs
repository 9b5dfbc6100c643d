//! Signatures on commands. The submitting node signs every command, and an operator key also signs
//! each operator command. The leader can therefore delay or reject a command, but cannot forge or
//! change one.

use serde::{Deserialize, Serialize};

use super::command::ClusterCommand;
use baton_base::codec::{self, DecodeError, InnerFrame};
use baton_base::id::{LogIndex, MeshId, NodeId};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::{Credential, CredentialError, SignedCredential, Signer};
use baton_mesh::trust::key::{self, BadSignature, SecretKey, Signature, SignaturePurpose};

/// Keys with which a node signs its commands.
#[derive(Clone, Copy, Debug)]
pub struct CommandAuthor<'a> {
    /// Mesh that the commands are for.
    pub mesh: MeshId,
    /// Secret key of the node.
    pub key: &'a SecretKey,
    /// Operator key with which the node signs operator commands, if it has one.
    pub operator: Option<&'a Signer>,
}

/// The signed content: a command, and the node that submits it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandEnvelope {
    /// Mesh that the command is for.
    pub mesh: MeshId,
    pub by: NodeId,
    /// Number that the node gave to the request. The node finds the result in the log by this
    /// number.
    pub request_number: u64,
    /// Last log entry that the node had applied when the command was submitted. Limits how late a
    /// replay is accepted.
    pub applied_index: LogIndex,
    pub command: ClusterCommand,
}

/// An encoded [`CommandEnvelope`] with its signatures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedCommand {
    /// Encoded [`CommandEnvelope`].
    #[serde(with = "InnerFrame")]
    pub bytes: Vec<u8>,
    /// Signature of `bytes` by the node.
    pub node_signature: Signature,
    /// Signature of `bytes` by an operator key, for operator commands.
    pub operator_signature: Option<OperatorSignature>,
}

/// Signature of an operator, with the credential that gives the key its rights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorSignature {
    /// Credential of the operator's key.
    pub credential: SignedCredential,
    /// Signature by that key.
    pub signature: Signature,
}

/// A command that a node has drafted and an operator outside the mesh has signed. The node's own
/// signature is still missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternallySignedCommand {
    /// Encoded [`CommandEnvelope`].
    #[serde(rename = "statement", with = "serde_bytes")]
    pub envelope_bytes: Vec<u8>,
    /// Signature of the operator.
    #[serde(rename = "by_operator")]
    pub operator_signature: OperatorSignature,
}

impl ExternallySignedCommand {
    /// Signs an encoded [`CommandEnvelope`]. The caller must have checked that it holds the
    /// intended command.
    pub fn sign(operator: &Signer, envelope_bytes: Vec<u8>) -> Self {
        Self {
            operator_signature: OperatorSignature::sign(operator, &envelope_bytes),
            envelope_bytes,
        }
    }

    /// Checks the operator's signature, and returns the command with the operator's credential.
    pub fn verify(
        &self,
        mesh: MeshId,
    ) -> Result<(CommandEnvelope, Credential), VerifyCommandError> {
        let credential = self.operator_signature.verify(mesh, &self.envelope_bytes)?;
        let envelope: CommandEnvelope = codec::decode(&self.envelope_bytes)?;
        let is_for_mesh = envelope.mesh == mesh;
        is_for_mesh
            .then_some((envelope, credential))
            .ok_or(VerifyCommandError::Forged(BadSignature))
    }
}

impl OperatorSignature {
    fn sign(operator: &Signer, envelope_bytes: &[u8]) -> Self {
        let credential = operator.signed_credential().clone();
        Self { credential, signature: operator.sign_operator_command(envelope_bytes) }
    }

    /// Checks the signature of an encoded envelope, and returns the credential of its key.
    fn verify(
        &self,
        mesh: MeshId,
        envelope_bytes: &[u8],
    ) -> Result<Credential, VerifyCommandError> {
        let credential = self.credential.verify(mesh)?;
        key::verify(
            &credential.key.0,
            SignaturePurpose::OperatorCommand,
            envelope_bytes,
            &self.signature,
        )?;
        Ok(credential)
    }
}

/// Reason why the authors of a command cannot be verified.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyCommandError {
    /// Bytes that are no command of this version.
    #[error("the command cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    /// Signature that is not valid.
    #[error("the command is forged: {0}")]
    Forged(#[from] BadSignature),
    /// Credential that is not valid.
    #[error(transparent)]
    Credential(#[from] CredentialError),
}

impl SignedCommand {
    /// Signs a command. Only an operator command also gets the operator's signature.
    pub fn sign(
        author: CommandAuthor<'_>,
        request_number: u64,
        applied_index: LogIndex,
        command: ClusterCommand,
    ) -> Self {
        let (mesh, by) = (author.mesh, NodeId(author.key.public()));
        let needs_operator = command.needs_operator(by);
        let bytes =
            codec::encode(&CommandEnvelope { mesh, by, request_number, applied_index, command });
        let operator = author.operator.filter(|_| needs_operator);
        let operator_signature = operator.map(|signer| OperatorSignature::sign(signer, &bytes));
        Self {
            node_signature: author.key.sign(SignaturePurpose::Command, &bytes),
            operator_signature,
            bytes,
        }
    }

    /// Decodes the command without checking its signatures.
    pub fn envelope(&self) -> Result<CommandEnvelope, DecodeError> {
        codec::decode(&self.bytes)
    }

    /// Checks the signatures, and returns the command with the operator's credential, if any.
    /// [`ClusterState::check_author`](crate::state::ClusterState::check_author) checks the
    /// rights.
    pub fn verify(&self) -> Result<(CommandEnvelope, Option<Credential>), VerifyCommandError> {
        let envelope = self.envelope()?;
        key::verify(&envelope.by.0, SignaturePurpose::Command, &self.bytes, &self.node_signature)?;
        let Some(operator) = &self.operator_signature else { return Ok((envelope, None)) };
        let credential = operator.verify(envelope.mesh, &self.bytes)?;
        Ok((envelope, Some(credential)))
    }
}

/// Signed command as the leader has put it into the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCommand {
    /// Command of a node.
    pub signed: SignedCommand,
    /// Time by the leader's wall clock, for the audit log and for expiry dates.
    pub at: UnixTime,
    /// Why the leader rejects the command, for reasons that the cluster state does not show. The
    /// rejection is in the log so that a request that was sent twice gets only one result.
    pub rejection: Option<String>,
}

/// Command in the log whose signatures are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedCommand {
    /// Mesh that the command is for.
    pub mesh: MeshId,
    pub by: NodeId,
    /// Number that the node gave to the request.
    pub request_number: u64,
    /// Last log entry that the node had applied when the command was submitted.
    pub applied_index: LogIndex,
    /// Credential of the operator key that signed the command.
    pub operator: Option<Credential>,
    pub command: ClusterCommand,
    /// Hash of the encoded envelope that the authors have signed.
    pub hash: [u8; 32],
    /// Time by the leader's wall clock.
    pub at: UnixTime,
    /// Reason why the leader rejects the command.
    pub rejection: Option<String>,
}

impl VerifiedCommand {
    /// Decodes a command from the log, and checks its signatures.
    pub fn read(bytes: &[u8]) -> Result<Self, VerifyCommandError> {
        let LogCommand { signed, at, rejection: refusal } = codec::decode(bytes)?;
        let hash = *blake3::hash(&signed.bytes).as_bytes();
        let (
            CommandEnvelope { mesh, by, request_number: request, applied_index: after, command },
            operator,
        ) = signed.verify()?;
        Ok(Self {
            mesh,
            by,
            request_number: request,
            applied_index: after,
            operator,
            command,
            hash,
            at,
            rejection: refusal,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::test_signer;
    use baton_base::id::Incarnation;

    fn command() -> ClusterCommand {
        ClusterCommand::Live { incarnation: Incarnation(7) }
    }

    fn operator_command() -> ClusterCommand {
        let (group, change) = ("web".parse().unwrap(), Default::default());
        ClusterCommand::SetGroupV7(crate::group::stored_v7::SetGroup {
            group,
            change,
            person: "ann".to_owned(),
        })
    }

    fn sign(command: ClusterCommand) -> SignedCommand {
        let (root, operator) = test_signer();
        let (mesh, key) = (MeshId(root.public()), SecretKey::from_seed([1; 32]));
        let author = CommandAuthor { mesh, key: &key, operator: Some(&operator) };
        SignedCommand::sign(author, 5, LogIndex(9), command)
    }

    #[test]
    fn verify_returns_the_command_and_its_authors() {
        let (statement, operator) = sign(command()).verify().unwrap();
        assert_eq!((statement.command, statement.request_number), (command(), 5));
        assert_eq!(operator, None, "only orders have an operator");
        let (statement, operator) = sign(operator_command()).verify().unwrap();
        assert_eq!(statement.by, NodeId(SecretKey::from_seed([1; 32]).public()));
        assert_eq!(operator.unwrap().name.as_str(), "ann");
    }

    #[test]
    fn tampered_command_or_swapped_signature_is_rejected() {
        let whole = sign(operator_command());
        let mut changed = whole.clone();
        *changed.bytes.last_mut().unwrap() ^= 1;
        assert!(changed.verify().is_err());
        // The signature of a node is not that of an operator, and the other way round.
        let mut swapped = whole.clone();
        swapped.node_signature = whole.operator_signature.clone().unwrap().signature;
        assert_eq!(swapped.verify(), Err(VerifyCommandError::Forged(BadSignature)));
        let mut stolen = sign(ClusterCommand::Live { incarnation: Incarnation(8) });
        stolen.operator_signature = whole.operator_signature;
        assert_eq!(stolen.verify(), Err(VerifyCommandError::Forged(BadSignature)));
    }
}
