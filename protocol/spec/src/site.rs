//! Rules for serving a files-only release: `root`, `closed`, `open` and `fallback` under
//! `[files]`. `closed` lists paths that the web server must not serve, and `open` lists
//! [private files](crate::private_files) that it may serve.
//!
//! The rules are plain values, never nginx config snippets. A manifest from another node can hold
//! any text, so each node validates them.

use std::path::Path;

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;
use baton_base::path::SafePath;

/// Maximum number of entries in `closed`. The log holds them for each release.
pub const CLOSED_MAX: usize = 64;

/// Maximum length of a path in these keys.
pub const PATH_BYTES_MAX: usize = 120;

/// Maximum number of `*` in one entry of `closed`. Each one multiplies nginx's work for a long
/// request path.
const WILDCARDS_MAX: usize = 2;

/// Prefix of an entry that applies in every directory.
pub const ANY_DIRECTORY: &str = "**/";

/// Rules for the web server that serves a files-only release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRules {
    /// Document root; an empty string for the top of the release. With `None`, the site's
    /// configuration decides.
    pub root: Option<String>,
    /// Paths that no request may reach, from the top of the release.
    pub closed: Vec<String>,
    /// Page below the root that is served for the routes of a single-page application.
    pub fallback: Option<String>,
    /// Paths that are served although their names are those of private files. `closed` wins.
    #[serde(default, with = "Field::<8>")]
    pub open: Vec<String>,
}

/// Why a value under `[files]` is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("files.{key}: {path:?} {fault}")]
pub struct SiteRuleError {
    pub key: &'static str,
    pub path: String,
    pub fault: SiteRuleFault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SiteRuleFault {
    /// The path is empty, or leaves the release.
    #[error("is not a path inside the release, such as public/docs")]
    Outside,
    /// The path is longer than [`PATH_BYTES_MAX`].
    #[error("is longer than {PATH_BYTES_MAX} bytes")]
    TooLong,
    /// The list is longer than [`CLOSED_MAX`].
    #[error("is entry {}, and {CLOSED_MAX} are allowed. Name a directory, or a pattern such as *.sql", CLOSED_MAX + 1)]
    TooMany,
    /// The path has a character that is special to nginx.
    #[error("may only have letters, digits and / . _ - + @")]
    Characters,
    /// The pattern has a form that baton does not know.
    #[error(
        "is no pattern that baton knows. It may begin with **/, and have two * that stand for a \
         part of one name"
    )]
    Pattern,
    /// The fallback could be a script, which nginx would send as text.
    #[error("is no page: name a file that ends in .html, and has no name that begins with a dot")]
    NoPage,
    /// The path is inside a directory that the service can write to.
    #[error("lies in a path of writable, where an upload could become a page or a script")]
    Writable,
    /// The entry would block the root or the fallback.
    #[error("would close the root or the fallback of the site")]
    ClosesAll,
    /// The path is missing from the release, or is a link.
    #[error("is not in the release, or is a link. Check the path, the build's output and exclude")]
    Missing,
}

/// Strips the optional prefixes and suffixes that users write, as in `./dist/` and `/vendor`.
fn normalize(text: &str) -> String {
    let text = text.trim().trim_end_matches('/');
    let relative_path = text.strip_prefix("./").unwrap_or(text).trim_start_matches('/');
    if relative_path == "." { String::new() } else { relative_path.to_owned() }
}

fn check_path(path: &str) -> Result<(), SiteRuleFault> {
    if path.len() > PATH_BYTES_MAX {
        return Err(SiteRuleFault::TooLong);
    }
    match path.parse::<SafePath>().is_err() || path.contains(|c: char| c.is_control() || c == '\\')
    {
        true => Err(SiteRuleFault::Outside),
        false => Ok(()),
    }
}

fn check_plain_path(path: &str) -> Result<(), SiteRuleFault> {
    check_path(path)?;
    let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c));
    if is_plain { Ok(()) } else { Err(SiteRuleFault::Characters) }
}

/// Checks that `closed` is not too long, and that each entry is a valid pattern inside a release.
pub fn check_closed(entries: &[String]) -> Result<(), SiteRuleError> {
    check_patterns("closed", entries)
}

fn check_patterns(key: &'static str, entries: &[String]) -> Result<(), SiteRuleError> {
    for (position, entry) in entries.iter().enumerate() {
        let path = entry.strip_prefix(ANY_DIRECTORY).unwrap_or(entry);
        let is_unsupported_pattern = path.contains("**")
            || path.matches('*').count() > WILDCARDS_MAX
            || path.starts_with('!');
        let fault = if position >= CLOSED_MAX {
            Some(SiteRuleFault::TooMany)
        } else if is_unsupported_pattern {
            Some(SiteRuleFault::Pattern)
        } else {
            check_path(path).err()
        };
        if let Some(fault) = fault {
            return Err(SiteRuleError { key, path: entry.clone(), fault });
        }
    }
    Ok(())
}

/// Returns whether a name matches a pattern in which `*` stands for any text. Case is ignored.
pub fn matches_glob(pattern: &str, name: &str) -> bool {
    matches_lowercase(&pattern.to_ascii_lowercase(), &name.to_ascii_lowercase())
}

pub(crate) fn matches_lowercase(pattern: &str, name: &str) -> bool {
    let Some((prefix, after_first_star)) = pattern.split_once('*') else { return pattern == name };
    let (middle, suffix) = after_first_star.rsplit_once('*').unwrap_or(("", after_first_star));
    let between = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    between.is_some_and(|between| between.contains(middle))
}

/// Returns whether an entry of `closed` matches a path of the release or one of its parents.
pub fn blocks(entry: &str, path: &str) -> bool {
    let names = Vec::from_iter(path.split('/'));
    let (patterns, start_positions) = match entry.strip_prefix(ANY_DIRECTORY) {
        Some(rest) => (Vec::from_iter(rest.split('/')), names.len()),
        None => (Vec::from_iter(entry.split('/')), 1),
    };
    let mut windows = names.windows(patterns.len()).take(start_positions);
    windows
        .any(|names| patterns.iter().zip(names).all(|(pattern, name)| matches_glob(pattern, name)))
}

impl SiteRules {
    /// Creates the rules from the values as users write them. Without a root, the fallback is at
    /// the top of the release.
    pub(super) fn from_raw(
        root: Option<&str>,
        [closed, open]: [&[String]; 2],
        fallback: Option<&str>,
    ) -> Self {
        Self {
            root: root.map(normalize).or_else(|| fallback.map(|_| String::new())),
            closed: closed.iter().map(|entry| normalize(entry)).collect(),
            fallback: fallback.map(normalize),
            open: open.iter().map(|entry| normalize(entry)).collect(),
        }
    }

    /// Returns the path of the fallback from the top of the release.
    pub fn fallback_path(&self) -> Option<String> {
        let (root, page) = (self.root.as_deref().unwrap_or_default(), self.fallback.as_ref()?);
        Some(if root.is_empty() { page.clone() } else { format!("{root}/{page}") })
    }

    /// Returns the root and the fallback, each with its key. Only the release may provide their
    /// content.
    pub fn root_and_fallback(&self) -> impl Iterator<Item = (&'static str, String)> {
        let root = self.root.clone().filter(|root| !root.is_empty());
        let paths_by_key = [("root", root), ("fallback", self.fallback_path())];
        paths_by_key.into_iter().filter_map(|(key, path)| Some((key, path?)))
    }

    /// Validates the rules. Neither the root nor the fallback may be inside one of the `writable`
    /// paths.
    pub(super) fn check(&self, writable: &[SafePath]) -> Result<(), SiteRuleError> {
        check_closed(&self.closed)?;
        check_patterns("open", &self.open)?;
        for (key, path) in self.root_and_fallback() {
            let rule_error = |fault| SiteRuleError { key, path: path.clone(), fault };
            check_plain_path(&path).map_err(rule_error)?;
            if writable.iter().any(|parent| Path::new(&path).starts_with(parent)) {
                return Err(rule_error(SiteRuleFault::Writable));
            }
            if let Some(entry) = self.closed.iter().find(|entry| blocks(entry, &path)) {
                return Err(SiteRuleError {
                    key: "closed",
                    path: entry.clone(),
                    fault: SiteRuleFault::ClosesAll,
                });
            }
        }
        // PHP would run `page.php/a.html`.
        let is_page = |page: &&String| {
            page.ends_with(".html")
                && !page.contains(".php/")
                && !page.split('/').any(|name| name.starts_with('.'))
        };
        match self.fallback.as_ref().filter(|page| !is_page(page)) {
            Some(page) => Err(SiteRuleError {
                key: "fallback",
                path: page.clone(),
                fault: SiteRuleFault::NoPage,
            }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{SpecError, parse};

    fn rules(lines: &str) -> Result<SiteRules, SpecError> {
        parse(&format!("writable = ['cache']\n[files]\n{lines}"))
            .map(|file| file.spec.unwrap().site)
    }

    #[test]
    fn ordinary_spellings_give_the_same_rules() {
        let clean =
            rules("root = 'dist'\nclosed = ['dist/drafts']\nfallback = 'index.html'").unwrap();
        let typed =
            rules("root = './dist/'\nclosed = '/dist/drafts/'\nfallback = '/index.html'").unwrap();
        assert_eq!(typed, clean);
        assert_eq!(rules("root = '.'").unwrap().root.as_deref(), Some(""));
    }

    #[test]
    fn values_that_could_harm_a_server_are_refused() {
        for (lines, fault) in [
            ("root = '../etc'", SiteRuleFault::Outside),
            ("root = 'a; root /etc'", SiteRuleFault::Characters),
            ("root = '$host'", SiteRuleFault::Characters),
            ("root = 'cache/site'", SiteRuleFault::Writable),
            ("fallback = 'cache/index.html'", SiteRuleFault::Writable),
            ("fallback = 'config.php'", SiteRuleFault::NoPage),
            ("fallback = '.secret/a.html'", SiteRuleFault::NoPage),
            ("closed = ['/']", SiteRuleFault::Outside),
            ("closed = ['a/**/b']", SiteRuleFault::Pattern),
            ("open = ['../a']", SiteRuleFault::Outside),
            ("closed = ['!a']", SiteRuleFault::Pattern),
            ("closed = [\"a\\nb\"]", SiteRuleFault::Outside),
            ("root = 'public'\nclosed = ['pub*']", SiteRuleFault::ClosesAll),
        ] {
            let rejection = rules(lines).unwrap_err();
            assert!(
                matches!(&rejection, SpecError::Site(error) if error.fault == fault),
                "{lines}: {rejection}"
            );
        }
    }

    #[test]
    fn an_entry_closes_its_path_and_all_below_it() {
        for (entry, closed, open) in [
            ("vendor", "Vendor/a/b.php", "js/vendor/a.js"),
            ("bin", "bin", "binary"),
            ("*.sql", "dump.sql", "backup/dump.sql"),
            ("**/*.sql", "backup/dump.sql", "dump.sql.html"),
            ("plugins/*/config", "plugins/a/config/b", "plugins/config"),
        ] {
            assert!(blocks(entry, closed) && !blocks(entry, open), "{entry}");
        }
    }
}
