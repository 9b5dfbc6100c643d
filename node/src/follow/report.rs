//! Reports to GitHub which commit was deployed, and with which result.

use std::fmt;
use std::sync::Arc;

use baton_protocol::id::GroupName;
use baton_protocol::text;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::caller::Console;
use crate::source::github::{Github, GithubError};

/// Maximum length of a description, in characters. Counted in bytes here, of which there are no fewer.
const DESCRIPTION_MAX: usize = 140;

/// Result of a deployment, as GitHub names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The rollout is under way.
    Pending,
    /// Every server runs the commit.
    Success,
    /// The commit was rolled back.
    Failure,
    /// The commit could not be deployed.
    Error,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Reports about the deployments to a group.
#[derive(Clone)]
pub struct Reporter {
    github: Github,
    group: GroupName,
    console: Arc<dyn Console>,
}

/// Report about a deployment under way. It yields the id that GitHub has given to the deployment.
pub type Report = JoinHandle<Option<u64>>;

#[derive(Deserialize)]
struct Created {
    id: u64,
}

impl Reporter {
    pub fn new(github: Github, group: &GroupName, console: Arc<dyn Console>) -> Self {
        Self { github, group: group.clone(), console }
    }

    /// Reports that a deployment has begun. The rollout does not wait for this.
    pub fn begin(&self, commit: &str) -> Report {
        let (reporter, commit) = (self.clone(), commit.to_owned());
        tokio::spawn(async move {
            reporter.set_status(&commit, State::Pending, "the rollout is under way").await;
            let body = json!({
                "ref": commit,
                "environment": reporter.group,
                "auto_merge": false,
                "required_contexts": [],
            });
            let created = reporter.send("deployments", body).await?;
            serde_json::from_str::<Created>(&created).ok().map(|created| created.id)
        })
    }

    /// Reports the result of a deployment, after the report that it has begun.
    pub fn end(&self, commit: &str, begun: Option<Report>, state: State, why: &str) {
        let (reporter, commit, why) = (self.clone(), commit.to_owned(), why.to_owned());
        tokio::spawn(async move {
            let deployment = match begun {
                Some(report) => report.await.ok().flatten(),
                None => None,
            };
            reporter.set_status(&commit, state, &why).await;
            if let Some(id) = deployment {
                let body = json!({ "state": state, "description": shortened(&why) });
                reporter.send(&format!("deployments/{id}/statuses"), body).await;
            }
        });
    }

    async fn set_status(&self, commit: &str, state: State, why: &str) {
        let context = format!("baton/{}", self.group);
        let body = json!({ "state": state, "context": context, "description": shortened(why) });
        self.send(&format!("statuses/{commit}"), body).await;
    }

    /// Sends a request, and returns the answer. A failure is printed, and does not stop the deployment.
    async fn send(&self, path: &str, body: Value) -> Option<String> {
        let (github, to) = (self.github.clone(), path.to_owned());
        let sent = tokio::task::spawn_blocking(move || github.post(&to, &body)).await;
        let answer = sent.unwrap_or_else(|error| Err(GithubError::Failed(error.to_string())));
        answer
            .inspect_err(|why| self.console.print(&format!("GitHub was not told: {path}: {why}")))
            .ok()
    }
}

/// Shortens a text to the length that GitHub takes. The last lines stay, because there a failed program says why.
fn shortened(text: &str) -> String {
    let text = text::shorten(text, DESCRIPTION_MAX);
    text.chars().map(|it| if it.is_control() { ' ' } else { it }).collect()
}
