//! Makes a deployment wait for the other rollouts of its group.
//!
//! The release is made before the wait, so releases are numbered in the order of their commands. If
//! a later release is deployed first, the mesh rejects the earlier one, so older code never
//! replaces newer code.

use std::time::{Duration, Instant};

use super::DeployOptions;
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::request::Accepted;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Retries `submit` while it conflicts with another rollout, for at most the queue timeout of the
/// options.
pub(super) async fn retry_on_conflict<F>(
    context: &ClientContext,
    options: &DeployOptions,
    submit: impl Fn() -> F,
) -> Result<Accepted, CommandError>
where
    F: Future<Output = Result<Accepted, CommandError>>,
{
    let (started_at, mut last_message) = (Instant::now(), String::new());
    loop {
        match submit().await {
            Err(CommandError { exit: Exit::Conflict, message })
                if options.queue_timeout.is_some_and(|timeout| started_at.elapsed() < timeout) =>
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
