//! `baton new`: inspects a project, writes its `baton.toml`, and prints the commands that lead to
//! its first deployment.

mod project_context;

use std::path::PathBuf;

use baton_api::exit::{CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::ServiceName;
use baton_source::project::setup::DOMAIN_PLACEHOLDER;
use baton_source::project::{self, DockerfileChoice};

use crate::options::global::GlobalOptions;
use crate::terminal::output::print_done;
use project_context::ProjectContext;

/// Inspect a project, and write its baton.toml.
///
/// Prefers what the project declares: a Dockerfile for production, Compose, a Procfile, app.json, fly.toml and Kamal's deploy.yml. Without a
/// Dockerfile, knows Django, Flask, FastAPI; Rails, Rack; WordPress, Laravel, Symfony, other PHP; Next.js, Nuxt, NestJS, Angular, Astro, SvelteKit,
/// React Router, TanStack Start, other Node.js; Gatsby, Eleventy, Docusaurus, VitePress, Hexo, Hugo, Zola, Jekyll, MkDocs, other static sites; Spring
/// Boot, other Java, Go, Rust and gRPC. Prints what it has found, the worst first, and the commands up to the first deployment. For these,
/// it asks the mesh for its servers, and for a free name and port. Changes no server, and never a baton.toml that exists.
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
    /// Framework of the project, such as django or next.js [default: the one that its files show].
    #[arg(long, value_name = "NAME")]
    framework: Option<String>,
    /// Print the file, and write nothing.
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(
    globals: &GlobalOptions,
    Arguments { directory, service, dockerfile, framework, dry_run }: Arguments,
) -> CommandResult {
    let choice = match dockerfile.as_deref().map(str::trim) {
        None => DockerfileChoice::Best,
        Some(word) if word.eq_ignore_ascii_case("none") => DockerfileChoice::Plain,
        Some(path) => DockerfileChoice::Named(path),
    };
    let mut proposal = project::propose(&directory, framework.as_deref(), choice)?;
    let context = ProjectContext::discover(globals, &directory).await;
    proposal.service =
        service.map_or_else(|| context.choose_service_name(&proposal.service), |it| it.to_string());
    let path = (!dry_run).then(|| project::write(&directory, &proposal)).transpose()?;
    let (description, toml_text, setup) =
        (proposal.description(), proposal.to_toml(), proposal.setup(&directory, &context.mesh));
    let findings = proposal.notes(&setup);

    let mut lines = vec![match &path {
        Some(path) => format!("found {description}; wrote {}", path.display()),
        None => format!("found {description}"),
    }];
    lines.extend(findings.iter().map(|finding| format!("  - {finding}")));
    let indent = |text: &str| Vec::from_iter(text.lines().map(|line| format!("    {line}")));
    lines.extend(context.hint.clone());
    if setup.commands.is_empty() && !setup.has_group {
        lines.push(format!(
            "In /etc/baton/node.toml of each server, followed by `{}`:",
            suggest(Fix::reload_config())
        ));
        lines.extend(indent(&setup.node_toml));
    }
    lines.push(match setup.commands.iter().any(|command| command.ends_with(DOMAIN_PLACEHOLDER)) {
        true => {
            format!("Next, in the project's directory. Replace {DOMAIN_PLACEHOLDER}, or leave out that option:")
        }
        false => "Next, in the project's directory:".to_owned(),
    });
    let commands = context.connect_command.iter().chain(&setup.commands).chain([&setup.deploy]);
    lines.extend(commands.flat_map(|command| indent(command)));
    lines.extend(dry_run.then(|| format!("\n{toml_text}")));

    let json = serde_json::json!({
        "found": description, "path": path, "text": toml_text, "probe": proposal.probe_summary(), "dockerfile": proposal.dockerfile(),
        "findings": findings, "guesses": proposal.assumptions(), "unknown": proposal.unknown(), "warnings": proposal.warnings(),
        "unused": proposal.unused_declarations, "variables": proposal.variables,
        "node_toml": setup.node_toml, "connect": context.connect_command, "commands": setup.commands, "deploy": setup.deploy,
    });
    print_done(globals.output, json, &lines.join("\n"));
    Ok(Exit::Done)
}
