//! Runs commands from a laptop, which is any user's machine outside the mesh. A command logs in to
//! a server once. It then calls that server's API. Only a command that acts on one machine runs there.
//!
//! - [`projects`]: the servers saved for each project directory
//! - [`relay`]: runs a command on a server
//! - [`site_check`]: checks a site from this machine

pub mod projects;
pub mod relay;
pub mod site_check;

use std::path::PathBuf;
use std::sync::OnceLock;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::fix::{ShellContext, SshRoute};
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_base::id::{MeshName, ServiceName};
use baton_source::definition::service_of;
use projects::Project;

use crate::ssh::login::Login;
use crate::ssh::{Purpose, SshSession, block_on};
use crate::terminal::output::eprint_line;

/// Maximum number of logins that are passed to a relayed command. They are part of its command
/// line.
const ROUTES_MAX: usize = 64;

/// The servers through which a command on a laptop reaches its mesh.
#[derive(Clone, Debug)]
pub struct Laptop {
    project: Project,
    /// Directory of the project that these servers belong to. `None` if `--ssh` names servers that
    /// no project has.
    pub directory: Option<PathBuf>,
    /// Whether the user chose the servers with `--ssh`.
    pub is_explicit: bool,
    /// The server that [`Self::connect`] has chosen.
    entry_server: OnceLock<SshSession>,
}

/// The options by which a user chooses the servers for a command.
pub struct ServerChoice<'a> {
    /// Values of `--ssh`.
    pub ssh_servers: Vec<&'a String>,
    pub mesh: Option<&'a MeshName>,
    /// Whether other options select a node on this machine.
    pub targets_local_node: bool,
    pub has_remote: bool,
}

impl Laptop {
    /// Returns the servers that the options name, or else those saved for the current directory.
    /// Returns `None` if the command is meant for this machine.
    pub fn find(choice: ServerChoice<'_>) -> Result<Option<Self>, CommandError> {
        let ServerChoice { ssh_servers, mesh, targets_local_node, has_remote } = choice;
        if ssh_servers.is_empty() {
            let saved_project = if targets_local_node { None } else { projects::find(mesh)? };
            if let Some(name) = mesh.filter(|_| saved_project.is_none() && !relay::is_relayed()) {
                return Err(CommandError::refused(format!(
                    "no servers of the mesh {name} are known for this directory. To name them: baton --mesh {name} connect USER@SERVER"
                )));
            }
            if !has_remote && !targets_local_node {
                announce_mesh(mesh, saved_project.as_ref().map(|(_, it)| it))?;
            }
            return Ok(saved_project.map(|(directory, project)| Self {
                project,
                directory: Some(directory),
                is_explicit: false,
                entry_server: OnceLock::new(),
            }));
        }
        let saved_project = projects::find(mesh)?
            .filter(|(_, project)| ssh_servers.iter().all(|it| project.known_login(it).is_some()));
        if let Some(name) = mesh.filter(|_| saved_project.is_none()) {
            return Err(CommandError::refused(format!(
                "--ssh names a server that is not known to be in the mesh {name}. Leave out either --ssh or --mesh"
            )));
        }
        let (directory, mut project) = saved_project
            .map_or_else(Default::default, |(directory, project)| (Some(directory), project));
        project.entries = ssh_servers
            .iter()
            .map(|server| project.known_login(server).unwrap_or_else(|| server.as_str().into()))
            .collect();
        Ok(Some(Self { project, directory, is_explicit: true, entry_server: OnceLock::new() }))
    }

    pub fn from_project(project: Project) -> Self {
        Self { project, directory: None, is_explicit: false, entry_server: OnceLock::new() }
    }

    /// Returns the logins of the servers through which commands reach the mesh.
    pub fn entry_logins(&self) -> &[Login] {
        &self.project.entries
    }

    /// Returns the servers in the form that `baton connect` accepts.
    pub fn hosts(&self) -> Vec<&str> {
        self.project.hosts()
    }

    /// Connects to the first reachable server whose daemon is running. If no daemon runs, returns
    /// the first reachable server, where the command can explain why.
    pub fn connect(&self, purpose: Purpose) -> Result<SshSession, CommandError> {
        let server =
            self.entry_server.get().cloned().map_or_else(|| self.choose_server(purpose), Ok)?;
        Ok(self.entry_server.get_or_init(|| server).clone())
    }

    fn choose_server(&self, purpose: Purpose) -> Result<SshSession, CommandError> {
        let (mut server_without_daemon, mut failures) = (None, Vec::new());
        for login in &self.project.entries {
            match SshSession::open_for(login.clone(), purpose) {
                Ok(server) if server.is_daemon_stopped => {
                    failures.push(CommandError::error(format!(
                        "{}: baton does not run there",
                        server.host
                    )));
                    server_without_daemon.get_or_insert(server);
                }
                Ok(server) => {
                    failures.iter().for_each(|failure| {
                        eprint_line(&format!("warning: {}. Using {}", failure.message, server.host))
                    });
                    if let Some(first_login) = self
                        .project
                        .entries
                        .first()
                        .filter(|_| !failures.is_empty() && server_without_daemon.is_none())
                    {
                        warn_if_lost(self.project.name_of(first_login), &server);
                    }
                    return Ok(server);
                }
                Err(failed) => failures.push(failed),
            }
        }
        let other_server_hint = (!self.is_explicit)
            .then_some("To work through another server of the mesh: baton connect USER@SERVER");
        let lines =
            Vec::from_iter(failures.iter().map(|it| it.message.as_str()).chain(other_server_hint));
        let exit = failures.first().map_or(baton_api::exit::Exit::Error, |it| it.exit);
        server_without_daemon.ok_or_else(|| CommandError { message: lines.join("\n"), exit })
    }

    /// Connects to the one server that `--ssh` names. A command that affects one machine must not
    /// fall back to another server.
    pub fn connect_explicit(&self) -> Result<SshSession, CommandError> {
        match self.project.entries.as_slice() {
            [login] if self.is_explicit => SshSession::open(login.clone()),
            logins => Err(CommandError::refused(format!(
                "this command is about one server. Name it, such as: {}",
                Vec::from_iter(logins.iter().map(|it| format!("baton --ssh {} …", it.host)))
                    .join(" or ")
            ))),
        }
    }

    /// Returns how a user on this machine reaches the mesh and its servers, for the commands that
    /// messages suggest.
    pub fn shell_context(&self, mesh: Option<&MeshName>) -> ShellContext {
        let mesh =
            Vec::from_iter(mesh.iter().flat_map(|name| ["--mesh".to_owned(), name.to_string()]));
        let options_for =
            |hosts: &str| [mesh.clone(), vec!["--ssh".to_owned(), hosts.to_owned()]].concat();
        let entries = self.project.entries.iter().map(|login| (self.project.name_of(login), login));
        let logins =
            entries.chain(self.project.logins.iter().map(|(name, login)| (name.as_str(), login)));
        let routes = logins.take(ROUTES_MAX).map(|(name, login)| {
            (
                name.to_owned(),
                SshRoute {
                    options: options_for(&login.host),
                    ssh: [login.options(), vec![login.destination.clone()]].concat(),
                },
            )
        });
        ShellContext {
            servers: routes.collect_map(),
            options: if self.is_explicit {
                options_for(&self.project.hosts().join(","))
            } else {
                mesh.clone()
            },
            user: Some(self.login_for("").destination),
            service: project_service(),
        }
    }

    /// Edits the project's saved servers. Does nothing if these servers belong to no project.
    pub fn update_project(&self, edit: impl FnOnce(&mut Project)) -> Result<(), CommandError> {
        let Some(directory) = &self.directory else { return Ok(()) };
        projects::update((directory, self.project.name.as_ref()), edit).map(drop)
    }

    /// Returns the ssh login for a server that the user or the mesh has named. An unknown server
    /// gets the same ssh user as the first server.
    pub fn login_for(&self, server: &str) -> Login {
        let user = self
            .project
            .entries
            .first()
            .and_then(|it| it.destination.rsplit_once('@'))
            .filter(|_| !server.contains('@'));
        let login_with_first_user = || {
            user.map_or_else(
                || server.into(),
                |(user, _)| {
                    format!("{}@{server}", user.trim_start_matches("ssh://")).as_str().into()
                },
            )
        };
        self.project.known_login(server).unwrap_or_else(login_with_first_user)
    }
}

/// Returns the service of the project in which this command was typed.
pub fn project_service() -> Option<ServiceName> {
    match relay::is_relayed() {
        true => baton_api::shell::context().service.clone(),
        false => std::env::current_dir().ok()?.ancestors().find_map(service_of),
    }
}

/// Prints which mesh a command works on, if its project has several. Fails if none is selected.
fn announce_mesh(
    mesh: Option<&MeshName>,
    chosen_project: Option<&Project>,
) -> Result<(), CommandError> {
    let Some(example_mesh) = projects::meshes()?.pop() else { return Ok(()) };
    match (chosen_project.map(|it| &it.name), mesh) {
        (None, _) => {
            return Err(CommandError::refused(format!(
                "name a mesh of this project, such as: baton --mesh {example_mesh} …"
            )));
        }
        // The server does not know about `--mesh`, so the commands that it suggests would go to the
        // project's first mesh.
        (_, Some(name)) => eprint_line(&format!(
            "in the mesh {name}: add --mesh {name} to any advised command that lacks it"
        )),
        (Some(name), None) => {
            name.iter().for_each(|name| eprint_line(&format!("in the mesh {name}:")))
        }
    }
    Ok(())
}

/// Says how to go on without a server that ssh cannot reach, unless the mesh still hears from it.
fn warn_if_lost(name: &str, other: &SshSession) {
    let Ok(status) = block_on(other.client().status()) else { return };
    // Without a leader, nobody has the list of silent servers.
    let is_silent = status.silent.as_ref().map_or(status.connected < status.members, |silent| {
        silent.iter().any(|it| it == name) && status.unlinked_from(name).is_empty()
    });
    if is_silent {
        eprint_line(&format!(
            "If {name} is lost for good: baton --ssh {} recover (if {name} has founded the mesh), and then: {}",
            other.host,
            suggest(Fix::replace_server(name, "USER@NEW_HOST"))
        ));
    } else {
        eprint_line(&format!("The mesh still hears {name}, so only ssh to it fails"));
    }
}
