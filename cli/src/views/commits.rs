//! Lists the commits that a deployment brings, and those that a rollback takes away. Only a checkout
//! knows them, so nothing is printed without one.

use std::path::Path;

use baton_api::context::ClientContext;
use baton_api::view::{PastRolloutView, RolloutState};
use baton_release::origin::Origin;
use baton_source::git;

/// Further commits are only counted.
const LISTED_COMMITS_MAX: usize = 10;

/// Compares the checkout in `directory` with the release in service. `history` holds the group's
/// rollouts, newest first.
pub fn print_deployment(context: &ClientContext, directory: &Path, history: &[PastRolloutView]) {
    if let Some(current) = in_service(history).and_then(commit_of)
        && let Some(head) = git::head(directory)
    {
        print_between(context, directory, (current, &head), ["brings", "takes away"]);
    }
}

/// Describes the last rollout of `history`, which is a rollback.
pub fn print_rollback(context: &ClientContext, directory: &Path, history: &[PastRolloutView]) {
    if let Some(commits) = rollback_commits(history) {
        let verbs = ["the rollback brings back", "the rollback takes away"];
        print_between(context, directory, commits, verbs);
    }
}

fn in_service(history: &[PastRolloutView]) -> Option<&PastRolloutView> {
    history.iter().find(|rollout| rollout.phase == Some(RolloutState::Done))
}

fn commit_of(rollout: &PastRolloutView) -> Option<&str> {
    Some(&rollout.origin.as_ref()?.commit)
}

/// Returns the commits from which and to which the last rollout goes back.
fn rollback_commits(history: &[PastRolloutView]) -> Option<(&str, &str)> {
    let last = history.first()?;
    let (from, to) = match &last.rolls_back_from {
        _ if last.back => (last, in_service(history)?),
        left => (history.iter().find(|it| Some(&it.version) == left.as_ref())?, last),
    };
    commit_of(from).zip(commit_of(to))
}

fn print_between(
    context: &ClientContext,
    directory: &Path,
    (from, to): (&str, &str),
    verbs: [&str; 2],
) {
    for ((old, new), verb) in [(from, to), (to, from)].into_iter().zip(verbs) {
        if let Some(commits) = git::commits_between(directory, old, new).filter(|it| !it.is_empty())
            && context.console.is_human_readable()
        {
            context.console.print(&list(verb, &commits));
        }
    }
}

fn list(verb: &str, commits: &[Origin]) -> String {
    let noun = if commits.len() == 1 { "commit" } else { "commits" };
    let line =
        |commit: &Origin| format!("\n  {} {}", commit.short_commit(), commit.describe_change());
    let lines = String::from_iter(commits.iter().take(LISTED_COMMITS_MAX).map(line));
    let more = match commits.len().saturating_sub(LISTED_COMMITS_MAX) {
        0 => String::new(),
        count => format!("\n  and {count} more"),
    };
    format!("{verb} {} {noun}:{lines}{more}", commits.len())
}
