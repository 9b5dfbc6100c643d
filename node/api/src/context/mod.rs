//! Side of a person's command: its connection to a node, and the console on which it reports.
//!
//! The work of longer commands, such as a deployment or an adoption, runs in the process of the command and not in the daemon. It gets a
//! [`ClientContext`], so that it need not know the command line.

mod console;
mod progress;

use std::path::PathBuf;
use std::sync::Arc;

use crate::client::ApiClient;

pub use console::{Console, ProgressIndicator, RolloutReporter};
pub use progress::ProgressTimer;

/// Command of a person, as the code that works for it sees it. Cheap to clone.
#[derive(Clone)]
pub struct ClientContext {
    /// Client for the node that the command talks to.
    pub client: ApiClient,
    /// Data directory of the node on this machine.
    pub data_dir: PathBuf,
    /// Socket of the node on this machine.
    pub socket: PathBuf,
    /// Place for output and questions.
    pub console: Arc<dyn Console>,
}

impl ClientContext {
    /// Prints a line about the progress, if a person reads the output.
    pub fn print_progress(&self, text: impl FnOnce() -> String) {
        if self.console.is_human_readable() {
            self.console.print(&text());
        }
    }
}

/// Variables with the name of the user. CI systems name the person who has started the job.
const USER_NAME_VARIABLES: [&str; 5] =
    ["SUDO_USER", "GITHUB_ACTOR", "GITLAB_USER_LOGIN", "CIRCLE_USERNAME", "USER"];

/// Returns the name of the user, for the audit log.
pub fn user_name() -> String {
    let name = USER_NAME_VARIABLES.iter().find_map(|variable| std::env::var(variable).ok());
    name.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()))
}
