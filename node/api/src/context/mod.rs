//! Context of a running command: its connection to a node, and the console on which it reports.
//!
//! Long operations, such as a deployment or an adoption, run in the command's process and not in
//! the daemon. They get a [`ClientContext`], so that they do not depend on the command line crate.

mod console;
mod progress;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use crate::client::ApiClient;

pub use console::{Console, ProgressIndicator, RolloutReporter, SilentReporter};
pub use progress::ProgressTimer;

/// What an operation needs from the command that started it. Cheap to clone.
#[derive(Clone)]
pub struct ClientContext {
    pub client: ApiClient,
    /// Data directory of the node on this machine.
    pub data_dir: PathBuf,
    /// Socket of the node on this machine.
    pub socket: PathBuf,
    pub console: Arc<dyn Console>,
}

impl ClientContext {
    /// Prints a progress line, unless the output is JSON.
    pub fn print_progress(&self, text: impl FnOnce() -> String) {
        if self.console.is_human_readable() {
            self.console.print(&crate::shell::adapt(&text(), &[]));
        }
    }
}

/// Environment variables that name the user, by precedence. In CI, that is the user who started the
/// job.
const USER_NAME_VARIABLES: [&str; 5] =
    ["SUDO_USER", "GITHUB_ACTOR", "GITLAB_USER_LOGIN", "CIRCLE_USERNAME", "USER"];

static LOGIN_NAME: OnceLock<String> = OnceLock::new();

/// Names the user of a laptop by their login on the server, as `sudo` does there.
pub fn set_login_name(name: &str) {
    LOGIN_NAME.get_or_init(|| name.to_owned());
}

/// Returns the name of the user, for the audit log.
pub fn user_name() -> String {
    let from_environment = || USER_NAME_VARIABLES.iter().find_map(|it| std::env::var(it).ok());
    let name = LOGIN_NAME.get().cloned().or_else(from_environment);
    name.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()))
}
