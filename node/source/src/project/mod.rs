//! Inspects a project and proposes a `baton.toml` for it. This is the logic behind `baton new`.
//!
//! A proposal draws on two things: the framework that baton detects, and what the project declares
//! for other tools, such as a Procfile or a Compose file. Declarations take precedence.
//!
//! - Inputs: `files` (file access), `declarations` (files of other tools), `image` (Dockerfiles),
//!   `dependencies`, `versions` (of runtimes), `workspace` (monorepos)
//! - Framework detection: `frameworks/` has the rules, `catalog` their schema, and `detection`
//!   applies them
//! - Refinements: `overrides` and `web_command` (declared commands), `data` (persistent
//!   directories), `requirements` (checks for any framework), `closed_paths` (`.htaccess` rules)
//! - Outputs: `proposal` (the file), `notes` (notes for the user), [`setup`] (the commands that
//!   create the group)

mod catalog;
mod closed_paths;
mod data;
mod declarations;
mod dependencies;
mod detection;
mod files;
mod image;
mod notes;
mod overrides;
mod proposal;
mod requirements;
pub mod setup;
#[cfg(test)]
mod tests;
mod versions;
mod web_command;
mod workspace;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::ServiceName;

use crate::working_copy::WorkingCopy;
use baton_api::exit::CommandError;
use baton_files::access::FileAccess;
use baton_files::runnable::SERVICE_FILE;
use catalog::FrameworkCatalog;
use declarations::Declarations;
use detection::FrameworkDetector;
pub(crate) use files::Project;
use image::{DockerfileCandidate, Suitability};
pub use proposal::ServiceProposal;
pub(crate) use versions::satisfies_range;
use web_command::WebCommand;

/// Length limit for a name that is derived from a directory or a command.
const NAME_CHARS_MAX: usize = 30;

/// Which Dockerfile a proposal should build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DockerfileChoice<'a> {
    /// The project's production Dockerfile, if it has one.
    Best,
    /// The one at this path in the project.
    Named(&'a str),
    /// No Dockerfile: the release is a plain process, or files.
    Plain,
}

/// Inspects a project, and proposes its `baton.toml`. `framework_name` is the framework that the
/// user has specified, if any.
///
/// # Errors
/// The kind of project is unknown, or one of its files cannot be read.
pub fn propose(
    directory: &Path,
    framework_name: Option<&str>,
    choice: DockerfileChoice<'_>,
) -> Result<ServiceProposal, CommandError> {
    let refused =
        |reason: String| CommandError::refused(format!("{}: {reason}", directory.display()));
    let path = directory.canonicalize().map_err(|it| refused(it.to_string()))?;
    let project = Project(path.clone(), workspace::member_path(&path));
    let (declared, catalog) =
        (declarations::read_all(&project), FrameworkCatalog::load().map_err(CommandError::error)?);
    let framework = match framework_name {
        Some(name) => {
            Ok(Some(named_framework(&project, &catalog, &declared, name).map_err(refused)?))
        }
        None => detect_framework(&project, &catalog, &declared),
    };
    let members = describe_members(&project, &catalog);
    // The scripts at the top of a workspace usually run those of its members.
    let is_workspace_script = |proposal: &ServiceProposal| {
        members.is_some() && proposal.merged.vague && framework_name.is_none()
    };
    let framework = framework.map(|found| found.filter(|it| !is_workspace_script(it)));
    let (mut candidates, mut skipped) = (Vec::new(), Vec::new());
    for path in image::find_dockerfiles(&project) {
        match DockerfileCandidate::read(&project, &path, &declared) {
            Ok(candidate) => candidates.push(candidate),
            Err(reason) => skipped.push(format!("{path}, which cannot be read: {reason}")),
        }
    }
    candidates.sort_by_key(DockerfileCandidate::rank);
    let is_good = |candidate: &DockerfileCandidate| match candidate.suitability {
        Suitability::Suitable => true,
        Suitability::Doubtful(_) => matches!(framework, Ok(None)),
        Suitability::Unsuitable(_) => false,
    };
    let chosen = match choice {
        DockerfileChoice::Best if candidates.first().is_some_and(is_good) => {
            Some(candidates.remove(0))
        }
        DockerfileChoice::Best | DockerfileChoice::Plain => None,
        DockerfileChoice::Named(path) => {
            let inside = declarations::join_paths("", path).filter(|_| !path.starts_with('/'));
            let path = inside.ok_or_else(|| {
                refused(format!("--dockerfile {path} is not a path inside the project"))
            })?;
            candidates.retain(|it| it.build.dockerfile != path);
            Some(
                DockerfileCandidate::read(&project, &path, &declared)
                    .map_err(|reason| refused(format!("{path}: {reason}")))?,
            )
        }
    };
    skipped.extend(candidates.iter().map(
        |DockerfileCandidate { build, suitability: fitness, .. }| match fitness {
            Suitability::Suitable => build.dockerfile.clone(),
            Suitability::Doubtful(reason) | Suitability::Unsuitable(reason) => {
                format!("{}, which {reason}", build.dockerfile)
            }
        },
    ));
    let skipped = (!skipped.is_empty())
        .then(|| format!("{}. To build one: baton new --dockerfile PATH", skipped.join("; ")));
    let mut proposal = match chosen {
        Some(chosen) => {
            ServiceProposal::for_image(&project, chosen, &declared, framework.unwrap_or_default())
        }
        None => {
            let mut proposal = framework.map_err(refused)?.ok_or_else(|| {
                if let Some(members) = &members {
                    return refused(format!("this is a workspace, and each of its applications gets a baton.toml of its own. Run baton new in one of: {members}"));
                }
                refused(format!(
                    "baton does not know how this project runs in production. Write its command as `web: …` into a Procfile, or name its framework with --framework. Or begin with: \
                     baton config example baton.toml >baton.toml{}",
                    skipped.as_ref().map(|it| format!("\nNot used: {it}")).unwrap_or_default()
                ))
            })?;
            proposal.apply_declarations(&project, &declared, &candidates);
            proposal.add_data_dirs(&project, &declared, candidates.first());
            proposal.require_php(&project);
            proposal.warn_of_migrations(&project);
            let ignored = WorkingCopy::new(&project.0).and_then(|it| it.ignored());
            proposal.exclude_ignored(&ignored.map_err(|it| refused(it.to_string()))?);
            proposal.close_htaccess_paths(&project.0);
            proposal.choose_versions(&project, &candidates);
            if let Some(member) = &project.1 {
                proposal.rebase_on_workspace_root(
                    member,
                    &project.workspace_root(),
                    project.find("/pnpm-lock.yaml").is_empty(),
                );
            }
            proposal
        }
    };
    let context = proposal.image.as_ref().and_then(|build| build.context.as_ref());
    proposal.warn_of_sqlite(&Project::standalone(&path.join(context.map_or("", String::as_str))));
    proposal.unused.extend(skipped);
    proposal.unused.extend(members.map(|list| {
        format!(
            "the members {list} of this workspace. To deploy one by itself, run baton new there"
        )
    }));
    let directory_name =
        project.0.file_name().and_then(|name| sanitize_name(&name.to_string_lossy()));
    proposal.service = directory_name.unwrap_or_else(|| "web".to_owned());
    Ok(proposal)
}

/// Returns the variable values that the project declares, and that apply to every kind of release.
fn declared_settings(declared: &[Declarations]) -> BTreeMap<String, String> {
    declared.iter().flat_map(|file| file.settings.clone()).collect_map()
}

/// Returns the proposal for the matching framework. A command in the Procfile wins over a `vague`
/// match, which rests only on a script in `package.json`.
fn detect_framework(
    project: &Project,
    catalog: &FrameworkCatalog,
    declared: &[Declarations],
) -> Result<Option<ServiceProposal>, String> {
    let settings = declared_settings(declared);
    let found = FrameworkDetector::new(project, catalog, &settings).detect()?;
    let web = WebCommand::from_declarations(declared).filter(|web| web.blocker(project).is_none());
    let is_better = |web: &WebCommand| {
        found.as_ref().is_none_or(|proposal| {
            proposal.merged.vague && !(web.is_start_script() && proposal.merged.run.is_some())
        })
    };
    match web.filter(is_better) {
        Some(_) => {
            FrameworkDetector::new(project, catalog, &settings).detect_from_procfile().map(Some)
        }
        None => Ok(found),
    }
}

fn named_framework(
    project: &Project,
    catalog: &FrameworkCatalog,
    declared: &[Declarations],
    name: &str,
) -> Result<ServiceProposal, String> {
    FrameworkDetector::new(project, catalog, &declared_settings(declared))
        .detect_among(&catalog.find_by_name(name)?)
}

/// Lists the workspace members that baton can run, each with its framework, for a message.
fn describe_members(project: &Project, catalog: &FrameworkCatalog) -> Option<String> {
    let known = workspace::members(project).into_iter().filter_map(|path| {
        let member = Project(project.0.join(&path), Some(path.clone()));
        let found = FrameworkDetector::new(&member, catalog, &BTreeMap::new()).detect().ok()??;
        // A build script alone does not make an application: libraries have one too.
        let is_library = found.merged.vague
            && found.merged.kind == Some(catalog::ProposalKind::Files)
            && !found.merged.unknown.is_empty();
        Some(format!("{path} ({})", found.merged.name.filter(|_| !is_library)?))
    });
    known.reduce(|all, next| format!("{all}, {next}"))
}

/// Converts a text to a valid name for a service, a worker or a task.
fn sanitize_name(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let name: String = words.collect::<Vec<_>>().join("-").chars().take(NAME_CHARS_MAX).collect();
    name.trim_end_matches('-').parse::<ServiceName>().ok().map(|it| it.to_string())
}

/// Writes the proposed file, and returns its path.
///
/// # Errors
/// The project has a `baton.toml` already, or it cannot be written.
pub fn write(directory: &Path, proposal: &ServiceProposal) -> Result<PathBuf, CommandError> {
    let path = directory.join(SERVICE_FILE);
    let written = FileAccess::Public
        .create_new_file(&path)
        .and_then(|mut it| it.write_all(proposal.to_toml().as_bytes()));
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => CommandError::refused(format!(
            "{} exists, and stays as it is. To see the proposal: baton new --dry-run",
            path.display()
        )),
        _ => CommandError::error(format!("{}: {error}", path.display())),
    })?;
    Ok(path)
}
