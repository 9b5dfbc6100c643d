//! Inspects a project and proposes a `baton.toml` for it. This is the logic behind `baton new`.
//!
//! A proposal draws on two things: the framework that baton detects, and what the project declares
//! for other tools, such as a Procfile or a Compose file. Declarations take precedence.
//!
//! - Inputs: `files` (file access), `declarations` (files of other tools), `dockerfile_candidates`
//!   (Dockerfiles), `dependencies`, `versions` (of runtimes), `workspace` (monorepos)
//! - Framework detection: `frameworks/` has the rules, `catalog` their schema, and `detection`
//!   applies them
//! - Refinements: `overrides` and `web_command` (declared commands), `data_dirs` (persistent
//!   directories), `database`, `placeholders` (variables of the build),
//!   `requirements` (checks for any framework), `closed_paths` (`.htaccess` rules)
//! - Outputs: `proposal` (the file), `notes` (notes for the user), [`setup`] (the commands that
//!   create the group)

mod catalog;
mod closed_paths;
mod data_dirs;
mod database;
mod declarations;
mod dependencies;
mod detection;
mod dockerfile_candidates;
mod files;
mod notes;
mod overrides;
mod placeholders;
mod proposal;
mod public_variables;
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
use dockerfile_candidates::{DockerfileCandidate, Suitability};
pub(crate) use files::Project;
pub use proposal::ServiceProposal;
pub use public_variables::is_public_variable;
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
    let project_error =
        |reason: String| CommandError::refused(format!("{}: {reason}", directory.display()));
    let path = directory.canonicalize().map_err(|it| project_error(it.to_string()))?;
    let project = Project { directory: path.clone(), member_path: workspace::member_path(&path) };
    let (declarations, catalog) =
        (declarations::read_all(&project), FrameworkCatalog::load().map_err(CommandError::error)?);
    let framework = match framework_name {
        Some(name) => Ok(Some(
            named_framework(&project, &catalog, &declarations, name).map_err(project_error)?,
        )),
        None => detect_framework(&project, &catalog, &declarations),
    };
    let members = describe_members(&project, &catalog);
    // The scripts at the top of a workspace usually run those of its members.
    let is_workspace_script = |proposal: &ServiceProposal| {
        members.is_some() && proposal.merged.is_weak_match && framework_name.is_none()
    };
    let framework =
        framework.map(|detected_proposal| detected_proposal.filter(|it| !is_workspace_script(it)));
    let (mut candidates, mut skipped_dockerfiles) = (Vec::new(), Vec::new());
    for path in dockerfile_candidates::find_dockerfiles(&project) {
        match DockerfileCandidate::read(&project, &path, &declarations) {
            Ok(candidate) => candidates.push(candidate),
            Err(reason) => {
                skipped_dockerfiles.push(format!("{path}, which cannot be read: {reason}"))
            }
        }
    }
    candidates.sort_by_key(DockerfileCandidate::rank);
    let is_acceptable = |candidate: &DockerfileCandidate| match candidate.suitability {
        Suitability::Suitable => true,
        Suitability::Doubtful(_) => matches!(framework, Ok(None)),
        Suitability::Unsuitable(_) => false,
    };
    let chosen_dockerfile = match choice {
        DockerfileChoice::Best if candidates.first().is_some_and(is_acceptable) => {
            Some(candidates.remove(0))
        }
        DockerfileChoice::Best | DockerfileChoice::Plain => None,
        DockerfileChoice::Named(path) => {
            let relative_path =
                declarations::join_paths("", path).filter(|_| !path.starts_with('/'));
            let path = relative_path.ok_or_else(|| {
                project_error(format!("--dockerfile {path} is not a path inside the project"))
            })?;
            candidates.retain(|it| it.build.dockerfile != path);
            Some(
                DockerfileCandidate::read(&project, &path, &declarations)
                    .map_err(|reason| project_error(format!("{path}: {reason}")))?,
            )
        }
    };
    skipped_dockerfiles.extend(candidates.iter().map(
        |DockerfileCandidate { build, suitability, .. }| match suitability {
            Suitability::Suitable => build.dockerfile.clone(),
            Suitability::Doubtful(reason) | Suitability::Unsuitable(reason) => {
                format!("{}, which {reason}", build.dockerfile)
            }
        },
    ));
    let skipped_note = (!skipped_dockerfiles.is_empty()).then(|| {
        format!("{}. To build one: baton new --dockerfile PATH", skipped_dockerfiles.join("; "))
    });
    let mut proposal = match chosen_dockerfile {
        Some(dockerfile) => {
            let mut proposal = ServiceProposal::for_image(
                &project,
                dockerfile,
                &declarations,
                framework.unwrap_or_default(),
            );
            let context = proposal.image.as_ref().and_then(|build| build.context.as_deref());
            let context = Project::standalone(&path.join(context.unwrap_or_default()));
            proposal.place_database(&context, database::declared_address(&project));
            proposal
        }
        None => {
            let mut proposal = framework.map_err(project_error)?.ok_or_else(|| {
                if let Some(members) = &members {
                    return project_error(format!("this is a workspace, and each of its applications gets a baton.toml of its own. Run baton new in one of: {members}"));
                }
                project_error(format!(
                    "baton does not know how this project runs in production. Write its command as `web: …` into a Procfile, or name its framework with --framework. Files that no process runs, such as a model, need no baton.toml: see the guide \"Distribute a file\", or baton group create --help. Or begin with: \
                     baton config example baton.toml >baton.toml{}",
                    skipped_note.as_ref().map(|it| format!("\nNot used: {it}")).unwrap_or_default()
                ))
            })?;
            proposal.apply_declarations(&project, &declarations, &candidates);
            proposal.add_data_dirs(&project, &declarations, candidates.first());
            proposal.place_database(&project, database::declared_address(&project));
            proposal.add_placeholders(&project);
            proposal.require_php(&project);
            proposal.warn_of_migrations(&project);
            let ignored_paths =
                WorkingCopy::new(&project.directory).and_then(|it| it.ignored_paths());
            proposal.exclude_ignored(&ignored_paths.map_err(|it| project_error(it.to_string()))?);
            proposal.close_htaccess_paths(&project.directory);
            proposal.choose_versions(&project, &candidates);
            if let Some(member) = &project.member_path {
                proposal.rebase_on_workspace_root(
                    member,
                    &project.workspace_root(),
                    project.find("/pnpm-lock.yaml").is_empty(),
                );
            }
            proposal
        }
    };
    proposal.unused_declarations.extend(skipped_note);
    proposal.unused_declarations.extend(members.map(|list| {
        format!(
            "the members {list} of this workspace. To deploy one by itself, run baton new there"
        )
    }));
    let directory_name =
        project.directory.file_name().and_then(|name| sanitize_name(&name.to_string_lossy()));
    proposal.service = directory_name.unwrap_or_else(|| "web".to_owned());
    Ok(proposal)
}

/// Returns the variable values that the project declares, and that apply to every kind of release.
fn declared_settings(declarations: &[Declarations]) -> BTreeMap<String, String> {
    declarations.iter().flat_map(|file| file.settings.clone()).collect_map()
}

/// Returns the proposal for the matching framework. A command in the Procfile wins over a weak
/// match, which rests only on a script in `package.json`.
fn detect_framework(
    project: &Project,
    catalog: &FrameworkCatalog,
    declarations: &[Declarations],
) -> Result<Option<ServiceProposal>, String> {
    let settings = declared_settings(declarations);
    let detected_proposal = FrameworkDetector::new(project, catalog, &settings).detect()?;
    let web_command = WebCommand::from_declarations(declarations)
        .filter(|web| web.rejection_reason(project).is_none());
    let is_better = |web: &WebCommand| {
        detected_proposal.as_ref().is_none_or(|proposal| {
            proposal.merged.is_weak_match
                && !(web.is_start_script() && proposal.merged.run.is_some())
        })
    };
    match web_command.filter(is_better) {
        Some(_) => {
            FrameworkDetector::new(project, catalog, &settings).detect_from_procfile().map(Some)
        }
        None => Ok(detected_proposal),
    }
}

fn named_framework(
    project: &Project,
    catalog: &FrameworkCatalog,
    declarations: &[Declarations],
    name: &str,
) -> Result<ServiceProposal, String> {
    FrameworkDetector::new(project, catalog, &declared_settings(declarations))
        .detect_among(&catalog.find_by_name(name)?)
}

/// Lists the workspace members that baton can run, each with its framework, for a message.
fn describe_members(project: &Project, catalog: &FrameworkCatalog) -> Option<String> {
    let descriptions = workspace::members(project).into_iter().filter_map(|path| {
        let member =
            Project { directory: project.directory.join(&path), member_path: Some(path.clone()) };
        let proposal =
            FrameworkDetector::new(&member, catalog, &BTreeMap::new()).detect().ok()??;
        // A build script alone does not make an application: libraries have one too.
        let is_library = proposal.merged.is_weak_match
            && proposal.merged.kind == Some(catalog::ProposalKind::Files)
            && !proposal.merged.unknown.is_empty();
        Some(format!("{path} ({})", proposal.merged.name.filter(|_| !is_library)?))
    });
    descriptions.reduce(|list, next| format!("{list}, {next}"))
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
    let result = FileAccess::Public
        .create_new_file(&path)
        .and_then(|mut file| file.write_all(proposal.to_toml().as_bytes()));
    result.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => CommandError::refused(format!(
            "{} exists, and stays as it is. To see the proposal: baton new --dry-run",
            path.display()
        )),
        _ => CommandError::error(format!("{}: {error}", path.display())),
    })?;
    Ok(path)
}
