//! Creates a mesh from a laptop. The laptop stays outside the mesh, so one of the servers becomes
//! the founder.

use baton_api::exit::CommandError;
use baton_base::id::MeshName;
use baton_mesh::trust::certificate::MemberRole;

use super::saved_mesh::{self, MeshIdentity};
use super::{JoinedServer, ServerSetup, configure, install, logins, print_host_status, server};
use crate::laptop::projects::{self, ENTRY_SERVERS_MAX, Project};
use crate::options::global::GlobalOptions;
use crate::provision::founding::NewMesh;
use crate::provision::root;
use crate::ssh::Input;

impl ServerSetup {
    /// Creates the mesh on the first member, unless one of the servers has already created it, or
    /// it is saved for this directory. Returns the options for work on the founder.
    pub async fn create_mesh(
        &mut self,
        globals: &GlobalOptions,
        name: &MeshName,
    ) -> Result<GlobalOptions, CommandError> {
        if let Some(mesh_option) = globals.mesh.as_ref().filter(|it| *it != name) {
            return Err(CommandError::refused(format!(
                "--mesh names {mesh_option}, and this command {name}. Give both the same name"
            )));
        }
        let saved_identity = self.prepend_saved_servers(name, globals.mesh.as_ref())?;
        let (host, remote) = self.servers.remove(self.find_founder()?);
        if saved_identity.is_some() && MeshIdentity::read(&remote)? != saved_identity {
            return Err(saved_mesh::mesh_conflict_error(&format!(
                "{} has founded another mesh than the one that this directory knows",
                remote.host
            )));
        }
        let installed = install(globals, &self.packages, &host, &remote)?;
        let current_mesh = server::status(&remote)?.and_then(|it| it.mesh);
        if let Some(other_mesh) = current_mesh.as_ref().filter(|it| *it != name.as_str()) {
            return Err(CommandError::refused(format!(
                "{}: the server is in mesh {other_mesh} already, and not in {name}",
                remote.host
            )));
        }
        let has_new_config = configure(globals, &host, Some(&remote))?
            | super::addresses::keep_for_server(globals, &remote).await?;
        if current_mesh.is_none() {
            let output = remote.run(&format!("exec baton init {name} -o json"), Input::Empty)?;
            // Print the recovery key even if the daemon then fails to start, because it is never
            // shown again.
            serde_json::from_slice(output.stdout.as_bytes())
                .iter()
                .for_each(|it: &NewMesh| it.show(globals.output, &remote.host));
            if !output.succeeded {
                return Err(output.to_error(&remote.host));
            }
        }
        let on_founder = globals.on(&remote);
        if !root::can_admit(&on_founder).await? {
            return Err(CommandError::refused(format!(
                "{}: the server has joined {name}. To set up others, also name the server that founded it. To only use the mesh: baton connect {0}",
                remote.host
            )));
        }
        print_host_status(
            globals,
            &host,
            if current_mesh.is_none() { "has founded the mesh" } else { "was in the mesh already" },
        );
        // Save the founder right away, so that `baton doctor` can explain why another server fails
        // to join.
        projects::update((&projects::current_directory()?, globals.mesh.as_ref()), |project| {
            if saved_identity.is_none() {
                *project = Project::new(name, host.login.clone());
            }
        })?;
        self.founder = Some(JoinedServer {
            host,
            remote,
            is_changed: installed || has_new_config || current_mesh.is_none(),
        });
        Ok(on_founder)
    }

    /// Returns the index of the member that has the mesh's root key, or else of the first member.
    fn find_founder(&self) -> Result<usize, CommandError> {
        let mut first_member = None;
        for (index, (_, remote)) in
            self.servers.iter().enumerate().filter(|(_, (host, _))| host.role == MemberRole::Member)
        {
            if remote.run("test -e /var/lib/baton/root.key", Input::Empty)?.succeeded {
                return Ok(index);
            }
            first_member.get_or_insert(index);
        }
        first_member.ok_or_else(|| {
            CommandError::refused("a witness cannot found the mesh: name a server with --with")
        })
    }
}

/// Saves these servers for later commands in the current directory.
pub(super) fn save_servers(
    globals: &GlobalOptions,
    servers: &[JoinedServer],
) -> Result<(), CommandError> {
    let members = servers.iter().filter(|it| it.host.role == MemberRole::Member);
    let (entries, logins) = (
        members.take(ENTRY_SERVERS_MAX).map(|it| it.host.login.clone()).collect(),
        logins(servers)?,
    );
    let directory = projects::current_directory()?;
    let project = projects::update((&directory, globals.mesh.as_ref()), |project| {
        project.entries = entries;
        project.logins.extend(logins);
    })?;
    globals.print_progress(|| project.describe(&directory));
    Ok(())
}
