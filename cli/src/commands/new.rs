//! `baton new`: writes the `baton.toml` of a project.

use std::path::PathBuf;

use baton_api::exit::{Exit, Outcome};
use baton_protocol::id::ServiceName;
use baton_source::project::{self, Wanted};

use crate::options::shared::Shared;
use crate::terminal::output::done;

/// Variables that the text names. The JSON has all.
const NAMED_MAX: usize = 40;

/// Look at a project, and write its baton.toml.
///
/// Prefers what the project declares: a Dockerfile for production, Compose, a Procfile, fly.toml and Kamal's deploy.yml. Without a
/// Dockerfile, knows Django, Flask, FastAPI; Rails, Rack; WordPress, Laravel, Symfony, other PHP; Next.js, Nuxt, NestJS, Angular, Astro, SvelteKit,
/// React Router, other Node.js; Gatsby, Eleventy, Docusaurus, VitePress, Hexo, Hugo, Zola, Jekyll, MkDocs, other static sites; Spring
/// Boot, other Java, Go, Rust and gRPC. Prints the probe, how to set up its group, what it has assumed, what it does not know, and what it
/// does not use. Never changes a baton.toml that exists. Needs no mesh.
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
    /// Dockerfile to build, by its path in the project, or none for a plain process [default: the one for production, if there is any].
    #[arg(long, value_name = "PATH")]
    dockerfile: Option<String>,
    /// Print the file, and write nothing.
    #[arg(long)]
    dry_run: bool,
}

pub fn run(
    shared: &Shared,
    Arguments { directory, service, dockerfile, dry_run }: Arguments,
) -> Outcome {
    let wanted = match dockerfile.as_deref().map(str::trim) {
        None => Wanted::Best,
        Some(word) if word.eq_ignore_ascii_case("none") => Wanted::Plain,
        Some(path) => Wanted::Named(path),
    };
    let proposal = project::propose(&directory, service, wanted)?;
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
    let (dockerfile, unused, variables) =
        (proposal.dockerfile(), &proposal.unused, &proposal.variables);
    let mut names = Vec::from_iter(variables.iter().take(NAMED_MAX).cloned());
    names.extend(
        (variables.len() > NAMED_MAX).then(|| format!("and {} more", variables.len() - NAMED_MAX)),
    );
    let notes = [
        dockerfile.map(|it| format!("A server builds {it}. For a plain process instead, delete baton.toml, and run: baton new --dockerfile none\n")).unwrap_or_default(),
        format!("The probe: {probe}\n"),
        section("Check what baton has assumed:", &guesses),
        section("baton does not know:", &unknown),
        section("Not used:", unused),
        section("Mind:", warnings),
        if names.is_empty() { String::new() } else { format!("The project names these variables: {}\n", names.join(", ")) },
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
            "found {found}; wrote {}\n{notes}Then, in the project's directory: baton deploy",
            path.display()
        ),
        None => format!("found {found}\n{notes}\n{text}"),
    };
    let json = serde_json::json!({
        "found": found, "guesses": guesses, "unknown": unknown, "warnings": warnings, "probe": probe, "node_toml": node_toml, "commands": commands, "path": path, "text": text,
        "dockerfile": dockerfile, "unused": unused, "variables": variables,
    });
    done(shared.output, json, &words);
    Ok(Exit::Done)
}
