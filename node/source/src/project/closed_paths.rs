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
        let excluded = gitignore_matcher(&self.excluded());
        let mut files = DirectoryScan::ignoring_exclusions(directory).files;
        // An excluded directory may return as a `persist` path, so its `.htaccess` still counts.
        files.retain(|file| {
            !excluded.matched_path_or_any_parents(file, false).is_ignore()
                || file.ends_with(".htaccess")
                    && self.merged.persist.iter().any(|kept| file.starts_with(kept))
        });
        let all = &mut self.merged;
        let has_index =
            |root: &&str| all.user.is_some() && directory.join(root).join("index.php").is_file();
        let root = all
            .root
            .as_deref()
            .or_else(|| ["public", "webroot", "web"].into_iter().find(has_index));
        let htaccess::HtaccessReview { closed: mut denied, mut gaps } =
            htaccess::review(directory, root.unwrap_or_default(), &files);
        let is_closed = |path: &str| all.closed.iter().any(|entry| blocks(entry, path));
        // Outside the document root, keep only top-level paths. They matter again after a rollback
        // to a release with a wider root.
        denied.retain(|path| {
            root.is_none_or(|root| {
                !blocks(path, root)
                    && (path.starts_with(&format!("{root}/"))
                        || path.starts_with(ANY_DIRECTORY)
                        || !path.contains('/') && all.root.is_some())
            }) && !is_closed(path)
        });
        gaps.retain(|gap| !is_closed(&gap.file.to_string_lossy()));
        denied.sort_by_key(|path| path.trim_start_matches(ANY_DIRECTORY).matches('/').count());
        let room = CLOSED_MAX.saturating_sub(all.closed.len());
        if denied.len() > room {
            all.warns.push(format!(
                ".htaccess closes {} paths, and closed under [files] has room for {room}. Replace some by patterns, such as **/*.txt. baton deploy names the others",
                denied.len()
            ));
        }
        if !denied.is_empty() {
            all.assumes.push("no visitor needs the paths of closed under [files], which are those that .htaccess denies or rewrites".to_owned());
        }
        all.closed.extend(denied.into_iter().take(room));
        let mut grouped = BTreeMap::<_, Vec<_>>::new();
        for gap in &gaps {
            grouped.entry((gap.reason, &gap.file)).or_default().push(gap);
        }
        for ((reason, file), gaps) in grouped {
            let rules = format!("{}{}", file.display(), format_lines(&gaps));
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
                    self.unused.push(format!(
                        "{rules}. If the site needs that, write it for nginx, and use --lines"
                    ));
                    continue;
                }
            };
            all.warns.push(format!("nginx ignores {rules}. {consequence}"));
        }
    }
}

/// Formats the rules of one file for a warning.
fn format_lines(gaps: &[&UncoveredRule]) -> String {
    let named = gaps.iter().filter(|gap| gap.line.number > 0).enumerate().map(|(index, gap)| {
        match index < QUOTED_MAX {
            true => {
                format!(", line {} `{}`", gap.line.number, shorten(&gap.line.text, QUOTE_BYTES_MAX))
            }
            false => format!(", {}", gap.line.number),
        }
    });
    named.collect()
}
