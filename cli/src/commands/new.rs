//! `baton new`: writes the `baton.toml` of a project.

use std::path::PathBuf;

use baton_api::exit::{Exit, Outcome};
use baton_protocol::id::ServiceName;
use baton_source::project;

use crate::context::Shared;
use crate::output::done;

/// Look at a project, and write its baton.toml.
///
/// Knows Django, Flask, FastAPI; Rails, Rack; WordPress, Laravel, Symfony, other PHP; Next.js, Nuxt, NestJS, Angular, Astro, SvelteKit,
/// React Router, other Node.js; Gatsby, Eleventy, Docusaurus, VitePress, Hexo, Hugo, Zola, Jekyll, MkDocs, other static sites; Spring
/// Boot, other Java, Go, Rust, gRPC, and a Dockerfile. Prints the probe, how to set up its group, what it has assumed, and what it does
/// not know. Never changes a baton.toml that exists. Needs no mesh.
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
    let (found, text, probe, node_toml) =
        (proposal.found(), proposal.text(), proposal.probe(), proposal.node_toml());
    let (guesses, unknown, warnings) =
        (proposal.assumptions(), proposal.unknown(), proposal.warnings());
    let section = |title: &str, lines: &[String]| {
        let lines: String = lines.iter().map(|it| format!("  - {it}\n")).collect();
        if lines.is_empty() { lines } else { format!("{title}\n{lines}") }
    };
    let (commands, indented) = (proposal.group_commands(), |text: &str| {
        String::from_iter(text.lines().map(|it| format!("    {it}\n")))
    });
    let notes = [
        format!("The probe: {probe}\n"),
        section("Check what baton has assumed:", &guesses),
        section("baton does not know:", &unknown),
        section("Mind:", warnings),
        match commands.is_empty() {
            true => format!(
                "In /etc/baton/node.toml of each server, followed by `baton config reload`:\n{}",
                indented(&node_toml)
            ),
            false => format!("Set up its group:\n{}", indented(&commands.join("\n"))),
        },
    ]
    .concat();
    let words = match &path {
        Some(path) => format!(
            "found {found}; wrote {}\n{notes}Then, in the project's directory: {}",
            path.display(),
            proposal.next_command()
        ),
        None => format!("found {found}\n{notes}\n{text}"),
    };
    let json = serde_json::json!({
        "found": found, "guesses": guesses, "unknown": unknown, "warnings": warnings, "probe": probe, "node_toml": node_toml, "commands": commands, "path": path, "text": text,
    });
    done(shared.output, json, &words);
    Ok(Exit::Done)
}
