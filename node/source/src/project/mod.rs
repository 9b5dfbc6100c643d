//! Proposal of a `baton.toml` for a project, from the files by which its kind is known.
//!
//! * `frameworks/`: an entry for each kind; `knowledge`: their form
//! * `recognition`: applies them to the project's `files`; `proposal`: the result

mod files;
mod knowledge;
mod proposal;
mod recognition;
#[cfg(test)]
mod tests;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use baton_protocol::id::ServiceName;

use crate::working_copy::WorkingCopy;
use baton_api::exit::Failed;
use baton_files::access::Access;
use baton_files::runnable::SERVICE_FILE;
use files::Project;
use knowledge::Knowledge;
pub use proposal::Proposal;
use recognition::Recognition;

/// Longest name that is made of a directory's name.
const NAME_CHARS_MAX: usize = 30;

/// Looks at a project, and proposes its `baton.toml`.
///
/// # Errors
/// The project is of no known kind, or has a file that cannot be read.
pub fn propose(directory: &Path, service: Option<ServiceName>) -> Result<Proposal, Failed> {
    let refused = |why: String| Failed::refused(format!("{}: {why}", directory.display()));
    let project = Project(directory.canonicalize().map_err(|it| refused(it.to_string()))?);
    let found = Recognition::of(&project, &Knowledge::load().map_err(Failed::error)?);
    let mut proposal = found.map_err(refused)?.ok_or_else(|| {
        refused(
            "baton does not know how this project runs in production. `baton new --help` lists the kinds that it knows. Begin with: \
             baton config example baton.toml >baton.toml"
                .to_owned(),
        )
    })?;
    let ignored = WorkingCopy::of(&project.0).and_then(|it| it.ignored());
    proposal.exclude_ignored(&ignored.map_err(|it| refused(it.to_string()))?);
    proposal.service = service.map_or_else(|| name_of(&project.0), |it| it.to_string());
    Ok(proposal)
}

fn name_of(directory: &Path) -> String {
    let name = directory.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let name: String = words.collect::<Vec<_>>().join("-").chars().take(NAME_CHARS_MAX).collect();
    name.trim_end_matches('-')
        .parse::<ServiceName>()
        .map_or_else(|_| "web".to_owned(), |it| it.to_string())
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
