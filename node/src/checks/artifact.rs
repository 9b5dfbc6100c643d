//! Whether a plain release is a broken download. It has no probe that would show that.

use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::view::format_bytes;

use crate::facts::Facts;

/// Among many files, a smaller one may well be a list whose last entry was removed.
const ARTIFACT_BYTES_MIN: u64 = 64 * 1024;

pub(super) fn empty_files(facts: &Facts) -> Vec<Problem> {
    let (release, version) = (&facts.release, facts.release.version.as_ref());
    let emptied_files = release.emptied_files.iter();
    let mut findings = Vec::from_iter(
        emptied_files.filter(|(_, size)| release.is_empty || **size >= ARTIFACT_BYTES_MIN).map(
            |(path, size)| {
                let (name, size) = (path.escape_debug(), format_bytes(*size));
                (Some(path), format!("{name} has 0 bytes, and {size} in the release in service"))
            },
        ),
    );
    if findings.is_empty() && release.source_kind.is_plain() && release.is_empty {
        findings.push((version, "all files of the release have 0 bytes".to_owned()));
    }
    let problems = findings.into_iter().filter_map(|(topic, text)| {
        let problem = ProblemKind::EmptyFile
            .blocker(format!("{text}. A download or an export may have failed"));
        // A planned release may have no version yet, and a fact needs a subject.
        let Some(topic) = topic else {
            return Some(
                problem.with_fix(Fix::manual("if it is meant to be empty, add --version")),
            );
        };
        problem.with_topic(topic).unless_intended(facts.intentions(), "if it is meant to be empty")
    });
    problems.collect()
}
