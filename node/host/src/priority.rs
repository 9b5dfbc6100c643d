//! Lets background work yield the CPU to the services on this machine.

/// The same as for builds. Beside a busy service, such a thread gets about a tenth of a core.
const NICENESS: i32 = 10;

/// Starts a thread of low priority. On Linux, `nice` affects only the calling thread and those that it starts,
/// and also sets their priority on the disk.
pub fn spawn_low_priority(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).spawn(|| lower_and_run(work)).map(drop)
}

/// Waits for `work`, which runs on a thread of low priority. The calling thread could not raise its own again.
pub fn run_at_low_priority<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let result = std::thread::scope(|scope| scope.spawn(|| lower_and_run(work)).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn lower_and_run<T>(work: impl FnOnce() -> T) -> T {
    if let Err(error) = rustix::process::nice(NICENESS) {
        tracing::debug!(%error, "a background thread keeps its priority");
    }
    work()
}
