//! Handles the mesh that a laptop has already saved for the current directory. `baton init` adds
//! servers to that mesh, and never replaces it with another one.

use baton_api::exit::CommandError;
use baton_base::id::MeshName;
use baton_mesh::trust::certificate::MemberRole;

use super::ServerSetup;
use super::host::SetupHost;
use crate::laptop::projects;
use crate::ssh::{Input, SshSession};

/// Id and name of the mesh that a server is in.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
pub struct MeshIdentity {
    pub mesh: String,
    pub name: String,
}

impl MeshIdentity {
    /// Reads the server's mesh file, which works without its daemon. Returns `None` if the server
    /// is in no mesh.
    pub fn read(server: &SshSession) -> Result<Option<Self>, CommandError> {
        let lines =
            server.run("grep -sE '^(mesh|name) = ' /var/lib/baton/mesh", Input::Empty)?.stdout;
        let parsed = (!lines.is_empty()).then(|| toml::from_str(&lines)).transpose();
        parsed.map_err(|error| {
            CommandError::error(format!("{}: /var/lib/baton/mesh: {error}", server.host))
        })
    }
}

/// Returns the error for an attempt to replace the saved mesh with another one.
pub(super) fn mesh_conflict_error(reason: &str) -> CommandError {
    CommandError::refused(format!(
        "{reason}. Nothing was changed. For a further mesh of this project, add --mesh with its name. Or first forget the known one: baton connect --forget"
    ))
}

impl ServerSetup {
    /// Puts this directory's saved servers before the ones on the command line, and returns their
    /// mesh. Returns `None` if no mesh is saved, or if all its servers were reinstalled.
    pub(super) fn prepend_saved_servers(
        &mut self,
        name: &MeshName,
        selected_mesh: Option<&MeshName>,
    ) -> Result<Option<MeshIdentity>, CommandError> {
        let Some((directory, project)) = projects::find(selected_mesh)? else { return Ok(None) };
        let (mut saved_identity, mut saved_servers, mut unreachable_servers) =
            (None, Vec::new(), Vec::new());
        for login in &project.entries {
            let open_session = self
                .servers
                .iter()
                .find(|(host, _)| host.login.destination == login.destination)
                .map(|(_, it)| it.clone());
            let remote = match open_session.map_or_else(|| SshSession::open(login.clone()), Ok) {
                Ok(remote) => remote,
                Err(failed) => {
                    unreachable_servers.push(failed.message);
                    continue;
                }
            };
            if let Some(mesh) = MeshIdentity::read(&remote)?
                .filter(|candidate| saved_identity.as_ref().is_none_or(|known| known == candidate))
            {
                saved_identity = Some(mesh);
                saved_servers.push((login, remote));
            }
        }
        let project_description = project.describe(&directory);
        match &saved_identity {
            // A subdirectory of a project may have its own mesh. The project keeps the one that it
            // has.
            Some(identity)
                if identity.name != name.as_str()
                    && directory != projects::current_directory()? =>
            {
                return Ok(None);
            }
            Some(identity) if identity.name != name.as_str() => {
                return Err(mesh_conflict_error(&format!(
                    "{project_description}, in the mesh {0}. To add servers to it: baton init {0} …",
                    identity.name
                )));
            }
            None if !unreachable_servers.is_empty() => {
                return Err(mesh_conflict_error(&format!(
                    "{}\n{project_description}, and that mesh may still exist",
                    unreachable_servers.join("\n")
                )));
            }
            _ => {}
        }
        for (login, remote) in saved_servers.into_iter().rev() {
            let existing_index = self.servers.iter().position(|(_, it)| it.login == remote.login);
            let new_entry = || {
                (
                    SetupHost {
                        login: login.clone(),
                        role: MemberRole::Member,
                        config: None,
                        name: None,
                    },
                    remote,
                )
            };
            let server = existing_index.map_or_else(new_entry, |index| self.servers.remove(index));
            self.servers.insert(0, server);
        }
        Ok(saved_identity)
    }
}
