//! Reports to GitHub which commit was deployed, and with which result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_base::id::GroupName;
use baton_base::text;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use baton_api::context::Console;
use baton_source::github::{GithubClient, GithubError};

/// GitHub's limit on a description, in characters. It is applied to bytes here, which is never less
/// strict.
const DESCRIPTION_MAX: usize = 140;

/// How long a report is retried after temporary errors. A rate limit lasts up to an hour.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2 * 3600);

const RETRY_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// Result of a deployment, as GitHub names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum GithubStatus {
    /// The rollout is under way.
    Pending,
    /// Every server runs the commit.
    Success,
    /// The commit was rolled back.
    Failure,
    /// The commit could not be deployed.
    Error,
}

baton_base::display_as_serialized!(GithubStatus);

/// Reports beyond this number are dropped.
const QUEUE_CAPACITY: usize = 256;

/// Reports a group's deployments to GitHub. Reports are sent in order, so that a retried one never
/// replaces a later one. No deployment waits for them.
pub struct GithubReporter {
    queue: mpsc::Sender<CommitReport>,
    console: Arc<dyn Console>,
}

struct CommitReport {
    commit: String,
    state: GithubStatus,
    description: String,
}

/// Task that sends the reports.
struct ReportSender {
    github: GithubClient,
    group: GroupName,
    console: Arc<dyn Console>,
}

impl GithubReporter {
    pub fn new(github: GithubClient, group: &GroupName, console: Arc<dyn Console>) -> Self {
        let (queue, reports) = mpsc::channel(QUEUE_CAPACITY);
        let sender = ReportSender { github, group: group.clone(), console: Arc::clone(&console) };
        tokio::spawn(sender.run(reports));
        Self { queue, console }
    }

    /// Reports that a deployment has begun, or its result.
    pub fn report(&self, commit: &str, state: GithubStatus, description: &str) {
        let report =
            CommitReport { commit: commit.to_owned(), state, description: description.to_owned() };
        if self.queue.try_send(report).is_err() {
            self.console.print(&format!(
                "cannot report {commit} to GitHub: {QUEUE_CAPACITY} earlier reports still wait"
            ));
        }
    }
}

impl ReportSender {
    async fn run(self, mut reports: mpsc::Receiver<CommitReport>) {
        while let Some(CommitReport { commit, state, description }) = reports.recv().await {
            self.set_status(&commit, state, &description).await;
            // GitHub is asked, because the follower may have been restarted during the rollout.
            let (sha, group) = (commit.clone(), self.group.clone());
            let open =
                self.retry("deployments", move |github| github.open_deployment(&sha, &group));
            match (state, open.await.flatten()) {
                (GithubStatus::Pending, None) => self.create_deployment(&commit).await,
                (GithubStatus::Pending, Some(_)) | (_, None) => {}
                (_, Some(id)) => {
                    let body = json!({ "state": state, "description": shortened(&description) });
                    self.send(&format!("deployments/{id}/statuses"), body).await;
                }
            }
        }
    }

    async fn create_deployment(&self, commit: &str) {
        let body = json!({
            "ref": commit,
            "environment": self.group,
            "auto_merge": false,
            "required_contexts": [],
        });
        self.send("deployments", body).await;
    }

    async fn set_status(&self, commit: &str, state: GithubStatus, description: &str) {
        let context = format!("baton/{}", self.group);
        let body =
            json!({ "state": state, "context": context, "description": shortened(description) });
        self.send(&format!("statuses/{commit}"), body).await;
    }

    async fn send(&self, path: &str, body: Value) {
        let request_path = path.to_owned();
        self.retry(path, move |github| github.post(&request_path, &body)).await;
    }

    /// Sends a request, with retries, and returns the response. A failure is printed, and does not
    /// stop the deployment.
    async fn retry<T: Send + 'static>(
        &self,
        path: &str,
        request: impl FnOnce(GithubClient) -> Result<T, GithubError> + Clone + Send + 'static,
    ) -> Option<T> {
        let started_at = Instant::now();
        loop {
            let (github, request) = (self.github.clone(), request.clone());
            let send_result = tokio::task::spawn_blocking(move || request(github)).await;
            let error = match send_result
                .unwrap_or_else(|error| Err(GithubError::Failed(error.to_string())))
            {
                Ok(response) => return Some(response),
                Err(error) => error,
            };
            self.console.print(&format!("cannot report to GitHub: {path}: {error}"));
            // Also retry after an invalid token. Otherwise a token that has expired during the
            // rollout would leave its commit pending.
            let token_retry =
                matches!(error, GithubError::InvalidToken(_)).then_some(Duration::ZERO);
            let delay = error.retry_delay().or(token_retry)?.max(RETRY_INTERVAL_MIN);
            if delay > RETRY_TIMEOUT.saturating_sub(started_at.elapsed()) {
                return None;
            }
            tokio::time::sleep(delay).await;
        }
    }
}

/// Shortens a text to GitHub's limit. The last lines are kept, because a failed command prints its
/// reason there.
fn shortened(text: &str) -> String {
    let text = text::shorten(text, DESCRIPTION_MAX);
    // GitHub refuses a description with a character of four bytes, such as an emoji.
    text.replace(char::is_control, " ").replace(|it: char| it.len_utf8() > 3, "\u{fffd}")
}
