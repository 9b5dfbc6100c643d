//! Supervisors of services: they own the processes, and outlive the daemon.
//!
//! * `shim`: a small process per service, started by the daemon; `shim_workers`: one for each worker
//! * `unit`: systemd, with an adopted unit or one that baton writes
//! * `files`: stands before either of them, and takes the releases that have no process

pub mod files;
pub mod shim;
pub(super) mod shim_workers;
pub mod unit;

use baton_base::id::ReleaseId;
use baton_rollout::agent::service::WorkerState;
use baton_rollout::cluster::singleton_lease::SingletonLease;
use baton_spec::service::ProcessSpec;

use super::launch::{Audience, Launch};
use super::settings_hashes::SettingsFiles;
use super::shim::message::StartParams;
use baton_host::user::ProcessUser;

/// State of a service's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// A process of the release runs. As a change, this is a new one.
    Running(ReleaseId),
    /// No process runs, and the daemon is to start one again. The reason is missing if none has run before.
    Ended(Option<String>),
    /// The process has ended, and the supervisor itself starts it again.
    Restarting(String),
    /// The supervisor has restarted a process that had ended by itself. This is only a change, and never a state.
    Crashed(String),
    /// The process has ended too often, and the supervisor does not start it again.
    GivenUp(String),
    /// A person has stopped the service. The text says how to start it again.
    StoppedByAdmin(String),
}

/// Owner of a service's process.
pub trait Supervisor: Send + Sync + 'static {
    /// Returns the present state. This waits until the state is known: a service that works must not count as gone
    /// because its supervisor does not answer.
    fn current_state(&mut self) -> impl Future<Output = ProcessState> + Send;

    /// Starts the release to which the slot's link points. Returns once its process runs, or why none does.
    fn start(
        &mut self,
        start: &StartParams,
        audience: Audience,
    ) -> impl Future<Output = Result<(), String>> + Send;

    /// Renews the programs of its own that serve a release of files, which the directory now shows.
    fn on_files_switched(&mut self, _: &Launch) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }

    /// Makes way for the next start, and returns how the process ended. A supervisor that can replace a process in one
    /// step leaves it running until then.
    fn stop(&mut self, run: &ProcessSpec) -> impl Future<Output = String> + Send;

    /// Stops the process for good. Nothing starts it again, not even a boot.
    fn retire(&mut self, run: &ProcessSpec) -> impl Future<Output = ()> + Send;

    /// Returns the state of the workers of a release. If its instance `is_in_use`, this first replaces
    /// the workers of another release. Those with `once` start and count only with the `seat`.
    fn reconcile_workers(
        &mut self,
        launch: &Launch,
        is_in_use: bool,
        seat: Option<SingletonLease>,
    ) -> impl Future<Output = WorkerState> + Send;

    /// Has the workers restarted when they are next tended, even if they run the same release.
    fn request_worker_restart(&mut self);

    /// Returns the id of the service's main process.
    fn main_pid(&self) -> Option<u32>;

    /// Returns the files from which the service gets settings, besides its release; `None` if that is not known.
    fn settings_files(&mut self) -> impl Future<Output = Option<SettingsFiles>> + Send;

    /// Returns the user of the service's process; `None` if that is the daemon's own. A probe that the release brings gets no more
    /// rights than the service.
    fn process_user(&self) -> Result<Option<ProcessUser>, String>;

    /// Stops the service because the machine shuts down, unless the supervisor does so by itself.
    fn shut_down(&mut self, run: &ProcessSpec) -> impl Future<Output = ()> + Send;

    /// Waits for the next change that nobody here has asked for. Can be canceled at any time without loss.
    fn next_change(&mut self) -> impl Future<Output = ProcessState> + Send;
}

/// Runs work on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}
