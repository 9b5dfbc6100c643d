//! State of a service that still has at least one process: running, stopping, or cleaning up
//! leftover processes.

use std::time::Duration;

use rustix::process::{Signal, WaitStatus};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::child::MainProcess;
use super::message::{ProcessExit, ShimResponse};

/// A longer grace period is clamped to this.
const GRACE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Service that still has at least one process.
pub(super) struct LiveService {
    pub child: MainProcess,
    pub phase: Phase,
    pub stop_waiters: Vec<oneshot::Sender<ShimResponse>>,
    pub stop_requested: bool,
}

pub(super) enum Phase {
    Running,
    /// The main process was sent `signal`.
    Stopping {
        signal: Signal,
        kill_at: Instant,
    },
    /// The main process has exited, but other processes may remain.
    Leftovers {
        exit: ProcessExit,
        kill_at: Instant,
    },
}

impl LiveService {
    pub fn new(child: MainProcess) -> Self {
        Self { child, phase: Phase::Running, stop_waiters: Vec::new(), stop_requested: false }
    }

    /// Signals the main process. A second request can only shorten the grace period.
    pub fn request_stop(&mut self, signal: Signal, grace: Duration) {
        let deadline = Instant::now() + grace.min(GRACE_MAX);
        match &mut self.phase {
            Phase::Running => {
                self.stop_requested = true;
                self.child.signal(signal);
                self.phase = Phase::Stopping { signal, kill_at: deadline };
            }
            Phase::Stopping { kill_at, .. } | Phase::Leftovers { kill_at, .. } => {
                *kill_at = deadline.min(*kill_at);
            }
        }
    }

    pub fn notify_waiters(&mut self, response: &ShimResponse) {
        for reply in self.stop_waiters.drain(..) {
            let _ = reply.send(response.clone());
        }
    }
}

pub(super) fn exit_from_status(status: WaitStatus) -> ProcessExit {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => ProcessExit::Code(code),
        (None, Some(signal)) => ProcessExit::Signal(signal),
        (None, None) => ProcessExit::Unknown,
    }
}
