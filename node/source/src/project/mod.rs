//! Proposal of a `baton.toml` for a project, from what it declares, and from the files by which its kind is known.
//!
//! * `declared`: what it tells other tools; `image`: its Dockerfile; `preference`, `web`: the proposals from these
//! * `versions`: those of its runtimes; `dependencies`: its packages; `needs`: what follows from them; `data`: where it writes; `workspace`: its members
//! * `frameworks/`: an entry for each kind; `knowledge`: their form; `recognition`: applies them to the project's `files`
//! * `proposal`: the file; `findings`: what a person must know about it; [`setup`]: the commands for its group

mod closed;
mod data;
mod declared;
mod dependencies;
mod files;
mod findings;
mod image;
mod knowledge;
mod needs;
mod preference;
mod proposal;
mod recognition;
pub mod setup;
#[cfg(test)]
mod tests;
mod versions;
mod web;
mod workspace;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::ServiceName;

use crate::working_copy::WorkingCopy;
use baton_api::exit::Failed;
use baton_files::access::Access;
use baton_files::runnable::SERVICE_FILE;
use declared::Declared;
pub(crate) use files::Project;
use image::{Candidate, Fitness};
use knowledge::Knowledge;
pub use proposal::Proposal;
use recognition::Recognition;
pub(crate) use versions::is_in;
use web::Web;

/// Longest name that is made of a directory's name.
const NAME_CHARS_MAX: usize = 30;

/// Dockerfile that a proposal is to build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted<'a> {
    /// The project's one for production, if it has any.
    Best,
    /// The one at this path in the project.
    Named(&'a str),
    /// None: the release is a plain process, or files.
    Plain,
}

/// Looks at a project, and proposes its `baton.toml`. A person may have `named` its framework.
///
/// # Errors
/// The project is of no known kind, or has a file that cannot be read.
pub fn propose(
    directory: &Path,
    named: Option<&str>,
    wanted: Wanted<'_>,
) -> Result<Proposal, Failed> {
    let refused = |why: String| Failed::refused(format!("{}: {why}", directory.display()));
    let path = directory.canonicalize().map_err(|it| refused(it.to_string()))?;
    let project = Project(path.clone(), workspace::place_of(&path));
    let (declared, knowledge) =
        (declared::all(&project), Knowledge::load().map_err(Failed::error)?);
    let framework = match named {
        Some(name) => {
            Ok(Some(named_framework(&project, &knowledge, &declared, name).map_err(refused)?))
        }
        None => framework(&project, &knowledge, &declared),
    };
    let members = applications(&project, &knowledge);
    // The scripts at the top of a workspace usually run those of its members.
    let is_only_top = |it: &Proposal| members.is_some() && it.all.vague && named.is_none();
    let framework = framework.map(|found| found.filter(|it| !is_only_top(it)));
    let (mut candidates, mut passed) = (Vec::new(), Vec::new());
    for path in image::find(&project) {
        match Candidate::of(&project, &path, &declared) {
            Ok(candidate) => candidates.push(candidate),
            Err(why) => passed.push(format!("{path}, which cannot be read: {why}")),
        }
    }
    candidates.sort_by_key(Candidate::rank);
    let is_good = |it: &Candidate| match it.fitness {
        Fitness::Fit => true,
        Fitness::Doubtful(_) => matches!(framework, Ok(None)),
        Fitness::Unfit(_) => false,
    };
    let chosen = match wanted {
        Wanted::Best if candidates.first().is_some_and(is_good) => Some(candidates.remove(0)),
        Wanted::Best | Wanted::Plain => None,
        Wanted::Named(path) => {
            let inside = declared::joined("", path).filter(|_| !path.starts_with('/'));
            let path = inside.ok_or_else(|| {
                refused(format!("--dockerfile {path} is not a path inside the project"))
            })?;
            candidates.retain(|it| it.build.dockerfile != path);
            Some(
                Candidate::of(&project, &path, &declared)
                    .map_err(|why| refused(format!("{path}: {why}")))?,
            )
        }
    };
    passed.extend(candidates.iter().map(|Candidate { build, fitness, .. }| match fitness {
        Fitness::Fit => build.dockerfile.clone(),
        Fitness::Doubtful(why) | Fitness::Unfit(why) => {
            format!("{}, which {why}", build.dockerfile)
        }
    }));
    let passed = (!passed.is_empty())
        .then(|| format!("{}. To build one: baton new --dockerfile PATH", passed.join("; ")));
    let mut proposal = match chosen {
        Some(chosen) => {
            Proposal::for_image(&project, chosen, &declared, framework.unwrap_or_default())
        }
        None => {
            let mut proposal = framework.map_err(refused)?.ok_or_else(|| {
                if let Some(members) = &members {
                    return refused(format!("this is a workspace, and each of its applications gets a baton.toml of its own. Run baton new in one of: {members}"));
                }
                refused(format!(
                    "baton does not know how this project runs in production. Write its command as `web: …` into a Procfile, or name its framework with --framework. Or begin with: \
                     baton config example baton.toml >baton.toml{}",
                    passed.as_ref().map(|it| format!("\nNot used: {it}")).unwrap_or_default()
                ))
            })?;
            proposal.prefer(&project, &declared, &candidates);
            proposal.find_data(&project, &declared, candidates.first());
            proposal.require_php(&project);
            proposal.warn_of_migrations(&project);
            let ignored = WorkingCopy::of(&project.0).and_then(|it| it.ignored());
            proposal.exclude_ignored(&ignored.map_err(|it| refused(it.to_string()))?);
            proposal.close_denied(&project.0);
            proposal.choose_versions(&project, &candidates);
            if let Some(member) = &project.1 {
                proposal.move_to_top(
                    member,
                    &project.root(),
                    project.find("/pnpm-lock.yaml").is_empty(),
                );
            }
            proposal
        }
    };
    let context = proposal.image.as_ref().and_then(|build| build.context.as_ref());
    proposal.warn_of_sqlite(&Project::alone(&path.join(context.map_or("", String::as_str))));
    proposal.unused.extend(passed);
    proposal.unused.extend(members.map(|it| {
        format!("the members {it} of this workspace. To deploy one by itself, run baton new there")
    }));
    let own = project.0.file_name().and_then(|name| name_from(&name.to_string_lossy()));
    proposal.service = own.unwrap_or_else(|| "web".to_owned());
    Ok(proposal)
}

/// Returns the values of variables that a project declares for any kind of release.
fn settings(declared: &[Declared]) -> BTreeMap<String, String> {
    declared.iter().flat_map(|file| file.settings.clone()).collect_map()
}

/// Returns the proposal of the framework that fits. A command in the Procfile counts for more than a vague one.
fn framework(
    project: &Project,
    knowledge: &Knowledge,
    declared: &[Declared],
) -> Result<Option<Proposal>, String> {
    let settings = settings(declared);
    let found = Recognition::new(project, knowledge, &settings).of_any()?;
    let web = Web::of(declared).filter(|web| web.obstacle(project).is_none());
    let is_better = |web: &Web| {
        found
            .as_ref()
            .is_none_or(|it| it.all.vague && !(web.is_start_script() && it.all.run.is_some()))
    };
    match web.filter(is_better) {
        Some(_) => Recognition::new(project, knowledge, &settings).of_procfile().map(Some),
        None => Ok(found),
    }
}

fn named_framework(
    project: &Project,
    knowledge: &Knowledge,
    declared: &[Declared],
    name: &str,
) -> Result<Proposal, String> {
    Recognition::new(project, knowledge, &settings(declared)).of_named(&knowledge.named(name)?)
}

/// Names the members of a workspace that baton knows how to run, each with its kind.
fn applications(project: &Project, knowledge: &Knowledge) -> Option<String> {
    let known = workspace::members(project).into_iter().filter_map(|path| {
        let member = Project(project.0.join(&path), Some(path.clone()));
        let found = Recognition::new(&member, knowledge, &BTreeMap::new()).of_any().ok()??;
        // A library has a script to build, too.
        let is_library = found.all.vague
            && found.all.kind == Some(knowledge::Kind::Files)
            && !found.all.unknown.is_empty();
        Some(format!("{path} ({})", found.all.name.filter(|_| !is_library)?))
    });
    known.reduce(|all, next| format!("{all}, {next}"))
}

/// Returns the name for a service, a worker or a task that is most like a text.
fn name_from(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let name: String = words.collect::<Vec<_>>().join("-").chars().take(NAME_CHARS_MAX).collect();
    name.trim_end_matches('-').parse::<ServiceName>().ok().map(|it| it.to_string())
}

/// Writes the proposed file, and returns its path.
///
/// # Errors
/// The project has a `baton.toml` already, or it cannot be written.
pub fn write(directory: &Path, proposal: &Proposal) -> Result<PathBuf, Failed> {
    let path = directory.join(SERVICE_FILE);
    let written =
        Access::Public.new_file(&path).and_then(|mut it| it.write_all(proposal.text().as_bytes()));
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => Failed::refused(format!(
            "{} exists, and stays as it is. To see the proposal: baton new --dry-run",
            path.display()
        )),
        _ => Failed::error(format!("{}: {error}", path.display())),
    })?;
    Ok(path)
}
