//! Files that say which mesh this node is in, and whether a mesh was founded from its data
//! directory.

use std::path::Path;

use baton_base::codec::{self, DecodeError};
use baton_base::id::{MeshId, MeshName, NodeId};
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::chain::{self, ChainError};
use baton_mesh::trust::token::MeshContacts;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use super::KeyError;
use super::file::{WriteMode, read, write_private};
use super::mesh_file_v1::is_mesh_file_v1;

/// Name of the file that says which mesh the node is in.
const MESH_FILE: &str = "mesh";

/// Name of the file that marks a directory from which a mesh was founded.
const FOUNDED_FILE: &str = "founded";

/// Why a mesh file is invalid.
#[derive(Debug, thiserror::Error)]
pub enum MeshFileError {
    /// The text is not that of a mesh file.
    #[error("cannot be read as a mesh file: {0}")]
    Malformed(String),
    #[error("the certificate cannot be read: {0}")]
    Certificate(#[from] DecodeError),
    /// The certificate does not prove membership.
    #[error("the certificate is not valid: {0}")]
    Chain(#[from] ChainError),
    /// The certificate belongs to another node.
    #[error("the certificate is for node {}, and node.key is node {}", .found.short(), .expected.short())]
    OtherNode {
        /// Node whose key is in the data directory.
        expected: NodeId,
        /// Node that the certificate names.
        found: NodeId,
    },
}

/// The mesh that the node belongs to, and the proof of its membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshFile {
    pub mesh: MeshId,
    pub name: MeshName,
    pub certificate: NodeCertificate,
    /// Voters and addresses of the token that the node joined with. A founder needs none.
    pub contacts: MeshContacts,
    /// Whether the mesh has admitted the node. Until then, a new join token can replace this file.
    pub is_admitted: bool,
}

/// The TOML form of [`MeshFile`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MeshFileToml {
    mesh: MeshId,
    name: MeshName,
    #[serde(default)]
    admitted: bool,
    /// Encoded certificate, in hexadecimal digits.
    certificate: String,
    contacts: MeshContacts,
}

impl MeshFile {
    /// Reads the file and checks that its certificate admits `node` to the mesh. Returns `None` if
    /// there is no file, because the node is in no mesh yet.
    ///
    /// # Errors
    /// The file cannot be read, is damaged, or belongs to another node.
    pub fn load(data_dir: &Path, node: NodeId) -> Result<Option<Self>, KeyError> {
        let path = data_dir.join(MESH_FILE);
        let Some((text, _)) = read(&path)? else { return Ok(None) };
        if is_mesh_file_v1(&text) {
            return Err(KeyError::FormatV1(data_dir.to_owned()));
        }
        Self::parse(&text, node).map(Some).map_err(|reason| KeyError::Mesh { path, reason })
    }

    /// Returns the ID of the mesh without checking the certificate, or `None` if there is no file.
    pub fn read_mesh_id(data_dir: &Path) -> Result<Option<MeshId>, KeyError> {
        let path = data_dir.join(MESH_FILE);
        let Some((text, _)) = read(&path)? else { return Ok(None) };
        let malformed =
            |error: toml::de::Error| MeshFileError::Malformed(error.message().to_owned());
        let parsed_file = toml::from_str::<MeshFileToml>(&text).map_err(malformed);
        parsed_file.map(|it| Some(it.mesh)).map_err(|reason| KeyError::Mesh { path, reason })
    }

    fn parse(text: &str, node: NodeId) -> Result<Self, MeshFileError> {
        let malformed =
            |error: toml::de::Error| MeshFileError::Malformed(error.message().to_owned());
        let MeshFileToml { mesh, name, contacts, admitted, certificate } =
            toml::from_str(text).map_err(malformed)?;
        let bytes = HEXLOWER
            .decode(certificate.as_bytes())
            .map_err(|error| MeshFileError::Malformed(format!("certificate: {error}")))?;
        let certificate: NodeCertificate = codec::decode(&bytes)?;
        chain::verify(mesh, &certificate)?;
        if certificate.node != node {
            return Err(MeshFileError::OtherNode { expected: node, found: certificate.node });
        }
        Ok(Self { mesh, name, certificate, contacts, is_admitted: admitted })
    }

    /// Writes the file, replacing any existing one.
    pub fn store(&self, data_dir: &Path) -> Result<(), KeyError> {
        let path = data_dir.join(MESH_FILE);
        let text = toml::to_string(&MeshFileToml {
            mesh: self.mesh,
            name: self.name.clone(),
            contacts: self.contacts.clone(),
            admitted: self.is_admitted,
            certificate: HEXLOWER.encode(&codec::encode(&self.certificate)),
        });
        let text = text.map_err(|error| KeyError::Mesh {
            path: path.clone(),
            reason: MeshFileError::Malformed(error.to_string()),
        })?;
        write_private(data_dir, &path, &format!("# Written by baton.\n{text}"), WriteMode::Replace)
    }
}

/// Records that the mesh has admitted the node with this certificate.
pub fn mark_admitted(data_dir: &Path, certificate: &NodeCertificate) -> Result<(), KeyError> {
    match MeshFile::load(data_dir, certificate.node)? {
        Some(file) if !file.is_admitted && file.certificate == *certificate => {
            MeshFile { is_admitted: true, ..file }.store(data_dir)
        }
        _ => Ok(()),
    }
}

/// Returns whether a mesh was founded from this directory, and its first log entries were written
/// to disk.
pub fn has_founded(data_dir: &Path) -> Result<bool, KeyError> {
    let path = data_dir.join(FOUNDED_FILE);
    path.try_exists().map_err(|error| KeyError::Io { path, verb: "read", error })
}

/// Records that a mesh was founded from this directory, so that it never founds a second one.
pub fn mark_founded(data_dir: &Path) -> Result<(), KeyError> {
    let text = "A mesh was founded from this directory; it is not founded again.\n";
    write_private(data_dir, &data_dir.join(FOUNDED_FILE), text, WriteMode::Replace)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use baton_base::id::LogIndex;
    use baton_mesh::trust::founder_certificate;
    use baton_mesh::trust::key::SecretKey;
    use baton_mesh::trust::token::KnownVoters;
    use tempfile::tempdir;

    use super::*;

    fn mesh_file(node: NodeId) -> MeshFile {
        let root = SecretKey::from_seed([1; 32]);
        let voters = KnownVoters { as_of: LogIndex(9), nodes: vec![node] };
        MeshFile {
            mesh: MeshId(root.public()),
            name: "prod".parse().unwrap(),
            certificate: founder_certificate(&root, [2; 32], node),
            contacts: MeshContacts { voters, addresses: vec!["10.0.0.1:7400".into()] },
            is_admitted: false,
        }
    }

    #[test]
    fn mesh_file_round_trips_and_can_be_replaced() {
        let dir = tempdir().unwrap();
        let node = NodeId([3; 32]);
        assert_eq!(MeshFile::load(dir.path(), node).unwrap(), None);
        let mut file = mesh_file(node);
        file.store(dir.path()).unwrap();
        assert_eq!(MeshFile::load(dir.path(), node).unwrap(), Some(file.clone()));
        file.contacts.addresses.push("web-2.example:7400".into());
        file.store(dir.path()).unwrap();
        assert_eq!(MeshFile::load(dir.path(), node).unwrap(), Some(file));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn foreign_or_truncated_mesh_file_is_rejected() {
        let dir = tempdir().unwrap();
        let node = NodeId([3; 32]);
        let file = mesh_file(node);
        file.store(dir.path()).unwrap();
        let path = dir.path().join("mesh");
        let text = fs::read_to_string(&path).unwrap();
        let load_error = |text: &str, node| {
            fs::write(&path, text).unwrap();
            match MeshFile::load(dir.path(), node) {
                Err(KeyError::Mesh { reason: why, .. }) => why,
                other => panic!("{other:?}"),
            }
        };
        assert!(matches!(load_error(&text, NodeId([4; 32])), MeshFileError::OtherNode { .. }));
        // Only the first occurrence, as the mesh's id is in the certificate too.
        let other = text.replacen(&file.mesh.to_string(), &"0".repeat(64), 1);
        assert!(matches!(
            load_error(&other, node),
            MeshFileError::Chain(ChainError::WrongMesh { .. })
        ));
        for end in [0, 1, text.len() / 2, text.len() - 3] {
            load_error(&text[..end], node);
        }
    }
}
