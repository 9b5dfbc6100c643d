//! Fills a proposal's `closed` list (paths that are never served) from the project's `.htaccess`
//! files, which nginx ignores.

use std::collections::BTreeMap;
use std::path::Path;

use baton_base::text::shorten;
use baton_spec::site::{ANY_DIRECTORY, CLOSED_MAX, blocks};

use super::catalog::ProposalKind;
use super::proposal::{ServiceProposal, gitignore_matcher};
use crate::contents::DirectoryScan;
use crate::htaccess::{self, UncoveredReason, UncoveredRule};

/// Number of rules that a warning quotes, per file and reason. The rest appear only as line
/// numbers.
const QUOTED_MAX: usize = 3;

/// A quoted rule is shortened to this length.
const QUOTE_BYTES_MAX: usize = 160;

impl ServiceProposal {
    /// Adds the paths that `.htaccess` files block to `closed`, and warns about the rules that this
    /// does not cover.
    pub(super) fn close_htaccess_paths(&mut self, directory: &Path) {
        if self.kind() != ProposalKind::Files {
            return;
        }
        let exclusion_matcher = gitignore_matcher(&self.exclude_patterns());
        let mut files = DirectoryScan::ignoring_exclusions(directory).files;
        // An excluded directory may return as a `persist` path, so its `.htaccess` still counts.
        files.retain(|file| {
            !exclusion_matcher.matched_path_or_any_parents(file, false).is_ignore()
                || file.ends_with(".htaccess")
                    && self.merged.persist.iter().any(|persist_path| file.starts_with(persist_path))
        });
        let merged = &mut self.merged;
        // A release of files has a `user` only if it is a PHP site.
        let has_index =
            |root: &&str| merged.user.is_some() && directory.join(root).join("index.php").is_file();
        let root = merged
            .root
            .as_deref()
            .or_else(|| ["public", "webroot", "web"].into_iter().find(has_index));
        let htaccess::HtaccessReview { closed_paths: mut denied_paths, uncovered_rules: mut gaps } =
            htaccess::review(directory, root.unwrap_or_default(), &files);
        let is_closed = |path: &str| merged.closed.iter().any(|entry| blocks(entry, path));
        // Outside the document root, keep only top-level paths. They matter again after a rollback
        // to a release with a wider root.
        denied_paths.retain(|path| {
            root.is_none_or(|root| {
                !blocks(path, root)
                    && (path.starts_with(&format!("{root}/"))
                        || path.starts_with(ANY_DIRECTORY)
                        || !path.contains('/') && merged.root.is_some())
            }) && !is_closed(path)
        });
        gaps.retain(|rule| !is_closed(&rule.file.to_string_lossy()));
        denied_paths
            .sort_by_key(|path| path.trim_start_matches(ANY_DIRECTORY).matches('/').count());
        let free_entries = CLOSED_MAX.saturating_sub(merged.closed.len());
        if denied_paths.len() > free_entries {
            merged.warns.push(format!(
                ".htaccess closes {} paths, and closed under [files] has room for {free_entries}. Replace some by patterns, such as **/*.txt. baton deploy names the others",
                denied_paths.len()
            ));
        }
        if !denied_paths.is_empty() {
            merged.assumes.push("no visitor needs the paths of closed under [files], which are those that .htaccess denies or rewrites".to_owned());
        }
        merged.closed.extend(denied_paths.into_iter().take(free_entries));
        let mut rules_by_reason_and_file = BTreeMap::<_, Vec<_>>::new();
        for rule in &gaps {
            rules_by_reason_and_file.entry((rule.reason, &rule.file)).or_default().push(rule);
        }
        for ((reason, file), uncovered_rules) in rules_by_reason_and_file {
            let rules = format!("{}{}", file.display(), format_lines(&uncovered_rules));
            let consequence = match reason {
                UncoveredReason::WholeSite => {
                    "The whole site will be public. Protect it with --lines"
                }
                UncoveredReason::OtherRoot => {
                    "All files outside of that directory will be public. Name it as root under [files]"
                }
                UncoveredReason::Script => {
                    "closed under [files] refuses these requests instead. If visitors need them, take the paths out of closed, or use --lines"
                }
                UncoveredReason::Unreadable => {
                    "baton cannot read that. Add the paths that it protects to closed under [files]"
                }
                UncoveredReason::Conditional => {
                    "That depends on the request. Add the paths that it protects to closed under [files], or use --lines"
                }
                UncoveredReason::FutureFiles => {
                    "That also covers files which the release does not have. If the application writes such files, add their directory or a pattern to closed under [files]"
                }
                UncoveredReason::Restriction => {
                    "closed under [files] lets nobody in there. To let some clients in, use --lines instead"
                }
                UncoveredReason::NoProtection => {
                    self.unused_declarations.push(format!(
                        "{rules}. If the site needs that, write it for nginx, and use --lines"
                    ));
                    continue;
                }
            };
            merged.warns.push(format!("nginx ignores {rules}. {consequence}"));
        }
    }
}

/// Formats the rules of one file for a warning.
fn format_lines(uncovered_rules: &[&UncoveredRule]) -> String {
    let line_references =
        uncovered_rules.iter().filter(|rule| rule.line.number > 0).enumerate().map(
            |(index, rule)| match index < QUOTED_MAX {
                true => {
                    format!(
                        ", line {} `{}`",
                        rule.line.number,
                        shorten(&rule.line.text, QUOTE_BYTES_MAX)
                    )
                }
                false => format!(", {}", rule.line.number),
            },
        );
    line_references.collect()
}
