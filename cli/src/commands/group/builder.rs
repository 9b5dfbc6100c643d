//! The `--builder` option of `baton group create` and `set`. A builder is a server that builds the
//! releases of a group, and need not run them.

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::{GroupName, NodeName};
use baton_mesh::trust::credential::{Rights, Scope};

use crate::options::global::GlobalOptions;
use crate::provision::root;
use crate::provision::servers::{self, ProvisionTarget};
use crate::provision::setup::server::replace_key;
use crate::provision::setup::{ServerSetup, SetupOptions};

/// Value of `--builder` that removes the group's builder.
pub(super) const NO_BUILDER: &str = "none";

/// Logs in to the builder, and changes nothing. Returns either the server, if it is a member of the
/// mesh, or the connection to a new machine.
pub(super) async fn log_in(
    globals: &GlobalOptions,
    group: &GroupName,
    host: &str,
) -> Result<(Option<ProvisionTarget>, Option<ServerSetup>), CommandError> {
    let is_member = globals.client().nodes().await?.iter().any(|it| it.name == host);
    Ok(match host.parse::<NodeName>() {
        Ok(name) if is_member => {
            (servers::connect_members(globals, group, &[name]).await?.pop(), None)
        }
        _ => (
            None,
            Some(
                SetupOptions::connect_and_check(globals, vec![host.to_owned()], Vec::new()).await?,
            ),
        ),
    })
}

/// Installs baton on a new builder, and lets it into the mesh.
pub(super) async fn admit(
    globals: &GlobalOptions,
    setup: ServerSetup,
) -> Result<ProvisionTarget, CommandError> {
    let added_server = setup.with_keys(false).add(globals).await?.pop();
    let (name, access) =
        added_server.ok_or_else(|| CommandError::error("the builder has not joined the mesh"))?;
    Ok(ProvisionTarget { name: name.to_string(), access, needs_reload: false })
}

/// Gives the builder's key the rights to sign releases and to deploy them to `group`. The key keeps
/// its other rights.
pub(super) async fn authorize(
    globals: &GlobalOptions,
    group: &GroupName,
    builder: &ProvisionTarget,
) -> Result<(), CommandError> {
    let current_key = root::own_key(&builder.access).await?;
    match (current_key, &builder.access.server) {
        (Some((key, rights)), _) if !rights.services.is_empty() => {
            if root::grant_deploy(globals, key, group.clone()).await? {
                globals.print_progress(|| {
                    format!("{}: its key may deploy to {group}, too", builder.name)
                });
            }
        }
        // A daemon signs releases only if its key file grants that right, so the key must be
        // replaced.
        (current_key, Some(server)) => {
            let groups = current_key.map_or_else(Scope::nothing, |(_, rights)| rights.groups);
            let rights = Rights {
                groups,
                ..Rights::deployer(Scope::All, Scope::Only([group.clone()].into()))
            };
            replace_key(globals, server, rights.clone()).await?;
            globals.print_progress(|| {
                baton_api::with_current_names(format!(
                    "{}: has a new key, which signs {rights}",
                    builder.name
                ))
            });
        }
        (_, None) => {
            return Err(CommandError::refused(format!(
                "{} signs no releases. Run this command on the server that founded the mesh. If that server is lost: {}",
                globals.server_name(),
                suggest(Fix::recover())
            )));
        }
    }
    Ok(())
}
