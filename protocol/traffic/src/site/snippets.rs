//! An admin's config snippets for nginx and PHP, and the files that they refer to.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use baton_base::collect::CollectTree as _;
use baton_base::secret::Secret;

/// What messages call the snippets.
pub const SNIPPETS_NOUN: &str = "own lines for nginx or PHP";

/// Maximum number of snippet files in one group.
pub const SNIPPET_FILES_MAX: usize = 64;
/// Maximum total size of a group's snippet files.
pub const SNIPPETS_BYTES_MAX: usize = 96 * 1024;

pub const FILE_NAME_BYTES_MAX: usize = 100;

/// Program that a file is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemas", schemars(rename = "LinePart"))]
pub enum SnippetTarget {
    /// nginx in front of the group: `domain/NAME`.
    Domain,
    /// nginx that serves the files of a site: `site/NAME`.
    Site,
    /// The pool of PHP-FPM: `php.conf`.
    Php,
}

impl SnippetTarget {
    /// Splits a path into its target and its file name. Returns `None` if the path is not allowed.
    pub fn parse_path(path: &str) -> Option<(Self, &str)> {
        let (target, name) = match path.split_once('/') {
            Some(("domain", name)) => (Self::Domain, name),
            Some(("site", name)) => (Self::Site, name),
            _ => return (path == "php.conf").then_some((Self::Php, path)),
        };
        let is_plain = name
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "._-@+".contains(character));
        (is_plain && name.len() <= FILE_NAME_BYTES_MAX && !matches!(name, "" | "." | ".."))
            .then_some((target, name))
    }

    /// Returns the targets that a node needs, given whether it runs the service and whether it runs
    /// the proxy.
    pub fn for_role(serves: bool, is_proxy: bool) -> BTreeSet<Self> {
        let candidates = [(Self::Domain, is_proxy), (Self::Site, serves), (Self::Php, serves)];
        candidates
            .into_iter()
            .filter_map(|(target, applies)| applies.then_some(target))
            .collect_set()
    }
}

/// Text of each file, by its path: `domain/NAME`, `site/NAME` or `php.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Lines"))]
pub struct ConfigSnippets(pub BTreeMap<String, Secret>);

impl ConfigSnippets {
    /// Checks the paths and the size.
    pub fn check(&self) -> Result<(), String> {
        if let Some(path) = self.0.keys().find(|path| SnippetTarget::parse_path(path).is_none()) {
            return Err(format!(
                "{:?} has no place. The files are domain/NAME for the balancers, site/NAME for \
                 the servers of a site, and php.conf. A NAME has letters, digits and . _ - @ +",
                baton_base::text::shorten(path, FILE_NAME_BYTES_MAX)
            ));
        }
        if let Some((path, _)) = self.0.iter().find(|(_, text)| text.0.contains('\0')) {
            return Err(format!("{path} is no text"));
        }
        let bytes: usize = self.0.values().map(|text| text.0.len()).sum();
        if self.0.len() > SNIPPET_FILES_MAX || bytes > SNIPPETS_BYTES_MAX {
            return Err(format!(
                "a group has up to {SNIPPET_FILES_MAX} such files, with {SNIPPETS_BYTES_MAX} \
                 bytes together"
            ));
        }
        Ok(())
    }

    /// Returns the hash with which an admin confirms exactly these files.
    pub fn hash(&self) -> String {
        blake3::hash(self.joined().as_bytes()).to_hex().chars().take(32).collect()
    }

    /// Returns the targets that have a file.
    pub fn targets(&self) -> BTreeSet<SnippetTarget> {
        self.0.keys().filter_map(|path| Some(SnippetTarget::parse_path(path)?.0)).collect_set()
    }

    /// Returns only the files for these targets.
    #[must_use]
    pub fn for_targets(&self, targets: &BTreeSet<SnippetTarget>) -> Self {
        let mut files = self.0.clone();
        files.retain(|path, _| {
            SnippetTarget::parse_path(path).is_some_and(|(target, _)| targets.contains(&target))
        });
        Self(files)
    }

    pub fn joined(&self) -> String {
        self.0.iter().map(|(path, text)| format!("{path}\n{}\0", text.0)).collect()
    }

    pub fn split(joined: &str) -> Self {
        let files = joined.split('\0').filter_map(|file| file.split_once('\n'));
        Self(files.map(|(path, text)| (path.to_owned(), Secret(text.to_owned()))).collect_map())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leaves_its_directory() {
        for path in
            ["site/..", "site/../x", "/etc/x", "site/", "domain/a/b", "site/a\nb", "own.conf"]
        {
            assert_eq!(SnippetTarget::parse_path(path), None, "{path:?}");
        }
        assert_eq!(
            SnippetTarget::parse_path("domain/.htpasswd"),
            Some((SnippetTarget::Domain, ".htpasswd"))
        );
    }

    #[test]
    fn files_round_trip_through_padded_text() {
        let files = [("php.conf", "a\n\nb"), ("site/empty", "")];
        let snippets = ConfigSnippets(
            files.map(|(path, text)| (path.to_owned(), Secret(text.to_owned()))).into(),
        );
        assert_eq!(ConfigSnippets::split(&(snippets.joined() + "\0\0\0")), snippets);
    }
}
