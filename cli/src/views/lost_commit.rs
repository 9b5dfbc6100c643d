//! Finds a deployment that would undo a colleague's work, because the checkout lacks the commit that
//! is in service.

use std::path::Path;

use baton_api::context::user_name;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::view::{GroupView, PastRolloutView, RolloutState, format_local_time};
use baton_source::git;

/// Fact of a group, such as staging, that shows one branch after another.
const ANY_COMMIT: &str = "lost-commit:any";

/// Returns the problem if the commit in service is not in the history of the checkout in `directory`.
/// `history` holds the group's rollouts, newest first.
pub fn find(directory: &Path, history: &[PastRolloutView]) -> Option<Problem> {
    let mut completed = history.iter().filter(|it| it.phase == Some(RolloutState::Done)).peekable();
    let commit =
        completed.peek()?.commit.as_ref().filter(|it| git::is_outside_history(directory, it))?;
    // Later rollouts with the same commit were restarts or changes of variables.
    let deployment = completed.take_while(|it| it.commit.as_ref() == Some(commit)).last()?;
    // A user who has amended their own commit, or has left their own branch, knows what that undoes.
    if deployment.person == user_name() && git::commit_with_prefix(directory, commit).is_some() {
        return None;
    }
    let author = deployment.author.as_ref().map(|name| format!(" by {}", name.escape_debug()));
    let text = format!(
        "{} runs the commit {commit:.7}{}, which {} has deployed on {}. This checkout lacks it, so its changes would be undone. To keep them: git pull",
        deployment.group,
        author.unwrap_or_default(),
        deployment.person.escape_debug(),
        format_local_time(deployment.created_at)
    );
    Some(ProblemKind::LostCommit.blocker(text).with_topic(format!("{commit:.7}")))
}

pub fn unless_intended(problem: Problem, group: &GroupView) -> Option<Problem> {
    let intended = &group.settings.intended;
    let problem = problem.unless_intended((&group.name, intended), "if they are to be undone");
    problem.filter(|_| !intended.contains(ANY_COMMIT))
}
