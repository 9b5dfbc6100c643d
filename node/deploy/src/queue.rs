//! Wait of a deployment for the other rollouts of its group.
//!
//! The release is made before the wait, so releases are numbered in the order of their commands. If a later one gets its turn
//! first, the mesh refuses the earlier one, and older code never replaces newer code.

use std::time::{Duration, Instant};

use super::DeployOptions;
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::request::Accepted;

/// Pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Repeats `submit` while another rollout is in its way, for as long as the request allows.
pub(super) async fn retry_on_conflict<F>(
    context: &ClientContext,
    request: &DeployOptions,
    submit: impl Fn() -> F,
) -> Result<Accepted, CommandError>
where
    F: Future<Output = Result<Accepted, CommandError>>,
{
    let (started, mut last_message) = (Instant::now(), String::new());
    loop {
        match submit().await {
            Err(CommandError { exit: Exit::Conflict, message })
                if request.queue.is_some_and(|timeout| started.elapsed() < timeout) =>
            {
                if message != last_message {
                    context.print_progress(|| format!("waits for its turn: {message}"));
                    last_message = message;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}
