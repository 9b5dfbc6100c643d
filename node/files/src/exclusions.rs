//! Paths that stay out of a release: a few fixed names, and the `exclude` patterns of its
//! `baton.toml`.

use std::path::Path;

use baton_spec::runtime;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::runnable::load_service_file;
use crate::error::{SourceError, StoreError};
use crate::runnable::SERVICE_FILE;

/// Always left out of a release, at any depth, so also in nested clones and submodules.
pub const GIT_DIR: &str = ".git";

/// The macOS Finder leaves this file in each directory. It lists the other files there, which a
/// site would leak to its visitors.
pub const FINDER_FILE: &str = ".DS_Store";

/// Patterns follow the rules of `.gitignore`.
#[derive(Debug)]
pub struct Exclusions(Gitignore);

impl Default for Exclusions {
    fn default() -> Self {
        Self(Gitignore::empty())
    }
}

impl Exclusions {
    /// Reads the patterns from the `baton.toml` in `source`.
    pub fn load(source: &Path) -> Result<Self, StoreError> {
        let invalid_pattern = |error: ignore::Error| {
            StoreError::source(source.join(SERVICE_FILE), SourceError::Pattern(error.to_string()))
        };
        let mut patterns = GitignoreBuilder::new("");
        for pattern in load_service_file(source)?.exclude {
            // Admins also write `./tests`, which would match nothing in a `.gitignore`.
            let pattern = pattern.strip_prefix("./").map_or(pattern.clone(), |it| format!("/{it}"));
            patterns.add_line(None, &pattern).map_err(invalid_pattern)?;
        }
        patterns.build().map(Self).map_err(invalid_pattern)
    }

    /// Returns whether a relative path is excluded, assuming that its parent is not. `baton.toml`
    /// and the runtimes are never excluded.
    pub fn excludes(&self, path: &Path, is_directory: bool) -> bool {
        self.0.matched(path, is_directory).is_ignore()
            && path != Path::new(SERVICE_FILE)
            && !path.starts_with(runtime::DIRECTORY)
    }

    /// Returns whether a file is excluded, itself or through one of its parent directories.
    pub fn excludes_file(&self, path: &Path) -> bool {
        let mut parents = path.ancestors().skip(1).filter(|it| !it.as_os_str().is_empty());
        self.excludes(path, false) || parents.any(|parent| self.excludes(parent, true))
    }
}
