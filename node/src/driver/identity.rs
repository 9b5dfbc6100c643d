//! Loads the identity of this node and its mesh from the data directory, or creates it from a join
//! token.

use std::path::Path;

use baton_base::id::NodeId;
use baton_base::time::UnixTime;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::chain;
use baton_mesh::trust::credential::Signer;
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::JoinToken;

use crate::driver::NodeError;
use crate::join;
use crate::restore::former_mesh_dir;
use baton_host::config::Config;
use baton_host::keys::{self, KeyFile, MeshFile};

pub(super) struct NodeIdentity {
    pub(super) key: SecretKey,
    pub(super) node: NodeId,
    pub(super) mesh: MeshFile,
    /// Key that signs releases and operator commands, if the node has one.
    pub(super) signer: Option<Signer>,
}

/// Reads the stored identity, or creates one from the token in the config.
pub(super) fn load_or_join(config: &Config) -> Result<NodeIdentity, NodeError> {
    let dir: &Path = &config.data_dir;
    let key = keys::load_or_create(dir, KeyFile::Node)?;
    let node = NodeId(key.public());
    let token = config.token_file.as_ref().and_then(|file| file.token.as_ref());
    // A token that was left in the configuration must not lead back to a mesh whose root key may be
    // stolen.
    let token =
        config.token.as_ref().or(token).filter(|it| !former_mesh_dir(dir, it.mesh).exists());
    let mesh = match (MeshFile::load(dir, node)?, token) {
        (None, None) => {
            let missing_token_file =
                config.token_file.as_ref().map(|file| file.path.display().to_string());
            return Err(missing_token_file.map_or(NodeError::NoMesh, NodeError::NoTokenFile));
        }
        (Some(mesh), Some(token)) if !is_newer(token, &mesh) => mesh,
        (Some(mesh), None) => mesh,
        (_, Some(token)) => {
            let role = if config.witness { MemberRole::Witness } else { MemberRole::Member };
            join::join(dir, token, role)?
        }
    };
    let signer = keys::load_signer(dir, mesh.mesh)?;
    Ok(NodeIdentity { key, node, mesh, signer })
}

/// Returns whether the token in the config replaces the one that the node has tried so far. A token
/// that expires later counts as newer.
fn is_newer(token: &JoinToken, stored_mesh: &MeshFile) -> bool {
    let stored_expiry = chain::verify(stored_mesh.mesh, &stored_mesh.certificate)
        .map_or(UnixTime(0), |it| it.expires);
    !stored_mesh.is_admitted
        && token.verified_grant().is_ok_and(|grant| grant.expires > stored_expiry)
}

#[cfg(test)]
mod tests {
    use baton_base::id::LogIndex;
    use baton_mesh::trust::certificate::ServerRights;
    use baton_mesh::trust::token::{KnownVoters, MeshContacts, TokenTerms};
    use tempfile::tempdir;

    use super::*;

    #[test]
    fn newer_config_token_replaces_the_old_one_before_admission() {
        let dir = tempdir().unwrap();
        let root = SecretKey::from_seed([1; 32]);
        let addresses_with = |expires, address: &str| {
            let terms = TokenTerms {
                expires: UnixTime(expires),
                uses_max: 1,
                role: MemberRole::Member,
                rights: ServerRights::all(),
            };
            let voters = KnownVoters { as_of: LogIndex(1), nodes: vec![NodeId([7; 32])] };
            let contacts = MeshContacts { voters, addresses: vec![address.to_owned()] };
            let shop = "shop".parse().unwrap();
            let token = JoinToken::issue(&root, shop, [2; 32], terms, contacts);
            let file = dir.path().join("token");
            std::fs::write(&file, token.to_string()).unwrap();
            let flag = |key: &str| match key {
                "data_dir" => Some(dir.path().display().to_string()),
                "name" => Some("web1".to_owned()),
                "token_file" => Some(file.display().to_string()),
                _ => None,
            };
            let config = Config::load(None, |_| None, flag).unwrap();
            load_or_join(&config).unwrap().mesh.contacts.addresses
        };
        assert_eq!(addresses_with(10, "10.0.0.1:7400"), ["10.0.0.1:7400"]);
        assert_eq!(addresses_with(20, "10.0.0.2:7400"), ["10.0.0.2:7400"]);
        assert_eq!(addresses_with(10, "10.0.0.1:7400"), ["10.0.0.2:7400"], "that one is older");
    }
}
