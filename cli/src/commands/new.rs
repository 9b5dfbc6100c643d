//! `baton new`: writes the `baton.toml` of a project.

use std::path::PathBuf;

use baton_node::exit::{Exit, Outcome};
use baton_node::project;
use baton_protocol::id::ServiceName;

use crate::context::Shared;
use crate::output::done;

/// Look at a project, and write its baton.toml.
///
/// Knows Django, Flask, FastAPI, Rails and other Rack applications, Laravel, WordPress and other PHP, Node.js, Spring Boot, Go, Rust, a Dockerfile and
/// static sites. Says what it has guessed, and never changes a baton.toml that exists. Needs no mesh.
///
/// Example:  baton new ./shop
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory of the project.
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Name of the service [default: the name of the directory].
    #[arg(long)]
    service: Option<ServiceName>,
    /// Print the file, and write nothing.
    #[arg(long)]
    dry_run: bool,
}

pub fn run(shared: &Shared, Arguments { directory, service, dry_run }: Arguments) -> Outcome {
    let proposal = project::propose(&directory, service)?;
    let path = (!dry_run).then(|| project::write(&directory, &proposal)).transpose()?;
    let (found, text) = (&proposal.found, proposal.text());
    let guesses: String = proposal.guesses.iter().map(|it| format!("  - {it}\n")).collect();
    let words = match &path {
        Some(path) => format!(
            "found {found}; wrote {}\nCheck what baton has assumed:\n{guesses}Then, in that directory: {}",
            path.display(),
            proposal.next_command()
        ),
        None => format!("found {found}, and assumed:\n{guesses}\n{text}"),
    };
    let json = serde_json::json!({"found": found, "guesses": proposal.guesses, "path": path, "text": text});
    done(shared.output, json, &words);
    Ok(Exit::Done)
}
