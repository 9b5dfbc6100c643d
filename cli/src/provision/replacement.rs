//! Steps in the mesh for replacing a dead server with a new machine.

use baton_api::context::user_name;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::request::AdminRequest;
use baton_api::shell::suggest;
use baton_api::view::ServerRoles;
use baton_base::id::{GroupName, NodeName};

use crate::options::global::GlobalOptions;
use crate::provision::balancers;
use crate::provision::settings::{await_joined, await_serving};

/// The roles that a replacement server gets in one group.
pub struct RoleAssignment {
    pub group: GroupName,
    pub server: NodeName,
    pub serves: bool,
    pub balances: bool,
    pub builds: bool,
}

impl RoleAssignment {
    pub fn new(roles: &ServerRoles, group: &GroupName, server: &NodeName) -> Self {
        Self {
            group: group.clone(),
            server: server.clone(),
            serves: roles.serves.contains(group),
            balances: roles.balances.contains(group),
            builds: roles.builds.contains(group),
        }
    }

    /// Assigns the roles, and waits until they take effect. Returns the lines to print.
    pub async fn apply(&self, globals: &GlobalOptions) -> Result<Vec<String>, CommandError> {
        let (group, server_if) =
            (&self.group, |has_role: bool| Vec::from_iter(has_role.then(|| self.server.clone())));
        let (servers, new_balancers) = (server_if(self.serves), server_if(self.balances));
        baton_provision::document::edit(&globals.client(), group, |document| {
            document.servers.extend(servers.iter().cloned());
            document.balancers.extend(new_balancers.iter().cloned());
            document.builder = server_if(self.builds).pop().or(document.builder.take());
        })
        .await?;
        await_joined(globals, group, &servers).await?;
        let mut lines =
            Vec::from_iter(self.builds.then(|| format!("{} builds for {group}", self.server)));
        if self.balances
            || crate::provision::settings::fetch_group(globals, group)
                .await?
                .settings
                .behind
                .is_some()
        {
            lines.extend(balancers::finish_setup(globals, group, &new_balancers).await?);
        }
        if self.serves {
            lines.push(await_serving(globals, group, &servers).await?);
        }
        if self.balances {
            lines.extend(
                crate::provision::proxy_trust::restart_if_needed(globals, group, true).await?,
            );
        }
        Ok(lines)
    }
}

/// Removes a dead server, so that its name is free. Returns the id of a permit (its permission to
/// be out of service) that it still holds.
pub async fn remove_dead_server(
    globals: &GlobalOptions,
    name: &NodeName,
) -> Result<Option<String>, CommandError> {
    let client = globals.client();
    let permit = client.permits().await?.into_iter().find(|permit| permit.node == name.as_str());
    if client.remove_node(&name, &AdminRequest { person: user_name() }).await?.waits_for_quorum {
        let text = format!(
            "{name} is cut off, but the mesh has no majority of its voters, and no new machine can join before it has one: {}",
            suggest(Fix::recover())
        );
        return Err(CommandError { exit: Exit::NoQuorum, ..CommandError::error(text) });
    }
    Ok(permit.map(|it| it.id))
}

/// Returns a message that explains how to close the permit of a removed server.
pub fn open_permit_hint(name: &NodeName, permit: &str) -> String {
    format!(
        "the old {name} holds permit {permit}, which counts until you state that it is powered off: {}",
        suggest(Fix::override_permit(permit))
    )
}
