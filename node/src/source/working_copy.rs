//! Copy of a project's directory, in which its build runs. The directory itself stays as it is.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use ignore::WalkBuilder;

use crate::store::{HISTORY, SERVICE_FILE};

/// Copies what a commit of the directory would have into the new directory `to`: all files but those that `.gitignore` names. A
/// virtual environment or `node_modules` from another machine would only mislead the build.
pub(super) fn copy(directory: &Path, to: &Path) -> io::Result<()> {
    let mut walk = WalkBuilder::new(directory);
    walk.standard_filters(false).git_ignore(true).require_git(false);
    for entry in walk.filter_entry(|entry| entry.file_name() != HISTORY).build() {
        let entry = entry.map_err(io::Error::other)?;
        let (from, kind) = (entry.path(), entry.file_type());
        let to = to.join(from.strip_prefix(directory).map_err(io::Error::other)?);
        match kind {
            Some(kind) if kind.is_dir() => fs::create_dir(to)?,
            Some(kind) if kind.is_symlink() => symlink(fs::read_link(from)?, to)?,
            Some(kind) if kind.is_file() => drop(fs::copy(from, to)?),
            _ => {} // git has no sockets or pipes either
        }
    }
    if to.join(SERVICE_FILE).symlink_metadata().is_err() {
        fs::copy(directory.join(SERVICE_FILE), to.join(SERVICE_FILE))?;
    }
    Ok(())
}
