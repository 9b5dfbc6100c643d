//! Failpoints: named points between two steps, where a test can pause a daemon and kill it to test
//! crash recovery.
//!
//! Failpoints exist only with the feature `failpoints`, which `baton-broken` enables for its own
//! build of the daemon. In the shipped binary, [`reach`] compiles to nothing.
//!
//! Most points lie on the path of a permit, the leader's permission to disrupt a service. The log
//! is the mesh's replicated log, and the journal is the node's own record on disk. A slot is one of
//! the two places in which a server can run an instance of a service.

/// Point in the code, named after the last completed step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failpoint {
    /// The node holds a permit and has not asked to begin.
    Granted,
    /// The log records the permit as begun; the node's journal does not yet.
    Begun,
    /// The journal also records the permit as begun; no disruptive step was taken yet.
    BegunRecorded,
    /// The balancer was told to drain.
    Draining,
    /// The service is drained, but not told to stop yet.
    Drained,
    /// The service has exited; the agent does not know yet.
    Stopped,
    /// The journal names the new release; `current` still points to the old one.
    StartRecorded,
    /// `current` points to the new release; nothing is running.
    CurrentMoved,
    /// The unit names the new release; its old process still runs.
    UnitWritten,
    /// systemd was told to restart the unit.
    RestartOrdered,
    /// The new process is running; the agent does not know yet.
    Started,
    /// The service is ready, but not yet for long enough.
    Ready,
    /// The service is proven ready; the log does not know yet.
    Proven,
    /// The log has closed the permit; the journal has not.
    Closed,
    /// The new instance is proven ready in the spare slot; this was not reported yet.
    Prepared,
    /// The journal names the other slot; the balancer was not told yet.
    Shifted,
    /// The node that publishes a release has read all its files; their manifest does not exist yet.
    AllRead,
    /// Half of a release's chunks have arrived.
    HalfFetched,
    /// A release is complete and synced, but not yet at its final path.
    Synced,
    /// The release is at its final path; nobody was notified yet.
    Renamed,
    /// The container engine has read the layers of an image, but not its manifest.
    HalfLoaded,
    /// The last chunk that only the publishing node had has reached another node.
    SeededOnce,
    /// The log records that a task begins; nothing was started yet.
    TaskRecorded,
    /// The task has started.
    TaskStarted,
    /// The task has ended; the log does not know yet.
    TaskEnded,
    /// The log records maintenance as begun; the node's journal does not yet.
    MaintenanceBegun,
    /// The journal also records the maintenance as begun; the services are still in use.
    MaintenanceRecorded,
    /// The maintenance work is done; the services are still withdrawn from their balancers.
    MaintenanceOver,
    /// The services are ready and in use again; the log does not know yet.
    MaintenanceRestored,
    /// The log has closed the permit for maintenance; the journal has not.
    MaintenanceClosed,
}

impl Failpoint {
    pub const ALL: [Self; 30] = [
        Self::Granted,
        Self::Begun,
        Self::BegunRecorded,
        Self::Draining,
        Self::Drained,
        Self::Stopped,
        Self::StartRecorded,
        Self::CurrentMoved,
        Self::UnitWritten,
        Self::RestartOrdered,
        Self::Started,
        Self::Ready,
        Self::Proven,
        Self::Closed,
        Self::Prepared,
        Self::Shifted,
        Self::AllRead,
        Self::HalfFetched,
        Self::Synced,
        Self::Renamed,
        Self::HalfLoaded,
        Self::SeededOnce,
        Self::TaskRecorded,
        Self::TaskStarted,
        Self::TaskEnded,
        Self::MaintenanceBegun,
        Self::MaintenanceRecorded,
        Self::MaintenanceOver,
        Self::MaintenanceRestored,
        Self::MaintenanceClosed,
    ];
}

#[cfg(feature = "failpoints")]
static ARMED: std::sync::OnceLock<(Failpoint, fn())> = std::sync::OnceLock::new();

/// Makes this process call `action` whenever it reaches `point`. Only the first call has an effect.
#[cfg(feature = "failpoints")]
pub fn arm(point: Failpoint, action: fn()) {
    let _ = ARMED.set((point, action));
}

/// Runs the armed action if `point` is the armed failpoint.
#[cfg(feature = "failpoints")]
pub fn reach(point: Failpoint) {
    if let Some((armed_point, action)) = ARMED.get()
        && *armed_point == point
    {
        action();
    }
}

/// Does nothing in a build without the feature `failpoints`.
#[cfg(not(feature = "failpoints"))]
#[inline]
pub const fn reach(_point: Failpoint) {}
