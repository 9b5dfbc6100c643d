//! Finds the paths that a project's `.htaccess` files block. nginx ignores these files, so
//! `baton new` proposes the paths for `closed`, the list in `baton.toml` of paths that are never
//! served.
//!
//! The rules are not translated. Instead, a request for each file of the project is simulated
//! against them. Made-up names in each directory are tried too, and stand for the files that the
//! application writes later.

mod evaluation;
mod parser;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_files::text_file;
use baton_spec::site::{ANY_DIRECTORY, CLOSED_MAX, blocks, check_closed};

use evaluation::{ApacheSite, Rule};
pub use parser::HtaccessLine;
use parser::{Action, Htaccess, Rewrite};

/// Limits on the size of each `.htaccess` file, and on their number.
const FILE_BYTES_MAX: u64 = 64 * 1024;
const FILES_MAX: usize = 500;

/// Limit on the words that are taken from rule patterns, and tried as directory names and
/// extensions.
const WORDS_MAX: usize = 200;

/// Extensions of the made-up names. A directory for uploads often denies all but some of these.
const EXTENSIONS: [&str; 6] = ["dat", "jpg", "png", "pdf", "css", "js"];

/// What `closed` can and cannot reproduce of a project's `.htaccess` files.
#[derive(Debug, Default)]
pub struct HtaccessReview {
    /// Entries for `closed`.
    pub closed_paths: Vec<String>,
    /// Rules that these entries do not replace.
    pub uncovered_rules: Vec<UncoveredRule>,
}

/// Rule that nginx will not follow.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UncoveredRule {
    pub reason: UncoveredReason,
    /// Path of the `.htaccess`.
    pub file: PathBuf,
    pub line: HtaccessLine,
}

/// Why `closed` does not replace a rule. The most serious reason comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UncoveredReason {
    /// The rule closes the whole site.
    WholeSite,
    /// The rule serves a subdirectory in place of the root.
    OtherRoot,
    /// The pattern uses syntax that only PCRE supports, or the file cannot be read.
    Unreadable,
    /// The rule depends on the client or the request.
    Conditional,
    /// The rule also covers files that the project does not have yet.
    FutureFiles,
    /// The rule lets some clients in, and `closed` lets in none.
    Restriction,
    /// The rule routes requests for files to a script, whereas `closed` rejects them.
    Script,
    /// The rule protects no file: a redirect, a route or a header.
    NoProtection,
}

/// Reviews the `.htaccess` files among `files`. All paths are relative to `directory`, and `root`
/// is the document root. Does blocking I/O.
pub fn review(directory: &Path, root: &str, files: &[PathBuf]) -> HtaccessReview {
    let (mut site, mut uncovered_rules) =
        (ApacheSite { files: BTreeMap::new(), root: Path::new(root) }, Vec::new());
    for (index, file) in files.iter().filter(|file| file.ends_with(".htaccess")).enumerate() {
        match (index < FILES_MAX).then(|| text_file::read(&directory.join(file), FILE_BYTES_MAX)) {
            Some(Ok(text)) => {
                _ = site.files.insert(file.parent().unwrap_or(file), Htaccess::parse(&text))
            }
            _ => uncovered_rules.push(UncoveredRule {
                reason: UncoveredReason::Unreadable,
                file: file.clone(),
                line: HtaccessLine::default(),
            }),
        }
    }
    if site.files.is_empty() {
        return HtaccessReview { closed_paths: Vec::new(), uncovered_rules };
    }
    let mut coverage = Coverage::default();
    let closed = coverage.closed_entries(&site, files);
    let is_served = |directory: &Path| {
        directory.starts_with(root)
            && !closed.iter().any(|entry| {
                directory.parent().is_some_and(|parent| blocks(entry, &parent.to_string_lossy()))
            })
    };
    for (directory, file) in site.files.iter().filter(|(directory, _)| is_served(directory)) {
        let is_closed = closed.iter().any(|entry| blocks(entry, &directory.to_string_lossy()));
        let uncovered = coverage.uncovered_rules(&site, directory, file).into_iter();
        let uncovered =
            uncovered.filter(|(reason, _)| !is_closed || *reason == UncoveredReason::Restriction);
        uncovered_rules.extend(uncovered.map(|(reason, line)| UncoveredRule {
            reason,
            file: directory.join(".htaccess"),
            line: line.clone(),
        }));
    }
    uncovered_rules.sort();
    HtaccessReview { closed_paths: closed, uncovered_rules }
}

/// Extent to which the entries of `closed` replace each rule.
#[derive(Default)]
struct Coverage<'a> {
    /// Rules that produced at least one entry.
    used_rules: BTreeSet<Rule<'a>>,
    /// Rules that block a path which no entry covers.
    incomplete_rules: BTreeMap<Rule<'a>, UncoveredReason>,
}

impl<'a> Coverage<'a> {
    /// Returns the entries for `closed`: a whole directory or extension if all of it is blocked,
    /// and otherwise single files.
    fn closed_entries(&mut self, site: &'a ApacheSite<'_>, files: &[PathBuf]) -> Vec<String> {
        let words = pattern_words(site);
        let mut directories = files
            .iter()
            .flat_map(|file| file.ancestors().skip(1))
            .map(Path::to_owned)
            .collect_set();
        directories.retain(|directory| !is_hidden(directory));
        let visible_files = files.iter().filter(|file| !is_hidden(file));
        let requests =
            Vec::from_iter(visible_files.map(|file| (file.clone(), site.blocking_rule(file))));
        let blocking_rules = requests.iter().filter_map(|(_, rule)| *rule).collect_set();
        // `closed` is case-insensitive.
        let known_directories = directories
            .iter()
            .map(|directory| directory.as_os_str().to_ascii_lowercase())
            .collect_set();
        let blocked_dirs = blocked_directories(site, &words, &blocking_rules).into_iter();
        for directory in blocked_dirs.filter(|directory| {
            !known_directories.contains(&directory.as_os_str().to_ascii_lowercase())
        }) {
            directories.extend(directory.ancestors().map(Path::to_owned));
        }
        // `a1` is an arbitrary name, which stands for any file that the application writes later.
        let request_made_up_file = |directory: &Path, extension: &str| {
            let path = directory.join(format!("a1.{extension}"));
            let rule = site.blocking_rule(&path);
            (path, rule)
        };
        let mut future_requests = Vec::new();
        for directory in &directories {
            let mut samples = Vec::from_iter(
                EXTENSIONS.map(|extension| request_made_up_file(directory, extension)),
            );
            // If all usual extensions are blocked, look for one that a rule lets through.
            if samples.iter().all(|(_, rule)| rule.is_some()) {
                samples.extend(
                    words
                        .iter()
                        .map(|word| request_made_up_file(directory, word))
                        .find(|(_, rule)| rule.is_none()),
                );
            }
            future_requests.extend(samples);
        }
        let allowed_requests =
            requests.iter().chain(&future_requests).filter(|(_, rule)| rule.is_none());
        let mut open_directories =
            allowed_requests.flat_map(|(path, _)| path.ancestors().skip(1)).collect_set();
        let is_root_closed = !open_directories.contains(site.root);
        open_directories.extend(site.root.ancestors());
        let mut closed = BTreeSet::new();
        for word in words.iter().filter(|_| !is_root_closed) {
            let mut requests_with_extension = requests.iter().filter(|(path, _)| {
                path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case(word))
            });
            let mut served_directories =
                directories.iter().filter(|directory| directory.starts_with(site.root));
            // Close an extension everywhere if it is blocked throughout the document root, while
            // other extensions are not.
            if let (_, Some(rule)) = request_made_up_file(site.root, word)
                && request_made_up_file(site.root, "unknown").1.is_none()
                && requests_with_extension
                    .all(|(path, rule)| rule.is_some() || !path.starts_with(site.root))
                && served_directories
                    .all(|directory| request_made_up_file(directory, word).1.is_some())
            {
                closed.insert(format!("{ANY_DIRECTORY}*.{word}"));
                self.used_rules.insert(rule);
            }
        }
        let extension_patterns = closed.clone();
        let all_requests = requests
            .iter()
            .map(|request| (request, true))
            .chain(future_requests.iter().map(|request| (request, false)));
        for ((path, rule), exists) in all_requests {
            let Some(rule) = *rule else { continue };
            if is_root_closed && rule.0 == site.root {
                self.incomplete_rules.insert(rule, UncoveredReason::WholeSite);
                continue;
            }
            let blocked_directory = path
                .ancestors()
                .skip(1)
                .take_while(|directory| !open_directories.contains(directory))
                .last();
            if blocked_directory.is_none()
                && extension_patterns.iter().any(|pattern| blocks(pattern, &path.to_string_lossy()))
            {
                continue;
            }
            let entry = blocked_directory
                .or(exists.then_some(path))
                .and_then(Path::to_str)
                .map(str::to_owned);
            let entry = entry.filter(|entry| check_closed(std::slice::from_ref(entry)).is_ok());
            let blocks_future_files = || {
                let extension = path.extension().unwrap_or_default().to_string_lossy();
                path.parent().is_some_and(|directory| {
                    request_made_up_file(directory, &extension).1 == Some(rule)
                })
            };
            if entry.is_none() || (blocked_directory.is_none() && blocks_future_files()) {
                self.incomplete_rules.entry(rule).or_insert(UncoveredReason::FutureFiles);
            }
            self.used_rules.insert(rule);
            closed.extend(entry);
        }
        let open_files =
            requests.iter().filter(|(_, rule)| rule.is_none()).map(|(path, _)| path.as_path());
        compact(closed, &open_files.chain([site.root]).flat_map(Path::ancestors).collect_set())
    }

    /// Returns the rules of one file that the entries do not replace.
    fn uncovered_rules(
        &self,
        site: &ApacheSite<'_>,
        directory: &'a Path,
        file: &'a Htaccess,
    ) -> Vec<(UncoveredReason, &'a HtaccessLine)> {
        let denial_reason = |line: &'a HtaccessLine, is_readable: bool| match self
            .incomplete_rules
            .get(&(directory, line))
        {
            Some(reason) => Some(*reason),
            None if self.used_rules.contains(&(directory, line))
                || is_for_hidden_names(&line.text) =>
            {
                None
            }
            None if is_readable => Some(UncoveredReason::FutureFiles),
            None => Some(UncoveredReason::Unreadable),
        };
        let rewrite_reason = |rule: &'a Rewrite| match &rule.action {
            Action::Continue | Action::Stop => None,
            _ if is_for_hidden_names(&rule.line.text) => None,
            // baton's nginx site already routes these requests to `index.php`.
            Action::Replace(target)
                if (rule.skips_existing_files()
                    || rule.pattern.matches("a1") == Some(true) && rule.conditions.is_empty())
                    && !self.used_rules.contains(&(directory, &rule.line))
                    && site.resolve(directory, target) == site.root.join("index.php") =>
            {
                None
            }
            _ if rule.skips_existing_files() => Some(UncoveredReason::NoProtection),
            Action::Refuse | Action::Replace(_) if !rule.is_decidable() => {
                Some(UncoveredReason::Conditional)
            }
            Action::Replace(_)
                if rule.pattern.regex.is_some()
                    && !self.used_rules.contains(&(directory, &rule.line)) =>
            {
                Some(
                    self.incomplete_rules
                        .get(&(directory, &rule.line))
                        .copied()
                        .unwrap_or(UncoveredReason::NoProtection),
                )
            }
            Action::Replace(target)
                if target.ends_with(".php")
                    && site.resolve(directory, target) != site.root.join("index.php")
                    && rule.pattern.regex.is_some() =>
            {
                Some(UncoveredReason::Script)
            }
            Action::Refuse | Action::Replace(_) => {
                denial_reason(&rule.line, rule.pattern.regex.is_some())
            }
            Action::Move(target_prefix)
                if target_prefix.ends_with('/')
                    && !target_prefix.contains(':')
                    && rule.pattern.matches("a1") == Some(true)
                    && site.resolve(directory, target_prefix) != site.root =>
            {
                Some(UncoveredReason::OtherRoot)
            }
            Action::Move(_) => Some(UncoveredReason::NoProtection),
        };
        let mut uncovered = Vec::new();
        let sections = file.sections.iter().map(|section| (&section.access, Some(section)));
        for (access, section) in sections.chain([(&file.access, None)]) {
            let Some(Err(denial)) = access.decision() else { continue };
            let (line, is_readable) = section
                .map_or((denial, true), |section| (&section.line, section.pattern.is_some()));
            let restriction =
                access.restriction.as_ref().map(|line| (UncoveredReason::Restriction, line));
            uncovered.extend(
                denial_reason(line, is_readable).map(|reason| (reason, line)).or(restriction),
            );
        }
        uncovered.extend(
            file.error_redirects.iter().filter_map(|(line, pattern)| {
                Some((denial_reason(line, pattern.is_some())?, line))
            }),
        );
        uncovered.extend(
            file.rewrites
                .iter()
                .flatten()
                .filter_map(|rule| Some((rewrite_reason(rule)?, &rule.line))),
        );
        uncovered.extend(
            file.conditional_denials.iter().map(|line| (UncoveredReason::Conditional, line)),
        );
        uncovered
            .extend(file.other_directives.iter().map(|line| (UncoveredReason::NoProtection, line)));
        uncovered
    }
}

/// Returns the words in the patterns of all rules. `ya?ml` gives `yaml` and `yml`.
fn pattern_words(site: &ApacheSite<'_>) -> BTreeSet<String> {
    let patterns_of = |file: &Htaccess| {
        let sections = file.sections.iter().filter_map(|section| section.pattern.as_ref());
        let error_redirects =
            file.error_redirects.iter().filter_map(|(_, pattern)| pattern.as_ref());
        let rewrites =
            file.rewrites.iter().flatten().filter_map(|rule| rule.pattern.regex.as_ref());
        Vec::from_iter(
            sections
                .chain(error_redirects)
                .chain(rewrites)
                .map(|pattern| pattern.as_str().to_owned()),
        )
    };
    let mut words = BTreeSet::new();
    for pattern in site.files.values().flat_map(patterns_of) {
        let mut without_optional_chars = String::new();
        pattern.chars().for_each(|character| {
            if character == '?' && without_optional_chars.ends_with(char::is_alphanumeric) {
                _ = without_optional_chars.pop()
            } else {
                without_optional_chars.push(character)
            }
        });
        for text in [pattern.replace('?', ""), without_optional_chars] {
            let parts = text.split(|character: char| {
                !character.is_ascii_alphanumeric() && !"_-".contains(character)
            });
            words.extend(parts.filter(|word| word.len() > 1).map(str::to_owned));
        }
    }
    words.into_iter().take(WORDS_MAX).collect_set()
}

/// Returns the directories that a rule blocks by name, whether or not the project has them yet.
///
/// A directory that is only rewritten could be a route. It counts only if its rule also blocks
/// existing files.
fn blocked_directories(
    site: &ApacheSite<'_>,
    words: &BTreeSet<String>,
    blocking_rules: &BTreeSet<Rule<'_>>,
) -> Vec<PathBuf> {
    let rewrites = |rule_dir: &Path| {
        site.files.get(rule_dir).into_iter().flat_map(|file| file.rewrites.iter().flatten())
    };
    let is_refused = |directory: &Path| {
        site.blocking_rule(&directory.join("a1.dat")).is_some_and(|(rule_dir, line)| {
            blocking_rules.contains(&(rule_dir, line))
                || !rewrites(rule_dir)
                    .any(|rule| rule.line == *line && rule.action != Action::Refuse)
        })
    };
    // `^content/(pages|tmp)/` names directories below `content`.
    let literal_prefix = |rule: &Rewrite| {
        let start = rule
            .pattern
            .text
            .strip_prefix('^')?
            .split(|character: char| {
                !character.is_ascii_alphanumeric() && !"_-/".contains(character)
            })
            .next()?;
        Some(start.rsplit_once('/')?.0.trim_start_matches('/').to_owned())
    };
    let prefix_directories = |rule_dir: &&Path| {
        Vec::from_iter(
            rewrites(rule_dir)
                .filter_map(literal_prefix)
                .chain([String::new()])
                .map(|start| rule_dir.join(start)),
        )
    };
    let mut parents = site.files.keys().flat_map(prefix_directories).collect_set();
    parents.retain(|parent| !is_refused(&parent.join("a1")));
    let candidates = parents.iter().flat_map(|parent| words.iter().map(|word| parent.join(word)));
    candidates.filter(|directory| is_refused(directory)).collect()
}

/// While there are too many entries, replaces entries by their common directory, starting with the
/// directory that has the most. Never closes a directory that has to stay open.
fn compact(mut closed: BTreeSet<String>, open_directories: &BTreeSet<&Path>) -> Vec<String> {
    let mut entries_by_directory = BTreeMap::<_, Vec<_>>::new();
    for entry in closed.iter().filter(|entry| !entry.starts_with(ANY_DIRECTORY)) {
        let outermost = Path::new(entry)
            .ancestors()
            .skip(1)
            .take_while(|directory| !open_directories.contains(directory))
            .last();
        if let Some(directory) = outermost.and_then(Path::to_str) {
            entries_by_directory.entry(directory.to_owned()).or_default().push(entry.clone());
        }
    }
    let mut entries_by_directory =
        Vec::from_iter(entries_by_directory.into_iter().filter(|(_, entries)| entries.len() > 2));
    entries_by_directory.sort_by_key(|(_, entries)| entries.len());
    while let Some((directory, entries)) =
        entries_by_directory.pop_if(|_| closed.len() > CLOSED_MAX / 2)
    {
        entries.iter().for_each(|entry| _ = closed.remove(entry));
        closed.insert(directory);
    }
    closed.into_iter().collect()
}

/// Returns whether a component starts with a dot. baton's nginx site blocks such paths anyway.
fn is_hidden(path: &Path) -> bool {
    path.iter().any(|name| name.as_encoded_bytes().starts_with(b"."))
}

/// Returns whether a rule is only about names that begin with a dot.
fn is_for_hidden_names(line: &str) -> bool {
    let mut arguments = line.split_whitespace().skip(1);
    let pattern = arguments
        .find(|argument| argument.contains('.'))
        .unwrap_or_default()
        .trim_start_matches('"');
    let beginnings = [r"(^|/)\.", r"(?:^|/)\.", r"^\.", r"/\.", r"^/\."];
    let after_dot = beginnings.iter().find_map(|beginning| pattern.strip_prefix(beginning));
    let after_dot = after_dot.or_else(|| {
        pattern.strip_prefix('.').filter(|_| line.to_ascii_lowercase().starts_with("<files "))
    });
    after_dot.is_some_and(|rest| !rest.split('(').next().unwrap_or_default().contains('|'))
}
