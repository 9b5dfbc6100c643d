//! Warns if a deployment would undo a colleague's work, because the checkout lacks the commit that
//! is in service.

use std::path::Path;

use baton_api::view::{PastRolloutView, RolloutState, format_local_time};
use baton_source::git;

use crate::terminal::output::eprint_line;

/// Warns if the commit in service is not in the history of the checkout in `directory`. `history`
/// holds the group's rollouts, newest first.
pub fn warn(directory: &Path, history: &[PastRolloutView]) {
    let mut successful_rollouts =
        history.iter().filter(|it| it.phase == Some(RolloutState::Done)).peekable();
    let Some(commit) = successful_rollouts
        .peek()
        .and_then(|it| it.commit.as_ref())
        .filter(|it| git::is_outside_history(directory, it))
    else {
        return;
    };
    // Find the rollout that deployed the commit. Later ones with the same commit were restarts or
    // changes of variables.
    let Some(deploying_rollout) =
        successful_rollouts.take_while(|it| it.commit.as_ref() == Some(commit)).last()
    else {
        return;
    };
    let author = deploying_rollout
        .author
        .as_ref()
        .map(|it| format!(" by {}", it.escape_debug()))
        .unwrap_or_default();
    eprint_line(&format!(
        "warning: {} runs the commit {commit:.7}{author}, which {} has deployed on {}. This checkout lacks it, so its changes would be undone. To keep them: git pull",
        deploying_rollout.group,
        deploying_rollout.person.escape_debug(),
        format_local_time(deploying_rollout.created_at)
    ));
}
