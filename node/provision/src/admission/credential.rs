//! Issues keys that sign releases and operator commands, and extends their rights.

use std::str::FromStr;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, KeyName, MeshId};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::{Credential, Rights, Scope, SignedCredential, Signer};
use baton_mesh::trust::key::SecretKey;

use super::token;
use baton_api::context::{ClientContext, user_name};
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::request::CredentialRequest;
use baton_api::shell::suggest;
use baton_host::keys;

/// Makes a key with these rights, and announces it to the mesh.
pub async fn issue(
    context: &ClientContext,
    name: KeyName,
    mut rights: Rights,
    expires: Option<UnixTime>,
) -> Result<Signer, CommandError> {
    let root_key = token::mesh_key(context).await?;
    let key = SecretKey::from_seed(keys::random_seed().map_err(CommandError::error)?);
    let permissions = std::mem::take(&mut rights.permissions);
    let signer = Signer::issue(&root_key, key, name, rights, expires);
    let credential = match permissions.is_empty() {
        true => signer.signed_credential().clone(),
        false => {
            SignedCredential::issue(&root_key, &signer.credential().with_permissions(permissions))
        }
    };
    // Without this entry, the key could not be listed or revoked before its first use.
    announce(context, credential).await?;
    Ok(signer)
}

/// Allows a key that signs releases to deploy them to one more group. Returns `false` if it was
/// allowed already.
pub async fn grant_deploy(
    context: &ClientContext,
    key: KeyId,
    group: &GroupName,
) -> Result<bool, CommandError> {
    fn scope<T: Ord + FromStr>(names: Option<Vec<String>>) -> Scope<T> {
        names.map_or(Scope::All, |list| {
            Scope::Only(list.iter().filter_map(|it| it.parse().ok()).collect_set())
        })
    }
    let stored_credential =
        context.client.credentials().await?.into_iter().find(|it| it.key == key.to_string());
    let stored_credential = stored_credential.filter(|it| !it.is_revoked).ok_or_else(|| {
        CommandError::refused(format!(
            "the key of that server is revoked. Give it another: {}, and there baton key use",
            suggest(Fix::new_key("NAME"))
        ))
    })?;
    let (deployments, groups) =
        (scope(Some(stored_credential.deployments)), scope(stored_credential.groups));
    if deployments.contains(group) || groups.contains(group) {
        return Ok(false);
    }
    let (root_key, deployments) =
        (token::mesh_key(context).await?, deployments.union(Scope::Only([group.clone()].into())));
    let credential = Credential {
        mesh: MeshId(root_key.public()),
        key,
        name: stored_credential.name.parse().map_err(CommandError::error)?,
        serial: stored_credential.serial.saturating_add(1),
        expires: stored_credential.expires.map(UnixTime),
        rights: Rights {
            services: scope(stored_credential.services),
            deployments,
            groups,
            permissions: stored_credential.permissions.into_iter().collect_set(),
        },
    };
    announce(context, SignedCredential::issue(&root_key, &credential)).await.map(|()| true)
}

/// Announces a new credential, or its revocation, to the mesh.
pub async fn announce(
    context: &ClientContext,
    credential: SignedCredential,
) -> Result<(), CommandError> {
    let request = CredentialRequest { credential, person: user_name() };
    context.client.set_credential(&request).await.map(drop)
}
