//! Mesh that a new project is likely to join, and the other projects on this machine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_api::exit::CommandError;
use baton_base::collect::CollectTree as _;
use baton_source::definition::service_of;
use baton_source::project::setup::{self, free_name};

use crate::laptop::{Laptop, projects};
use crate::options::shared::Shared;
use crate::ssh::mesh::{Mesh, Step};

const REPEAT: &str = "Then baton new --dry-run prints these lines with your servers";

/// Surroundings of a project.
#[derive(Default)]
pub struct Surroundings {
    /// Facts about the mesh. It has no servers if none is known, or none answers.
    pub mesh: setup::MeshOverview,
    /// Command by which the project's directory learns of the mesh, if it does not know it yet.
    pub connect: Option<String>,
    /// Sentence about a mesh that is not certain.
    pub remark: Option<String>,
    directory: PathBuf,
    /// Services in the other directories that work on this mesh.
    neighbors: BTreeSet<String>,
}

impl Surroundings {
    /// Asks the mesh. A failure only becomes the remark, because the file needs no mesh.
    pub async fn of(shared: &Shared, directory: &Path) -> Self {
        let mut around =
            Self { directory: directory.canonicalize().unwrap_or_default(), ..Self::default() };
        if let Err(failed) = around.look(shared).await {
            let why = failed.message.lines().next().unwrap_or_default();
            around.remark =
                Some(format!("The mesh does not answer: {why}. Mend that first. {REPEAT}"));
        }
        around.mesh.options =
            String::from_iter(shared.mesh.iter().map(|name| format!(" --mesh {name}")));
        around
    }

    /// Returns the name for the service: that in the project's `baton.toml`, or else `wanted` unless another project has it. A
    /// directory that knows the mesh keeps its name, because it may be writing its file anew.
    pub fn service(&self, wanted: &str) -> String {
        let is_taken = |name: &str| {
            self.neighbors.contains(name)
                || ((self.connect.is_some() || name != wanted) && self.mesh.has_name(name))
        };
        service_of(&self.directory)
            .map_or_else(|| free_name(wanted, is_taken), |own| own.to_string())
    }

    async fn look(&mut self, shared: &Shared) -> Result<(), CommandError> {
        let laptop = self.laptop(shared)?;
        if laptop.is_none() && !shared.socket_path().exists() {
            self.remark = Some(format!(
                "This directory knows no servers yet: baton init NAME --with USER@SERVER,… or baton connect USER@SERVER. {REPEAT}"
            ));
            return Ok(());
        }
        let mesh = {
            let mut shared = shared.clone();
            shared.laptop.clone_from(&laptop);
            Mesh::of(&shared)?
        };
        let (status, mut nodes) = (mesh.status().await?, mesh.nodes().await?);
        nodes.sort_by_key(|node| node.id != status.id);
        let as_root = |name: &str| match &laptop {
            Some(laptop) => {
                format!("{} sudo", laptop.login_of(name).command().replacen("ssh", "ssh -t", 1))
            }
            None if status.node.as_deref() == Some(name) => "sudo".to_owned(),
            None => format!("ssh -t {name} sudo"),
        };
        self.mesh = setup::MeshOverview {
            root_prefixes: nodes
                .iter()
                .map(|node| (node.name.clone(), as_root(&node.name)))
                .collect_map(),
            // An older baton does not know the question. The ports of the groups then have to do.
            listening_ports: mesh.take(Step::ListeningPorts).await.unwrap_or_default(),
            nodes,
            groups: status.groups,
            options: String::new(),
        };
        Ok(())
    }

    /// Returns the servers of the options or of the directory. Without any, those of the only mesh that this machine knows.
    fn laptop(&mut self, shared: &Shared) -> Result<Option<Laptop>, CommandError> {
        let is_named = shared.named_servers().next().is_some();
        if !is_named && shared.names_node() {
            return Ok(None);
        }
        let (own, all) =
            (projects::find_for(&self.directory, shared.mesh.as_ref())?, projects::all()?);
        let is_known = own.is_some();
        let meshes = all.values().map(|project| &project.name).collect_set();
        let is_server = shared.socket_path().exists();
        let only = all.values().next().filter(|it| {
            meshes.len() == 1 && !is_server && (shared.mesh.is_none() || shared.mesh == it.name)
        });
        let project = own.map(|(_, project)| project).or(only.cloned());
        let others = all.iter().filter(|(directory, other)| {
            !self.directory.starts_with(directory)
                && project.as_ref().is_some_and(|it| it.name == other.name)
        });
        self.neighbors = others
            .filter_map(|(directory, _)| Some(service_of(directory)?.to_string()))
            .collect_set();
        let name = project.as_ref().and_then(|project| project.name.clone());
        let laptop = if is_named { Laptop::find(shared)? } else { project.map(Laptop::of) };
        if let Some(laptop) = laptop.as_ref().filter(|_| !is_known) {
            self.connect = Some(format!("baton connect {}", laptop.hosts().join(",")));
            self.remark = name.filter(|_| !is_named).map(|name| {
                format!("These lines are for the mesh {name} of your other projects. For other servers, run baton init first. {REPEAT}")
            });
        }
        Ok(laptop)
    }
}
