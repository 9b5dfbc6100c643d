//! Side of a person's command: its connection to a node, and the console on which it reports.
//!
//! The work of longer commands, such as a deployment or an adoption, runs in the process of the command and not in the daemon. It gets a
//! [`Caller`], so that it need not know the command line.

mod console;
mod step;

use std::path::PathBuf;
use std::sync::Arc;

use crate::client::Client;

pub use console::{Console, Meter, RolloutReport};
pub use step::Patience;

/// Command of a person, as the code that works for it sees it. Cheap to clone.
#[derive(Clone)]
pub struct Caller {
    /// Client for the node that the command talks to.
    pub client: Client,
    /// Data directory of the node on this machine.
    pub data_dir: PathBuf,
    /// Socket of the node on this machine.
    pub socket: PathBuf,
    /// Place for output and questions.
    pub console: Arc<dyn Console>,
}

impl Caller {
    /// Prints a line about the progress, if a person reads the output.
    pub fn tell(&self, text: impl FnOnce() -> String) {
        if self.console.is_for_people() {
            self.console.print(&text());
        }
    }
}

/// Variables with the name of the user. CI systems name the person who has started the job.
const PERSON: [&str; 5] =
    ["SUDO_USER", "GITHUB_ACTOR", "GITLAB_USER_LOGIN", "CIRCLE_USERNAME", "USER"];

/// Returns the name of the user, for the audit log.
pub fn person() -> String {
    let name = PERSON.iter().find_map(|variable| std::env::var(variable).ok());
    name.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()))
}
