//! Joining a mesh: stores the certificate from a join token, with which the node then requests
//! admission.

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::{MeshName, NodeId};
use baton_files::remove::remove_file_if_exists;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::token::{JoinToken, TokenError};

use crate::state_db::STATE_FILE;
use baton_host::keys::{self, KeyError, KeyFile, MeshFile};

/// Reason why a token was rejected. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("this server is a member of mesh {0} already; nothing was changed")]
    AlreadyMember(MeshName),
    /// The token is not valid for this role.
    #[error("the join token: {0}")]
    Token(#[from] TokenError),
    /// Keys or the mesh file cannot be used.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The state of another mesh cannot be removed.
    #[error("{path} belongs to another mesh and cannot be removed: {error}")]
    State { path: PathBuf, error: io::Error },
}

/// Stores the certificate from a token. It replaces an earlier token that never led to membership.
/// The daemon requests admission at its next start.
pub fn join(data_dir: &Path, token: &JoinToken, role: MemberRole) -> Result<MeshFile, JoinError> {
    let node = NodeId(keys::load_or_create(data_dir, KeyFile::Node)?.public());
    let certificate = token.certify(node, role)?;
    if let Some(stored_mesh) = MeshFile::load(data_dir, node)? {
        if stored_mesh.is_admitted && stored_mesh.mesh == token.mesh {
            return refresh_contacts(data_dir, stored_mesh, token);
        }
        if stored_mesh.is_admitted {
            return Err(JoinError::AlreadyMember(stored_mesh.name));
        }
        if stored_mesh.mesh != token.mesh {
            remove_state(data_dir)?;
        }
    }
    let mesh = MeshFile {
        mesh: token.mesh,
        name: token.mesh_name.clone(),
        certificate,
        contacts: token.contacts.clone(),
        is_admitted: false,
    };
    mesh.store(data_dir)?;
    Ok(mesh)
}

/// Gives a member the token's newer voters, so that it finds its mesh again after a long absence.
/// Its membership does not change.
fn refresh_contacts(
    data_dir: &Path,
    file: MeshFile,
    token: &JoinToken,
) -> Result<MeshFile, JoinError> {
    if token.contacts.voters.as_of <= file.contacts.voters.as_of {
        return Err(JoinError::AlreadyMember(file.name));
    }
    let file = MeshFile { contacts: token.contacts.clone(), ..file };
    file.store(data_dir)?;
    Ok(file)
}

/// Removes the state of a mesh that never admitted the node, so that it is not mistaken for the
/// state of the new mesh.
fn remove_state(data_dir: &Path) -> Result<(), JoinError> {
    let path = data_dir.join(STATE_FILE);
    remove_file_if_exists(&path).map_err(|error| JoinError::State { path, error })
}

#[cfg(test)]
mod tests {
    use baton_base::id::LogIndex;
    use baton_base::time::UnixTime;
    use baton_mesh::trust::certificate::ServerRights;
    use baton_mesh::trust::key::SecretKey;
    use baton_mesh::trust::token::{KnownVoters, MeshContacts, TokenTerms};
    use tempfile::tempdir;

    use super::*;

    fn token(mesh: u8, secret: u8) -> JoinToken {
        let (root, name) = (SecretKey::from_seed([mesh; 32]), format!("mesh{mesh}"));
        let terms = TokenTerms {
            expires: UnixTime(u64::MAX),
            uses_max: 1,
            role: MemberRole::Member,
            rights: ServerRights::all(),
        };
        let addresses = vec![format!("10.0.0.{secret}:7400")];
        let voters =
            KnownVoters { as_of: LogIndex(u64::from(secret)), nodes: vec![NodeId([7; 32])] };
        let contacts = MeshContacts { voters, addresses };
        JoinToken::issue(&root, name.parse().unwrap(), [secret; 32], terms, contacts)
    }

    #[test]
    fn new_token_replaces_the_old_one_only_before_admission() {
        let dir = tempdir().unwrap();
        let state = dir.path().join(STATE_FILE);
        join(dir.path(), &token(1, 2), MemberRole::Member).unwrap();
        std::fs::write(&state, "").unwrap();
        let second = join(dir.path(), &token(1, 3), MemberRole::Member).unwrap();
        assert_eq!(second.contacts.addresses, ["10.0.0.3:7400"]);
        assert!(state.exists(), "the same mesh");
        let other = join(dir.path(), &token(4, 5), MemberRole::Member).unwrap();
        assert!(!state.exists(), "another mesh");

        keys::mark_admitted(dir.path(), &second.certificate).unwrap();
        join(dir.path(), &token(4, 5), MemberRole::Member).unwrap();
        keys::mark_admitted(dir.path(), &other.certificate).unwrap();
        let refused = join(dir.path(), &token(1, 3), MemberRole::Member).unwrap_err();
        assert!(matches!(refused, JoinError::AlreadyMember(name) if name.as_str() == "mesh4"));

        let again = join(dir.path(), &token(4, 6), MemberRole::Member).unwrap();
        assert_eq!(again.contacts.voters.as_of, LogIndex(6), "a member learns of new voters");
        assert_eq!((again.certificate, again.is_admitted), (other.certificate, true));
    }
}
