//! Option `--builder` of `baton group create`: a server that builds the releases of a group, and need not run them.

use baton_api::exit::CommandError;
use baton_base::id::{GroupName, KeyId, NodeName};
use baton_mesh::trust::credential::{Rights, Scope};

use crate::options::shared::Shared;
use crate::provision::preparation::{self, Server};
use crate::ssh::mesh::{Mesh, Step};
use crate::ssh::setup::server::replace_key;
use crate::ssh::setup::{Connected, Servers};

/// Word that takes the builder from a group.
pub(super) const NONE: &str = "none";

/// Logs in to the builder, which is either a member of the mesh or a new machine. Changes nothing.
pub(super) async fn enter(
    shared: &Shared,
    mesh: &Mesh,
    group: &GroupName,
    host: &str,
) -> Result<(Option<Server>, Option<Connected>), CommandError> {
    let is_member = mesh.nodes().await?.iter().any(|it| it.name == host);
    Ok(match host.parse::<NodeName>() {
        Ok(name) if is_member => {
            (preparation::members(shared, mesh, group, &[name]).await?.pop(), None)
        }
        _ => {
            (None, Some(Servers::newcomers(shared, mesh, vec![host.to_owned()], Vec::new()).await?))
        }
    })
}

/// Installs baton on a new builder, and lets it into the mesh.
pub(super) async fn admit(
    shared: &Shared,
    mesh: &Mesh,
    new: Connected,
) -> Result<Server, CommandError> {
    let added = new.with_keys(false).add(shared, mesh).await?.pop();
    let (name, access) =
        added.ok_or_else(|| CommandError::error("the builder has not joined the mesh"))?;
    Ok(Server { name: name.to_string(), access, reloads: false })
}

/// Lets the builder sign its releases, and deploy them to this group. It keeps the rights that it has.
pub(super) async fn authorize(
    shared: &Shared,
    mesh: &Mesh,
    group: &GroupName,
    builder: &Server,
) -> Result<(), CommandError> {
    let own: Option<(KeyId, Rights)> = builder.access.take(Step::OwnKey).await?;
    match (own, &builder.access) {
        (Some((key, rights)), _) if !rights.services.is_empty() => {
            if mesh.take(Step::LetDeploy(key, group.clone())).await? {
                shared.tell(|| format!("{}: its key may deploy to {group}, too", builder.name));
            }
        }
        // A daemon signs releases only if the file with its key says so.
        (own, Mesh::There(server)) => {
            let groups = own.map_or_else(Scope::nothing, |(_, rights)| rights.groups);
            let rights = Rights {
                groups,
                ..Rights::deployer(Scope::All, Scope::Only([group.clone()].into()))
            };
            replace_key(mesh, server, rights.clone()).await?;
            shared.tell(|| {
                baton_api::with_current_names(format!(
                    "{}: has a new key, which signs {rights}",
                    builder.name
                ))
            });
        }
        (_, Mesh::Here(_)) => {
            return Err(CommandError::refused(
                "this server signs no releases. Run this command on the server that founded the mesh. If that server is lost: baton recover",
            ));
        }
    }
    Ok(())
}
