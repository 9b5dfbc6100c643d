//! Waits until new servers are full members of the mesh.

use std::time::Duration;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::MeshStatus;
use baton_api::wait::observe_until;
use baton_node::monitor::rules::{Observations, RenderedProblem, connections};

use crate::options::global::GlobalOptions;

/// Time limit for the new servers to connect to each other and to become voters.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until all servers except those in `unreachable_servers` reach each other, and enough of
/// them are voters.
pub(super) async fn wait_until_converged(
    globals: &GlobalOptions,
    unreachable_servers: &[String],
) -> Result<MeshStatus, CommandError> {
    let observe = || async {
        let observations = Observations::collect(&globals.client()).await?;
        let mut problems = connections::check(&observations);
        problems.retain(|problem| {
            !problem.servers.iter().all(|server| unreachable_servers.contains(server))
        });
        // With fewer than three members, no voter can be spared anyway.
        let has_enough_voters = observations.status.voters_to_spare > 0
            || observations.status.members < 3
            || !observations.status.silent_voters().is_empty();
        // A daemon that has restarted for its new key is connected slightly before the leader has
        // its report.
        let all_reachable = observations
            .status
            .silent
            .iter()
            .flatten()
            .all(|server| unreachable_servers.contains(server));
        let is_complete = problems.is_empty() && has_enough_voters && all_reachable;
        Ok::<_, CommandError>((is_complete, problems, observations.status))
    };
    let (_, problems, status) =
        observe_until(CONVERGE_TIMEOUT, observe, |it| !matches!(it, Ok((false, ..)))).await?;
    if problems.is_empty() {
        return Ok(status);
    }
    let render = |problem| RenderedProblem::new(problem, baton_api::shell::context()).to_text();
    let problems = Vec::from_iter(problems.iter().map(render)).join("\n");
    Err(CommandError::error(format!("{problems}\nThen check again: {}", suggest(Fix::doctor()))))
}
