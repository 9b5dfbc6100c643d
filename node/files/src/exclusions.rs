//! Paths that the key `exclude` of a directory's `baton.toml` keeps out of its release.

use std::path::Path;

use baton_spec::runtime;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::runnable::load_service_file;
use crate::error::{SourceError, StoreError};
use crate::runnable::SERVICE_FILE;

/// Patterns of one directory, with the rules of `.gitignore`.
#[derive(Debug)]
pub struct Exclusions(Gitignore);

impl Default for Exclusions {
    fn default() -> Self {
        Self(Gitignore::empty())
    }
}

impl Exclusions {
    /// Reads the patterns of a directory.
    ///
    /// # Errors
    /// Its `baton.toml` or one of the patterns is refused.
    pub fn load(source: &Path) -> Result<Self, StoreError> {
        let invalid_pattern = |error: ignore::Error| {
            StoreError::source(source.join(SERVICE_FILE), SourceError::Pattern(error.to_string()))
        };
        let mut patterns = GitignoreBuilder::new("");
        for pattern in load_service_file(source)?.exclude {
            // People also write `./tests`, which matches nothing in git.
            let pattern = pattern.strip_prefix("./").map_or(pattern.clone(), |it| format!("/{it}"));
            patterns.add_line(None, &pattern).map_err(invalid_pattern)?;
        }
        patterns.build().map(Self).map_err(invalid_pattern)
    }

    /// Returns whether a path below the directory is left out, given that its parent is not. `baton.toml` and the runtimes never are.
    pub fn excludes(&self, path: &Path, is_directory: bool) -> bool {
        path != Path::new(SERVICE_FILE)
            && !path.starts_with(runtime::DIRECTORY)
            && self.0.matched(path, is_directory).is_ignore()
    }

    /// Returns whether a file is left out, alone or with one of its directories.
    pub fn excludes_file(&self, path: &Path) -> bool {
        let mut parents = path.ancestors().skip(1).filter(|it| !it.as_os_str().is_empty());
        self.excludes(path, false) || parents.any(|parent| self.excludes(parent, true))
    }
}
