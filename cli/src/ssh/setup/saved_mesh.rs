//! Mesh that a laptop knows for the present directory. `baton init` adds servers to it, and never puts another one in its place.

use std::sync::Arc;

use baton_api::exit::CommandError;
use baton_base::id::MeshName;
use baton_mesh::trust::certificate::MemberRole;

use super::ServerSetup;
use super::host::SetupHost;
use crate::laptop::projects;
use crate::ssh::{Input, SshSession};

/// Mesh that a server is in.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
pub struct MeshIdentity {
    pub mesh: String,
    pub name: String,
}

impl MeshIdentity {
    /// Reads the file of a server, whose daemon need not run. Returns `None` if the server is in no mesh.
    pub fn read(server: &SshSession) -> Result<Option<Self>, CommandError> {
        let lines =
            server.run("grep -sE '^(mesh|name) = ' /var/lib/baton/mesh", Input::Empty)?.stdout;
        let read = (!lines.is_empty()).then(|| toml::from_str(&lines)).transpose();
        read.map_err(|error| {
            CommandError::error(format!("{}: /var/lib/baton/mesh: {error}", server.host))
        })
    }
}

/// Returns the refusal to put another mesh in the place of the known one.
pub(super) fn mesh_conflict_error(reason: &str) -> CommandError {
    CommandError::refused(format!(
        "{reason}. Nothing was changed. For a further mesh of this project, add --mesh with its name. Or first forget the known one: baton connect --forget"
    ))
}

impl ServerSetup {
    /// Puts the servers through which this directory reaches a mesh before the named ones. Returns that mesh; `None` if none is known,
    /// or if all these servers were installed anew.
    pub(super) fn prepend_saved_servers(
        &mut self,
        name: &MeshName,
        chosen: Option<&MeshName>,
    ) -> Result<Option<MeshIdentity>, CommandError> {
        let Some((directory, project)) = projects::find(chosen)? else { return Ok(None) };
        let (mut known, mut saved_servers, mut unreachable_servers) =
            (None, Vec::new(), Vec::new());
        for login in &project.entries {
            let named = self
                .servers
                .iter()
                .find(|(host, _)| host.login.destination == login.destination)
                .map(|(_, it)| Arc::clone(it));
            let remote =
                match named.map_or_else(|| SshSession::open(login.clone()).map(Arc::new), Ok) {
                    Ok(remote) => remote,
                    Err(failed) => {
                        unreachable_servers.push(failed.message);
                        continue;
                    }
                };
            if let Some(mesh) = MeshIdentity::read(&remote)?
                .filter(|candidate| known.as_ref().is_none_or(|known| known == candidate))
            {
                known = Some(mesh);
                saved_servers.push((login, remote));
            }
        }
        let hosts = project.describe(&directory);
        match &known {
            // A directory below a project may have a mesh of its own, and the project keeps its one.
            Some(other)
                if other.name != name.as_str() && directory != projects::current_directory()? =>
            {
                return Ok(None);
            }
            Some(other) if other.name != name.as_str() => {
                return Err(mesh_conflict_error(&format!(
                    "{hosts}, in the mesh {0}. To add servers to it: baton init {0} …",
                    other.name
                )));
            }
            None if !unreachable_servers.is_empty() => {
                return Err(mesh_conflict_error(&format!(
                    "{}\n{hosts}, and that mesh may still exist",
                    unreachable_servers.join("\n")
                )));
            }
            _ => {}
        }
        for (login, remote) in saved_servers.into_iter().rev() {
            let named = self.servers.iter().position(|(_, it)| Arc::ptr_eq(it, &remote));
            let unnamed = || {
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
            let server = named.map_or_else(unnamed, |at| self.servers.remove(at));
            self.servers.insert(0, server);
        }
        Ok(known)
    }
}
