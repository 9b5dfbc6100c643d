//! Finds the mesh that a new project will probably use, and the other projects on this machine.
//! `baton new` needs them to propose a free name and port.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_api::exit::CommandError;
use baton_base::collect::CollectTree as _;
use baton_source::definition::service_of;
use baton_source::project::setup::{self, free_name};

use crate::laptop::{Laptop, projects};
use crate::options::global::GlobalOptions;
use crate::provision::root;

const RERUN_HINT: &str = "Then baton new --dry-run prints these lines with your servers";

#[derive(Default)]
pub struct ProjectContext {
    /// Has no servers if no mesh is known or reachable.
    pub mesh: setup::MeshOverview,
    /// The `baton connect` command for the project's directory, unless the directory is connected
    /// already.
    pub connect_command: Option<String>,
    /// A hint for the user if the mesh is unknown, unreachable or only guessed.
    pub hint: Option<String>,
    directory: PathBuf,
    /// Services of the other projects on this machine that use this mesh.
    other_services: BTreeSet<String>,
}

impl ProjectContext {
    /// Queries the mesh. A failure only sets `hint`, because `baton.toml` can be written without a
    /// mesh.
    pub async fn discover(globals: &GlobalOptions, directory: &Path) -> Self {
        let mut context =
            Self { directory: directory.canonicalize().unwrap_or_default(), ..Self::default() };
        if let Err(failed) = context.query_mesh(globals).await {
            let reason = failed.message.lines().next().unwrap_or_default();
            context.hint =
                Some(format!("The mesh does not answer: {reason}. Fix that first. {RERUN_HINT}"));
        }
        context.mesh.options =
            String::from_iter(globals.mesh.iter().map(|name| format!(" --mesh {name}")));
        context
    }

    /// Chooses the service name: the one in the project's `baton.toml`, or else `preferred`, or a
    /// variant of it if that name is taken.
    ///
    /// A directory that is connected already may use `preferred` even if the mesh has that name,
    /// because the user may be regenerating the file.
    pub fn choose_service_name(&self, preferred: &str) -> String {
        let is_taken = |name: &str| {
            self.other_services.contains(name)
                || ((self.connect_command.is_some() || name != preferred)
                    && self.mesh.has_name(name))
        };
        service_of(&self.directory)
            .map_or_else(|| free_name(preferred, is_taken), |service| service.to_string())
    }

    async fn query_mesh(&mut self, globals: &GlobalOptions) -> Result<(), CommandError> {
        let laptop = self.find_laptop(globals)?;
        if laptop.is_none() && !globals.socket_path().exists() {
            self.hint = Some(format!(
                "This directory knows no servers yet: baton init NAME --with USER@SERVER,… or baton connect USER@SERVER. {RERUN_HINT}"
            ));
            return Ok(());
        }
        let mut globals = globals.clone();
        globals.laptop.clone_from(&laptop);
        let globals = &globals.connect()?;
        let (status, mut nodes) =
            (globals.client().status().await?, globals.client().nodes().await?);
        nodes.sort_by_key(|node| node.id != status.id);
        let root_prefix = |name: &str| match &laptop {
            Some(laptop) => {
                format!("{} sudo", laptop.login_for(name).command().replacen("ssh", "ssh -t", 1))
            }
            None if status.node.as_deref() == Some(name) => "sudo".to_owned(),
            None => format!("ssh -t {name} sudo"),
        };
        self.mesh = setup::MeshOverview {
            root_prefixes: nodes
                .iter()
                .map(|node| (node.name.clone(), root_prefix(&node.name)))
                .collect_map(),
            listening_ports: root::listening_ports(globals).await?,
            nodes,
            groups: status.groups,
            options: String::new(),
        };
        Ok(())
    }

    /// Returns the servers to query: those from the command line, or those that the directory is
    /// connected to. Otherwise, if this machine knows only one mesh, returns its servers.
    fn find_laptop(&mut self, globals: &GlobalOptions) -> Result<Option<Laptop>, CommandError> {
        let has_ssh_option = globals.ssh_servers().next().is_some();
        if !has_ssh_option && globals.targets_local_node() {
            return Ok(None);
        }
        let (own_project, all_projects) =
            (projects::find_for(&self.directory, globals.mesh.as_ref())?, projects::all()?);
        let is_connected = own_project.is_some();
        let meshes = all_projects.values().map(|project| &project.name).collect_set();
        let is_server = globals.socket_path().exists();
        let project_of_only_mesh = all_projects.values().next().filter(|candidate| {
            meshes.len() == 1
                && !is_server
                && (globals.mesh.is_none() || globals.mesh == candidate.name)
        });
        let project = own_project.map(|(_, project)| project).or(project_of_only_mesh.cloned());
        let projects_in_same_mesh = all_projects.iter().filter(|(directory, other)| {
            !self.directory.starts_with(directory)
                && project.as_ref().is_some_and(|it| it.name == other.name)
        });
        self.other_services = projects_in_same_mesh
            .filter_map(|(directory, _)| Some(service_of(directory)?.to_string()))
            .collect_set();
        let mesh_name = project.as_ref().and_then(|project| project.name.clone());
        let laptop =
            if has_ssh_option { globals.find_laptop()? } else { project.map(Laptop::from_project) };
        if let Some(laptop) = laptop.as_ref().filter(|_| !is_connected) {
            self.connect_command = Some(format!("baton connect {}", laptop.hosts().join(",")));
            self.hint = mesh_name.filter(|_| !has_ssh_option).map(|name| {
                format!("These lines are for the mesh {name} of your other projects. For other servers, run baton init first. {RERUN_HINT}")
            });
        }
        Ok(laptop)
    }
}
