//! Simulates how Apache handles a request for a file, given the `.htaccess` files in the
//! directories above it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::parser::{Action, Condition, Htaccess, HtaccessLine, Rewrite};

/// `.htaccess` files of a project, by their directories.
pub(super) struct ApacheSite<'a> {
    pub files: BTreeMap<&'a Path, Htaccess>,
    /// Document root.
    pub root: &'a Path,
}

/// A line, with the directory of its `.htaccess` file.
pub(super) type Rule<'a> = (&'a Path, &'a HtaccessLine);

impl ApacheSite<'_> {
    /// Returns the rule that blocks the file at `path` for every anonymous client.
    pub fn blocking_rule(&self, path: &Path) -> Option<Rule<'_>> {
        let ancestor_files =
            path.ancestors().skip(1).filter_map(|directory| self.files.get_key_value(directory));
        let innermost_first =
            Vec::from_iter(ancestor_files.map(|(directory, file)| (*directory, file)));
        let name = path.file_name()?.to_string_lossy();
        let url = format!("/{}", path.strip_prefix(self.root).unwrap_or(path).display());
        // Apache applies `<Files>` sections after all directory rules, and the last decision wins.
        let section_decision = innermost_first.iter().find_map(|(directory, file)| {
            let sections = file.sections.iter().rev();
            let mut matching_sections = sections.filter(|section| {
                section.pattern.as_ref().is_some_and(|pattern| pattern.is_match(&name))
            });
            matching_sections.find_map(|section| {
                Some(section.access.decision()?.map_err(|_| (*directory, &section.line)))
            })
        });
        let directory_decision = || {
            // A project may deny its top directory because the document root is further down.
            let mut served_directories =
                innermost_first.iter().filter(|(directory, _)| !self.is_above_root(directory));
            served_directories.find_map(|(directory, file)| {
                Some(file.access.decision()?.map_err(|line| (*directory, line)))
            })
        };
        let blocking_redirect = || {
            innermost_first.iter().find_map(|(directory, file)| {
                let mut error_redirects = file.error_redirects.iter();
                let matching_redirect = error_redirects.find(|(_, pattern)| {
                    pattern.as_ref().is_some_and(|pattern| pattern.is_match(&url))
                });
                matching_redirect.map(|(line, _)| (*directory, line))
            })
        };
        let blocking_rewrite = || {
            let (directory, rules) = innermost_first
                .iter()
                .find_map(|(directory, file)| Some((*directory, file.rewrites.as_ref()?)))?;
            let relative_path = path.strip_prefix(directory).ok()?.to_string_lossy();
            let mut applicable_rules =
                rules.iter().filter(|rule| rule.applies(&relative_path, &url) == Some(true));
            let rule = applicable_rules.find(|rule| rule.action != Action::Continue)?;
            let hides_file = match &rule.action {
                Action::Refuse => true,
                Action::Replace(target) => {
                    !self.is_above_root(directory) && self.resolve(directory, target) != path
                }
                Action::Continue | Action::Stop | Action::Move(_) => false,
            };
            hides_file.then_some((directory, &rule.line))
        };
        section_decision
            .or_else(directory_decision)
            .and_then(Result::err)
            .or_else(blocking_redirect)
            .or_else(blocking_rewrite)
    }

    pub fn is_above_root(&self, directory: &Path) -> bool {
        self.root.starts_with(directory) && self.root != directory
    }

    /// Resolves the `target` of a rule in `directory` to a path in the project.
    pub fn resolve(&self, directory: &Path, target: &str) -> PathBuf {
        match target.strip_prefix('/') {
            Some(absolute) => self.root.join(absolute),
            None => directory.join(target.trim_start_matches("./")),
        }
    }
}

impl Rewrite {
    /// Returns whether the rule applies to an existing file; `None` if that depends on more than
    /// its path.
    fn applies(&self, relative_path: &str, url: &str) -> Option<bool> {
        if !self.pattern.matches(relative_path)? {
            return Some(false);
        }
        let holds = |condition: &Condition| match condition {
            Condition::Fixed(holds) => Some(*holds),
            Condition::Url(pattern) => pattern.matches(url),
            Condition::Capture(group, pattern) => {
                let captures = self.pattern.regex.as_ref()?.captures(relative_path)?;
                pattern.matches(captures.get(*group).map_or("", |found| found.as_str()))
            }
            Condition::Unknown => None,
        };
        Some(self.conditions.iter().all(|alternatives| {
            alternatives.iter().any(|condition| holds(condition) == Some(true))
        }))
    }

    /// Returns whether the path alone determines if the rule applies.
    pub fn is_decidable(&self) -> bool {
        self.conditions.iter().flatten().all(|condition| match condition {
            Condition::Fixed(_) => true,
            Condition::Url(pattern) | Condition::Capture(_, pattern) => pattern.regex.is_some(),
            Condition::Unknown => false,
        })
    }

    pub fn skips_existing_files(&self) -> bool {
        self.conditions.iter().any(|alternatives| {
            alternatives.iter().all(|condition| matches!(condition, Condition::Fixed(false)))
        })
    }
}
