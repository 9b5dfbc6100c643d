//! Proposal of a `baton.toml` for a project, from the files by which its kind is known.
//!
//! * `interpreted`: Python, Ruby, PHP and Node.js; `built`: Java, Go, Rust, images and static sites
//! * `proposal`: the text of the file

mod built;
mod interpreted;
mod proposal;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use baton_protocol::id::ServiceName;

use crate::exit::Failed;
use crate::store::SERVICE_FILE;
pub use proposal::Proposal;

/// Bytes of a project's file that are read. Settings and lists of packages are shorter.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// Longest name that is made of a directory's name.
const NAME_CHARS_MAX: usize = 30;

/// Kinds of projects, in the order in which they are tried. Most have a `package.json` for their assets, and many a Dockerfile.
const KINDS: [fn(&Project) -> Option<Proposal>; 10] = [
    interpreted::django,
    interpreted::flask_or_fastapi,
    interpreted::ruby,
    interpreted::php,
    built::java,
    built::go,
    built::rust,
    interpreted::node,
    built::image,
    built::site,
];

/// Directory with the sources of an application.
struct Project(PathBuf);

impl Project {
    fn has(&self, path: &str) -> bool {
        self.0.join(path).exists()
    }

    /// Returns the text of a file; empty if it cannot be read.
    fn read(&self, path: &str) -> String {
        let mut bytes = Vec::new();
        let file =
            Some(self.0.join(path)).filter(|it| it.is_file()).and_then(|it| File::open(it).ok());
        let _ = file.map(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
        String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned()
    }

    /// Returns the sorted names in one of the project's directories.
    fn names_in(&self, directory: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.0.join(directory)).into_iter().flatten().flatten();
        let mut names: Vec<_> =
            entries.filter_map(|it| it.file_name().into_string().ok()).collect();
        names.sort();
        names
    }
}

/// Returns the first text in quotes that follows `marker` in a line that is no comment.
fn quoted_after<'a>(text: &'a str, marker: &str) -> Option<&'a str> {
    let mut lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.find_map(|line| {
        line.split_once(marker)?.1.split(['"', '\'']).nth(1).filter(|it| !it.is_empty())
    })
}

/// Looks at a project, and proposes its `baton.toml`.
///
/// # Errors
/// The project is of no known kind.
pub fn propose(directory: &Path, service: Option<ServiceName>) -> Result<Proposal, Failed> {
    let shown = directory.display();
    let project =
        Project(directory.canonicalize().map_err(|it| Failed::refused(format!("{shown}: {it}")))?);
    let mut proposal = KINDS.iter().find_map(|kind| kind(&project)).ok_or_else(|| {
        Failed::refused(format!(
            "{shown} has none of the files by which baton knows a project: manage.py, app.py, config.ru, *.php, pom.xml, build.gradle, \
             go.mod, Cargo.toml, package.json, Dockerfile, index.html. Begin with: baton config example baton.toml >baton.toml"
        ))
    })?;
    proposal.add_general_guesses();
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
        File::create_new(&path).and_then(|mut it| it.write_all(proposal.text().as_bytes()));
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => Failed::refused(format!(
            "{} exists, and stays as it is. To see the proposal: baton new --dry-run",
            path.display()
        )),
        _ => Failed::error(format!("{}: {error}", path.display())),
    })?;
    Ok(path)
}
