//! Shutdown of the machine. It ends the services, while the end of the daemon alone does not.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Timeout for `systemctl`, which needs some 10 ms to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for all services together to drain and stop. systemd gives the daemon 90 s.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(80);

/// Returns whether the machine is shutting down. systemd reports this from the moment at which the shutdown is
/// ordered (systemctl(1), "is-system-running"). Without systemd the answer is no, and services are left alone.
pub(crate) async fn has_begun() -> bool {
    let mut question = Command::new("systemctl");
    question.arg("is-system-running").stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    match timeout(ANSWER_TIMEOUT, question.output()).await {
        Ok(Ok(answer)) => answer.stdout.trim_ascii() == b"stopping",
        _ => false,
    }
}

/// Signal that ends the services at a shutdown, and the tasks to wait for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    /// Canceled when the services are to be drained and stopped.
    pub(crate) begun: CancellationToken,
    /// Tasks of the services. Each task ends once its service has ended.
    pub(crate) services: TaskTracker,
}

impl Shutdown {
    /// Drains and stops all services. Returns when they have ended, or after a timeout.
    pub(crate) async fn end_services(&self) {
        self.begun.cancel();
        self.services.close();
        if timeout(SERVICES_TIMEOUT, self.services.wait()).await.is_err() {
            tracing::warn!("not every service has ended within {SERVICES_TIMEOUT:?}");
        }
    }
}
