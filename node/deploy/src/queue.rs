//! Makes a deployment wait for the other rollouts of its group, and for the deployments that have
//! waited longer.
//!
//! Only the first deployment in the queue makes its release, while the rollout before it may still
//! run. So releases are numbered in the order of their commands. If a later release is deployed first
//! nevertheless, the mesh rejects the earlier one, so older code never replaces newer code.

use std::time::{Duration, Instant};

use baton_base::id::GroupName;
use baton_operations::deploy_queue::{QueueTicket, TICKETS_MAX};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::DeployOptions;
use baton_api::client::ApiClient;
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::request::Accepted;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Responses in a row without a position, after which a deployment gives up its order. That outlasts
/// an election, and a leader before 0.7.0 never has one.
const UNKNOWN_POSITIONS_MAX: u32 = 10;

/// A place in the queue of a group. A task renews it.
pub(super) struct QueuePlace {
    client: ApiClient,
    group: GroupName,
    ticket: u32,
    joined_at: Instant,
    /// Number of deployments ahead; `None` before the first response.
    ahead: watch::Receiver<Option<usize>>,
    renewal: JoinHandle<()>,
}

impl QueuePlace {
    pub(super) fn join(client: &ApiClient, group: &GroupName) -> Result<Self, CommandError> {
        let [a, b, c, d, ..] = baton_host::keys::random_seed().map_err(CommandError::error)?;
        let (ticket, joined_at) = (u32::from_le_bytes([a, b, c, d]), Instant::now());
        let (sender, ahead) = watch::channel(None);
        let renewal =
            tokio::spawn(renew(client.clone(), group.clone(), (ticket, joined_at), sender));
        Ok(Self { client: client.clone(), group: group.clone(), ticket, joined_at, ahead, renewal })
    }

    /// Waits until no deployment is ahead. Returns what is left of `timeout`.
    pub(super) async fn await_turn(
        &mut self,
        context: &ClientContext,
        timeout: Duration,
    ) -> Result<Duration, CommandError> {
        let (group, mut reported) = (&self.group, 0);
        let is_first = |ahead: &Option<usize>| {
            if let Some(count @ 1..) =
                ahead.filter(|count| *count != reported && *count < TICKETS_MAX)
            {
                reported = count;
                context.print_progress(|| {
                    format!("waits for its turn: number {} in the queue of {group}", count + 1)
                });
            }
            ahead.is_some_and(|count| count == 0 || count >= TICKETS_MAX)
        };
        if tokio::time::timeout(timeout, self.ahead.wait_for(is_first)).await.is_err() {
            let message = format!(
                "earlier deployments to {group} are still waiting, so this one has not begun"
            );
            return Err(CommandError { message, exit: Exit::Conflict });
        }
        if *self.ahead.borrow() >= Some(TICKETS_MAX) {
            let message = format!(
                "{TICKETS_MAX} deployments wait for {group} already, which is the limit. Try again later"
            );
            return Err(CommandError { message, exit: Exit::Conflict });
        }
        if reported > 0 {
            // A machine outside the mesh numbers a release by the second in which it signs it.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(timeout.saturating_sub(self.joined_at.elapsed()))
    }

    pub(super) async fn leave(self) {
        self.renewal.abort();
        let request = QueueTicket { ticket: self.ticket, waited_ms: 0, leaves: true };
        // If this fails, the ticket lapses.
        let _ = self.client.queue(&self.group, &request).await;
    }
}

/// Ends when the place is dropped.
async fn renew(
    client: ApiClient,
    group: GroupName,
    (ticket, joined_at): (u32, Instant),
    ahead: watch::Sender<Option<usize>>,
) {
    let mut unknown_positions = 0;
    while !ahead.is_closed() {
        let waited_ms = u64::try_from(joined_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        match client.queue(&group, &QueueTicket { ticket, waited_ms, leaves: false }).await {
            Ok(Some(count)) => {
                unknown_positions = 0;
                ahead.send_replace(Some(count));
            }
            // The server has no queue, or refuses the key. The deployment's next request says which.
            Err(error) if error.exit == Exit::Refused => _ = ahead.send_replace(Some(0)),
            _ if unknown_positions >= UNKNOWN_POSITIONS_MAX => _ = ahead.send_replace(Some(0)),
            _ => unknown_positions += 1,
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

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
