//! Commands on a machine outside the mesh. They run on a server, over one ssh connection.
//!
//! * [`projects`]: the servers that this machine remembers; [`outside`]: a site as this machine gets it
//! * [`relay`]: a command on the server, from both sides; [`transfer`]: files to the server and back; [`deployment`]: both together

pub mod deployment;
pub mod outside;
pub mod projects;
pub mod relay;
pub mod transfer;

use std::path::PathBuf;

use baton_api::exit::CommandError;
use baton_api::fix::{ShellContext, SshRoute};
use baton_base::collect::CollectTree as _;
use projects::Project;

use crate::options::shared::Shared;
use crate::ssh::Remote;
use crate::ssh::login::Login;
use crate::terminal::output::tell_line;

/// Logins that a relayed command is told of. They are part of its command line.
const ROUTES_MAX: usize = 64;

/// Servers through which a command reaches its mesh.
#[derive(Clone, Debug)]
pub struct Laptop {
    project: Project,
    /// Directory of the project whose servers these are; `None` for those of `--ssh` that no project has.
    pub directory: Option<PathBuf>,
    /// Whether `--ssh` has named them.
    pub is_named: bool,
}

impl Laptop {
    /// Returns the servers of the options, or else those of the present directory. Returns `None` if this machine is meant.
    pub fn find(shared: &Shared) -> Result<Option<Self>, CommandError> {
        let named = Vec::from_iter(shared.named_servers());
        if named.is_empty() {
            let found =
                if shared.names_node() { None } else { projects::find(shared.mesh.as_ref())? };
            if let Some(name) =
                shared.mesh.as_ref().filter(|_| found.is_none() && !relay::is_relayed())
            {
                return Err(CommandError::refused(format!(
                    "no servers of the mesh {name} are known for this directory. To name them: baton --mesh {name} connect USER@SERVER"
                )));
            }
            if shared.remote.is_empty() && !shared.names_node() {
                name_mesh(shared, found.as_ref().map(|(_, it)| it))?;
            }
            return Ok(found.map(|(directory, project)| Self {
                project,
                directory: Some(directory),
                is_named: false,
            }));
        }
        let found = projects::find(shared.mesh.as_ref())?
            .filter(|(_, project)| named.iter().all(|it| project.known_login(it).is_some()));
        if let Some(name) = shared.mesh.as_ref().filter(|_| found.is_none()) {
            return Err(CommandError::refused(format!(
                "--ssh names a server that is not known to be in the mesh {name}. Leave out either --ssh or --mesh"
            )));
        }
        let (directory, mut project) =
            found.map_or_else(Default::default, |(directory, project)| (Some(directory), project));
        project.entries = named
            .iter()
            .map(|it| project.known_login(it).unwrap_or_else(|| it.as_str().into()))
            .collect();
        Ok(Some(Self { project, directory, is_named: true }))
    }

    /// Returns the way to these servers.
    pub fn of(project: Project) -> Self {
        Self { project, directory: None, is_named: false }
    }

    /// Returns the servers as `baton connect` takes them.
    pub fn hosts(&self) -> Vec<&str> {
        self.project.hosts()
    }

    /// Logs in to the first server that answers and whose daemon runs. If none runs, the first one with a login can say why.
    pub fn enter(&self) -> Result<Remote, CommandError> {
        let (mut stopped, mut failures) = (None, Vec::new());
        for login in &self.project.entries {
            match Remote::open(login.clone()) {
                Ok(server) if server.is_stopped => {
                    failures.push(CommandError::error(format!(
                        "{}: baton does not run there",
                        server.host
                    )));
                    stopped.get_or_insert(server);
                }
                Ok(server) => {
                    failures.iter().for_each(|it| {
                        tell_line(&format!("warning: {}. Using {}", it.message, server.host))
                    });
                    if let Some(first) = self
                        .project
                        .entries
                        .first()
                        .filter(|_| !failures.is_empty() && stopped.is_none())
                    {
                        tell_line(&format!(
                            "If {0} is lost for good: baton --ssh {1} recover (if {0} has founded the mesh), and then: baton server replace {0} USER@NEW_HOST",
                            self.project.name_of(first),
                            server.host
                        ));
                    }
                    return Ok(server);
                }
                Err(failed) => failures.push(failed),
            }
        }
        let other = (!self.is_named)
            .then_some("To work through another server of the mesh: baton connect USER@SERVER");
        let lines = Vec::from_iter(failures.iter().map(|it| it.message.as_str()).chain(other));
        let exit = failures.first().map_or(baton_api::exit::Exit::Error, |it| it.exit);
        stopped.ok_or_else(|| CommandError { message: lines.join("\n"), exit })
    }

    /// Logs in to the server of a command that is about one machine. It must not move on to the next one.
    pub fn enter_named(&self) -> Result<Remote, CommandError> {
        match self.project.entries.as_slice() {
            [only] if self.is_named => Remote::open(only.clone()),
            all => Err(CommandError::refused(format!(
                "this command is about one server. Name it, such as: {}",
                Vec::from_iter(all.iter().map(|it| format!("baton --ssh {} …", it.host)))
                    .join(" or ")
            ))),
        }
    }

    /// Returns how a person at this machine reaches the mesh and its servers.
    pub fn reader(&self, shared: &Shared) -> ShellContext {
        let mesh = Vec::from_iter(
            shared.mesh.iter().flat_map(|name| ["--mesh".to_owned(), name.to_string()]),
        );
        let through =
            |hosts: &str| [mesh.clone(), vec!["--ssh".to_owned(), hosts.to_owned()]].concat();
        let entries = self.project.entries.iter().map(|login| (self.project.name_of(login), login));
        let logins =
            entries.chain(self.project.logins.iter().map(|(name, login)| (name.as_str(), login)));
        let routes = logins.take(ROUTES_MAX).map(|(name, login)| {
            (
                name.to_owned(),
                SshRoute {
                    options: through(&login.host),
                    ssh: [login.options(), vec![login.destination.clone()]].concat(),
                },
            )
        });
        ShellContext {
            servers: routes.collect_map(),
            options: if self.is_named {
                through(&self.project.hosts().join(","))
            } else {
                mesh.clone()
            },
            user: Some(self.login_of("").destination),
        }
    }

    /// Changes what the project knows of its servers, if these are a project's.
    pub fn note(&self, edit: impl FnOnce(&mut Project)) -> Result<(), CommandError> {
        let Some(directory) = &self.directory else { return Ok(()) };
        projects::change((directory, self.project.name.as_ref()), edit).map(drop)
    }

    /// Returns the login for a server that a person or the mesh has named. A new name gets the user of the first server.
    pub fn login_of(&self, server: &str) -> Login {
        let user = self
            .project
            .entries
            .first()
            .and_then(|it| it.destination.rsplit_once('@'))
            .filter(|_| !server.contains('@'));
        let like_first = || {
            user.map_or_else(
                || server.into(),
                |(user, _)| {
                    format!("{}@{server}", user.trim_start_matches("ssh://")).as_str().into()
                },
            )
        };
        self.project.known_login(server).unwrap_or_else(like_first)
    }
}

/// Says which mesh a command works on, if its project has several.
fn name_mesh(shared: &Shared, chosen: Option<&Project>) -> Result<(), CommandError> {
    let Some(last) = projects::meshes()?.pop() else { return Ok(()) };
    match (chosen.map(|it| &it.name), &shared.mesh) {
        (None, _) => {
            return Err(CommandError::refused(format!(
                "name a mesh of this project, such as: baton --mesh {last} …"
            )));
        }
        // A server does not know of that option, and its advice would lead to the first mesh.
        (_, Some(name)) => tell_line(&format!(
            "in the mesh {name}: add --mesh {name} to any advised command that lacks it"
        )),
        (Some(name), None) => {
            name.iter().for_each(|name| tell_line(&format!("in the mesh {name}:")))
        }
    }
    Ok(())
}
