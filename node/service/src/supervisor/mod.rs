//! Supervisors, which own a service's processes so that they outlive the daemon.
//!
//! - `shim`: a small process per service, started by the daemon
//! - `shim_workers`: one shim per worker
//! - `unit`: systemd, with an adopted unit or one that baton writes
//! - `files`: wraps either supervisor, and handles files-only releases, which have no process

pub mod files;
pub mod shim;
pub(super) mod shim_workers;
pub mod unit;

use baton_agent::service::WorkerState;
use baton_base::id::ReleaseId;
use baton_rollout::worker::state::SingletonLease;
use baton_spec::service::ProcessSpec;

use super::launch::{Audience, Launch};
use super::settings_hashes::SettingsFiles;
use super::shim::message::StartParams;
use baton_host::user::ProcessUser;

/// State of a service's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// A process of this release is running. As a change, it means that a new process started.
    Running(ReleaseId),
    /// No process is running, and the daemon should start one. The reason is `None` if none ran
    /// before.
    Ended(Option<String>),
    /// The process exited, and the supervisor is restarting it.
    Restarting(String),
    /// The supervisor restarted a process that exited by itself. Reported only as a change, never
    /// as a state.
    Crashed(String),
    /// The process exited too often, and the supervisor will not restart it.
    GivenUp(String),
    /// An admin stopped the service. The text explains how to start it again.
    StoppedByAdmin(String),
}

/// Starts, stops and watches a service's process.
pub trait Supervisor: Send + Sync + 'static {
    /// Waits until the state is known. A working service must not count as gone just because its
    /// supervisor does not respond.
    fn current_state(&mut self) -> impl Future<Output = ProcessState> + Send;

    /// Starts the release that the slot's link points to. Returns once its process is running, or
    /// with the reason why it is not.
    fn start(
        &mut self,
        start: &StartParams,
        audience: Audience,
    ) -> impl Future<Output = Result<(), String>> + Send;

    /// Restarts any helper processes that serve a files-only release, such as PHP-FPM, after the
    /// directory switched to that release.
    fn on_files_switched(&mut self, _: &Launch) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }

    /// Prepares for the next start, and returns how the process exited. A supervisor that can
    /// replace a process in one step leaves it running until then.
    fn stop(&mut self, run: &ProcessSpec) -> impl Future<Output = String> + Send;

    /// Stops the process permanently. Nothing restarts it, not even a reboot.
    fn retire(&mut self, run: &ProcessSpec) -> impl Future<Output = ()> + Send;

    /// Returns the state of a release's workers. If the release's instance `is_in_use`, first
    /// replaces the workers of other releases. `once` workers run on only one server of the group,
    /// so they start and count only while this server holds the singleton lease.
    fn reconcile_workers(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        lease: Option<SingletonLease>,
    ) -> impl Future<Output = WorkerState> + Send;

    /// Makes the next [`Self::reconcile_workers`] restart the workers, even if they already run the
    /// right release.
    fn request_worker_restart(&mut self);

    fn main_pid(&self) -> Option<u32>;

    /// Returns the files outside the release from which the service gets settings, or `None` if
    /// they are unknown.
    fn settings_files(&mut self) -> impl Future<Output = Option<SettingsFiles>> + Send;

    /// Returns the user that the service runs as, or `None` if it is the daemon's user. A probe
    /// that comes with the release must not have more privileges than the service.
    fn process_user(&self) -> Result<Option<ProcessUser>, String>;

    /// Stops the service because the machine shuts down, unless the supervisor does so by itself.
    fn shut_down(&mut self, run: &ProcessSpec) -> impl Future<Output = ()> + Send;

    /// Waits for the next state change that the daemon did not request. Cancel-safe.
    fn next_change(&mut self) -> impl Future<Output = ProcessState> + Send;
}

/// Runs `work` on tokio's blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}
