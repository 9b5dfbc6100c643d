//! `baton connect`: remembers the servers of a project.

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_base::id::MeshName;
use serde_json::json;

use crate::laptop::projects::{self, Project};
use crate::options::shared::Shared;
use crate::ssh::setup::known::MeshOfServer;
use crate::ssh::{Remote, destination};
use crate::terminal::output::{done, tell_line};

/// Let the commands in this directory, and below it, work on the mesh of these servers.
///
/// They then run over ssh, with your own keys and sudo, on the first of the servers that answers. `baton init` on a laptop does the same.
/// Without a server, shows the current ones.
///
/// Example:  baton connect dev@web1,dev@web2
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Server of the mesh; separate several by commas.
    #[arg(value_name = "[USER@]HOST", value_delimiter = ',', value_parser = |text: &str| destination(text.trim()))]
    servers: Vec<String>,
    /// Forget the servers of this directory.
    #[arg(long, conflicts_with = "servers")]
    forget: bool,
}

pub fn run(shared: &Shared, Arguments { servers, forget }: Arguments) -> CommandResult {
    let mesh = shared.mesh.as_ref();
    let (directory, project) = match servers.is_empty() {
        true => projects::find(mesh)?.ok_or_else(|| {
            CommandError::refused(
                "no servers are known for this directory. To name them: baton connect USER@SERVER",
            )
        })?,
        false => {
            // The names of another mesh must not lead to its servers.
            let known = projects::find(mesh)?
                .map(|(_, it)| it)
                .filter(|known| servers.iter().all(|it| known.known_login(it).is_some()));
            let mut new = known.unwrap_or_default();
            new.entries = servers
                .iter()
                .map(|it| new.known_login(it).unwrap_or_else(|| it.as_str().into()))
                .collect();
            let name = check(&new)?;
            if let Some(other) = mesh.filter(|it| **it != name) {
                return Err(CommandError::refused(format!(
                    "these servers are in the mesh {name}, and not in {other}"
                )));
            }
            new.name = Some(name);
            let directory = projects::present_directory()?;
            let project = projects::change((&directory, mesh), |project| *project = new)?;
            (directory, project)
        }
    };
    if forget {
        projects::change((&directory, mesh), |project| project.entries.clear())?;
        done(
            shared.output,
            json!({"directory": directory, "servers": []}),
            &format!("the servers of {} are forgotten", directory.display()),
        );
    } else {
        let others = projects::meshes()?.into_iter().filter(|it| Some(it) != project.name.as_ref());
        let further =
            String::from_iter(others.map(|it| format!("\nfor the mesh {it}: baton --mesh {it} …")));
        done(
            shared.output,
            json!({"directory": directory, "servers": project.hosts()}),
            &(project.describe(&directory) + &further),
        );
    }
    Ok(Exit::Done)
}

/// Checks that the servers which answer are in one mesh, and returns its name. Otherwise a command would go to another mesh whenever the first is down.
fn check(project: &Project) -> Result<MeshName, CommandError> {
    let (mut first, mut silent) = (None, Vec::new());
    for login in &project.entries {
        let (server, host) = match Remote::open(login.clone()) {
            Ok(server) => (server, &login.host),
            Err(failed) if failed.exit == Exit::Error => {
                silent.push(failed.message);
                continue;
            }
            Err(failed) => return Err(failed),
        };
        let mesh = MeshOfServer::of(&server)?.ok_or_else(|| {
            CommandError::refused(format!(
                "{host} is in no mesh yet. To found one: baton init NAME --with {}",
                project.hosts().join(",")
            ))
        })?;
        let (other, known) = first.get_or_insert_with(|| (host, mesh.clone()));
        if *known != mesh {
            return Err(CommandError::refused(format!(
                "{other} and {host} are in different meshes"
            )));
        }
    }
    let (_, mesh) = first.ok_or_else(|| CommandError::error(silent.join("\n")))?;
    silent.iter().for_each(|it| {
        tell_line(&format!(
            "warning: {it}. It stays in the list, and nobody has checked that it is in {}",
            mesh.name
        ))
    });
    mesh.name.parse().map_err(CommandError::error)
}
