//! Wait of a deployment for the other rollouts of its group.
//!
//! The release is made before the wait, so releases are numbered in the order of their commands. If a later one gets its turn
//! first, the mesh refuses the earlier one, and older code never replaces newer code.

use std::time::{Duration, Instant};

use super::Request;
use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed};
use baton_api::request::Accepted;

/// Pause between two attempts.
const TRY_EVERY: Duration = Duration::from_secs(2);

/// Repeats `order` while another rollout is in its way, for as long as the request allows.
pub(super) async fn in_turn<F>(
    caller: &Caller,
    request: &Request,
    order: impl Fn() -> F,
) -> Result<Accepted, Failed>
where
    F: Future<Output = Result<Accepted, Failed>>,
{
    let (began, mut told) = (Instant::now(), String::new());
    loop {
        match order().await {
            Err(Failed { exit: Exit::Conflict, message })
                if request.queue.is_some_and(|most| began.elapsed() < most) =>
            {
                if message != told {
                    caller.tell(|| format!("waits for its turn: {message}"));
                    told = message;
                }
                tokio::time::sleep(TRY_EVERY).await;
            }
            result => return result,
        }
    }
}
