//! Lets background work yield the CPU to the services on this machine.

/// The same as for builds. Beside a busy service, such a thread gets about a tenth of a core.
const NICENESS: i32 = 10;

/// Starts a thread of low priority. On Linux, `nice` affects only the calling thread.
pub fn spawn_low_priority(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let run = || {
        if let Err(error) = rustix::process::nice(NICENESS) {
            tracing::debug!(%error, "a background thread keeps its priority");
        }
        work();
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}
