//! `baton connect`: remembers the servers of a project.

use baton_api::exit::{Exit, Failed, Outcome};
use serde_json::json;

use crate::context::Shared;
use crate::laptop::projects::{self, Project};
use crate::output::done;
use crate::ssh::{Input, Remote, destination};

/// Let the commands in this directory, and below it, work on the mesh of these servers.
///
/// They then run over ssh, with your own keys and sudo, on the first of the servers that answers. `baton init` on a laptop does the same.
/// Without a server, shows the present ones.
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

pub fn run(shared: &Shared, Arguments { servers, forget }: Arguments) -> Outcome {
    let (directory, project) = match servers.is_empty() {
        true => projects::find()?.ok_or_else(|| {
            Failed::refused(
                "no servers are known for this directory. To name them: baton connect USER@SERVER",
            )
        })?,
        false => {
            // The names of another mesh must not lead to its servers.
            let known = projects::find()?
                .map(|(_, it)| it)
                .filter(|known| servers.iter().all(|it| known.known_login(it).is_some()));
            let mut new = known.unwrap_or_default();
            new.entries = servers
                .iter()
                .map(|it| new.known_login(it).unwrap_or_else(|| it.as_str().into()))
                .collect();
            check(&new)?;
            let directory = projects::present_directory()?;
            let project = projects::change(&directory, |project| *project = new)?;
            (directory, project)
        }
    };
    if forget {
        projects::change(&directory, |project| project.entries.clear())?;
        done(
            shared.output,
            json!({"directory": directory, "servers": []}),
            &format!("the servers of {} are forgotten", directory.display()),
        );
    } else {
        done(
            shared.output,
            json!({"directory": directory, "servers": project.hosts()}),
            &project.describe(&directory),
        );
    }
    Ok(Exit::Done)
}

/// Checks that the servers are in one mesh. Otherwise a command would go to another mesh whenever the first is down.
fn check(project: &Project) -> Result<(), Failed> {
    let mut first = None;
    for login in &project.entries {
        let (server, host) = (Remote::open(login.clone())?, &login.host);
        let mesh = server.run("grep '^mesh = ' /var/lib/baton/mesh", Input::Nothing)?;
        if !mesh.succeeded {
            return Err(Failed::refused(format!(
                "{host} is in no mesh yet. To found one: baton init NAME --with {}",
                project.hosts().join(",")
            )));
        }
        let id = mesh.stdout;
        let (other, known) = first.get_or_insert_with(|| (host, id.clone()));
        if *known != id {
            return Err(Failed::refused(format!("{other} and {host} are in different meshes")));
        }
    }
    Ok(())
}
