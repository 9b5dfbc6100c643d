//! Setup from a laptop, which stays outside the mesh: one of the servers founds it.

use std::sync::Arc;

use baton_api::exit::CommandError;
use baton_base::id::MeshName;
use baton_mesh::trust::certificate::MemberRole;

use super::known::{self, MeshOfServer};
use super::{Connected, Joined, configure, install, logins, server, tell};
use crate::laptop::projects::{self, ENTRIES_MAX, Project};
use crate::options::shared::Shared;
use crate::provision::founding::Founded;
use crate::ssh::Input;
use crate::ssh::mesh::{Mesh, Step};

impl Connected {
    /// Founds the mesh on the first member, unless one has founded it already, or this directory knows it.
    pub async fn found_there(
        &mut self,
        shared: &Shared,
        name: &MeshName,
    ) -> Result<Mesh, CommandError> {
        if let Some(other) = shared.mesh.as_ref().filter(|it| *it != name) {
            return Err(CommandError::refused(format!(
                "--mesh names {other}, and this command {name}. Give both the same name"
            )));
        }
        let known = self.lead_with_known(name, shared.mesh.as_ref())?;
        let (host, remote) = self.servers.remove(self.find_founder()?);
        if known.is_some() && MeshOfServer::of(&remote)? != known {
            return Err(known::refusal(&format!(
                "{} has founded another mesh than the one that this directory knows",
                remote.host
            )));
        }
        let installed = install(shared, &self.offer, &host, &remote)?;
        let present = server::status(&remote)?.and_then(|it| it.mesh);
        if let Some(other) = present.as_ref().filter(|it| *it != name.as_str()) {
            return Err(CommandError::refused(format!(
                "{}: the server is in mesh {other} already, and not in {name}",
                remote.host
            )));
        }
        let configured = configure(shared, &host, Some(&remote))?;
        if present.is_none() {
            let ended = remote.run(&format!("exec baton init {name} -o json"), Input::Nothing)?;
            // The key is never shown again, also if the daemon then fails to start.
            serde_json::from_slice(ended.stdout.as_bytes())
                .iter()
                .for_each(|it: &Founded| it.show(shared.output, &remote.host));
            if !ended.succeeded {
                return Err(ended.failure(&remote.host));
            }
        }
        let mesh = Mesh::There(Arc::clone(&remote));
        if !mesh.take::<bool>(Step::CanAdmit).await? {
            return Err(CommandError::refused(format!(
                "{}: the server has joined {name}. To set up others, also name the server that founded it. To only use the mesh: baton connect {0}",
                remote.host
            )));
        }
        tell(
            shared,
            &host,
            if present.is_none() { "has founded the mesh" } else { "was in the mesh already" },
        );
        // From now on, `baton doctor` can say why another server does not get in.
        projects::change((&projects::present_directory()?, shared.mesh.as_ref()), |project| {
            if known.is_none() {
                *project = Project::of(name, host.login.clone());
            }
        })?;
        self.founder =
            Some(Joined { host, remote, is_changed: installed || configured || present.is_none() });
        Ok(mesh)
    }

    fn find_founder(&self) -> Result<usize, CommandError> {
        let mut first = None;
        for (index, (_, remote)) in
            self.servers.iter().enumerate().filter(|(_, (host, _))| host.role == MemberRole::Member)
        {
            if remote.run("test -e /var/lib/baton/root.key", Input::Nothing)?.succeeded {
                return Ok(index);
            }
            first.get_or_insert(index);
        }
        first.ok_or_else(|| {
            CommandError::refused("a witness cannot found the mesh: name a server with --with")
        })
    }
}

/// Lets later commands in the present directory use these servers.
pub(super) fn remember(shared: &Shared, servers: &[Joined]) -> Result<(), CommandError> {
    let members = servers.iter().filter(|it| it.host.role == MemberRole::Member);
    let (entries, logins) =
        (members.take(ENTRIES_MAX).map(|it| it.host.login.clone()).collect(), logins(servers)?);
    let directory = projects::present_directory()?;
    let project = projects::change((&directory, shared.mesh.as_ref()), |project| {
        project.entries = entries;
        project.logins.extend(logins);
    })?;
    shared.tell(|| project.describe(&directory));
    Ok(())
}
