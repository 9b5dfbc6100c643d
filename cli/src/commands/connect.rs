//! `baton connect`: records which servers the commands in a project directory are relayed to.

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_base::id::MeshName;
use serde_json::json;

use crate::laptop::projects::{self, Project};
use crate::options::global::GlobalOptions;
use crate::provision::setup::saved_mesh::MeshIdentity;
use crate::ssh::{SshSession, parse_destination};
use crate::terminal::output::{eprint_line, print_done};

/// Let the commands in this directory, and below it, work on the mesh of these servers.
///
/// They log in over ssh, with your own keys and sudo, to the first of the servers that answers. `baton init` on a laptop does the same.
/// Without a server, shows the current ones.
///
/// Example:  baton connect dev@web1,dev@web2
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Server of the mesh; separate several by commas.
    #[arg(value_name = "[USER@]HOST", value_delimiter = ',', value_parser = |text: &str| parse_destination(text.trim()))]
    servers: Vec<String>,
    /// Forget the servers of this directory.
    #[arg(long, conflicts_with = "servers")]
    forget: bool,
}

pub fn run(globals: &GlobalOptions, Arguments { servers, forget }: Arguments) -> CommandResult {
    let requested_mesh = globals.mesh.as_ref();
    let (directory, project) = match servers.is_empty() {
        true => projects::find(requested_mesh)?.ok_or_else(|| {
            CommandError::refused(
                "no servers are known for this directory. To name them: baton connect USER@SERVER",
            )
        })?,
        false => {
            // Keep the stored logins only if all named servers are among them. Otherwise a name
            // could resolve to a server of another mesh.
            let stored_project = projects::find(requested_mesh)?
                .map(|(_, it)| it)
                .filter(|stored| servers.iter().all(|it| stored.known_login(it).is_some()));
            let mut new_project = stored_project.unwrap_or_default();
            new_project.entries = servers
                .iter()
                .map(|server| {
                    new_project.known_login(server).unwrap_or_else(|| server.as_str().into())
                })
                .collect();
            let mesh_name = check_same_mesh(&new_project)?;
            if let Some(requested_name) = requested_mesh.filter(|it| **it != mesh_name) {
                return Err(CommandError::refused(format!(
                    "these servers are in the mesh {mesh_name}, and not in {requested_name}"
                )));
            }
            new_project.name = Some(mesh_name);
            let directory = projects::current_directory()?;
            let project =
                projects::update((&directory, requested_mesh), |project| *project = new_project)?;
            (directory, project)
        }
    };
    if forget {
        projects::update((&directory, requested_mesh), |project| project.entries.clear())?;
        print_done(
            globals.output,
            json!({"directory": directory, "servers": []}),
            &format!("the servers of {} are forgotten", directory.display()),
        );
    } else {
        let other_meshes =
            projects::meshes()?.into_iter().filter(|it| Some(it) != project.name.as_ref());
        let other_meshes_hint = String::from_iter(
            other_meshes.map(|name| format!("\nfor the mesh {name}: baton --mesh {name} …")),
        );
        print_done(
            globals.output,
            json!({"directory": directory, "servers": project.hosts()}),
            &(project.describe(&directory) + &other_meshes_hint),
        );
    }
    Ok(Exit::Done)
}

/// Checks that all reachable servers are in the same mesh, and returns its name. Otherwise a
/// command could go to another mesh whenever the first server is down.
fn check_same_mesh(project: &Project) -> Result<MeshName, CommandError> {
    let (mut first_reachable, mut connection_errors) = (None, Vec::new());
    for login in &project.entries {
        let (server, host) = match SshSession::open(login.clone()) {
            Ok(server) => (server, &login.host),
            Err(failed) if failed.exit == Exit::Error => {
                connection_errors.push(failed.message);
                continue;
            }
            Err(failed) => return Err(failed),
        };
        let mesh = MeshIdentity::read(&server)?.ok_or_else(|| {
            CommandError::refused(format!(
                "{host} is in no mesh yet. To found one: baton init NAME --with {}",
                project.hosts().join(",")
            ))
        })?;
        let (first_host, first_mesh) = first_reachable.get_or_insert_with(|| (host, mesh.clone()));
        if *first_mesh != mesh {
            return Err(CommandError::refused(format!(
                "{first_host} and {host} are in different meshes"
            )));
        }
    }
    let (_, mesh) =
        first_reachable.ok_or_else(|| CommandError::error(connection_errors.join("\n")))?;
    connection_errors.iter().for_each(|message| {
        eprint_line(&format!(
            "warning: {message}. It stays in the list, and nobody has checked that it is in {}",
            mesh.name
        ))
    });
    mesh.name.parse().map_err(CommandError::error)
}
