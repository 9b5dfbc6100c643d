//! Stops the services when the machine shuts down. If only the daemon exits, they keep running.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Timeout for all services together to drain and stop. systemd gives the daemon 90 s.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(80);

/// Signal that stops the services at a shutdown, and the tasks to wait for.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    /// Canceled when the services are to be drained and stopped.
    pub(crate) requested: CancellationToken,
    /// One task per service, which finishes once its service has stopped.
    pub(crate) services: TaskTracker,
}

impl Shutdown {
    /// Drains and stops all services. Returns when they have stopped, or after a timeout.
    pub async fn stop_services(&self) {
        self.requested.cancel();
        self.services.close();
        if timeout(SERVICES_TIMEOUT, self.services.wait()).await.is_err() {
            tracing::warn!("not every service has ended within {SERVICES_TIMEOUT:?}");
        }
    }
}
