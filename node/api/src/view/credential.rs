//! View of the keys that sign releases and operator commands.

use baton_mesh::trust::credential::{Credential, Permission, Scope};
use baton_protocol::node::Node;
use serde::{Deserialize, Serialize};

/// Credential of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CredentialView {
    /// Name of the key.
    pub name: String,
    /// Public key, which is its id.
    pub key: String,
    /// Number of the credential among those of the key.
    pub serial: u64,
    /// Services whose releases the key may sign; `None` for all.
    pub services: Option<Vec<String>>,
    /// Groups to which the key may deploy releases of these services.
    pub deployments: Vec<String>,
    /// Further rights of the key in these groups.
    pub permissions: Vec<Permission>,
    /// Groups about which the key may give every order; `None` for all groups and servers.
    pub groups: Option<Vec<String>>,
    /// Time after which the key signs nothing new, in seconds since 1970.
    pub expires: Option<u64>,
    /// Whether the key was revoked.
    pub is_revoked: bool,
}

/// Returns the names in a scope; `None` for all.
pub(super) fn scope_names<T: Ord + ToString>(scope: &Scope<T>) -> Option<Vec<String>> {
    match scope {
        Scope::All => None,
        Scope::Only(names) => Some(names.iter().map(ToString::to_string).collect()),
    }
}

/// Returns the credentials of all keys that have signed a release or were announced.
pub fn credentials(node: &Node) -> Vec<CredentialView> {
    let view = |credential: &Credential| CredentialView {
        name: credential.name.to_string(),
        key: credential.key.to_string(),
        serial: credential.serial,
        services: scope_names(&credential.rights.services),
        deployments: scope_names(&credential.rights.deployments).unwrap_or_default(),
        permissions: credential.rights.permissions.iter().copied().collect(),
        groups: scope_names(&credential.rights.groups),
        expires: credential.expires.map(|expires| expires.0),
        is_revoked: credential.is_revoked(),
    };
    let mut views: Vec<_> = node.cluster().credentials().iter().map(view).collect();
    views.sort_by(|a, b| (&a.name, &a.key).cmp(&(&b.name, &b.key)));
    views
}
