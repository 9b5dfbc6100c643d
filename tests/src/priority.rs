//! Raises the CPU priority of tests that count failed requests. Their services and clients must not
//! wait for another test's build.

/// Minimum CPU weight of such a test. Most other tests have 1024.
const CPU_WEIGHT_MIN: u32 = 4096;

/// Gives the calling test a larger share of the processors from now on, if `tests/fair-share` has
/// put it into a control group.
pub(crate) fn raise() {
    if let Some(file) = std::env::var_os("BATON_CPU_SHARES") {
        let current: u32 = std::fs::read_to_string(&file).unwrap().trim().parse().unwrap();
        std::fs::write(file, current.max(CPU_WEIGHT_MIN).to_string()).unwrap();
    }
}

/// Calls `start` on a thread with a higher priority than the other processes of its test. Threads
/// that it spawns inherit the priority.
pub(crate) fn with_high_priority<T: Send>(start: impl FnOnce() -> T + Send) -> T {
    raise();
    let preferred = || {
        // This fails unless the test runs as root.
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), -10);
        start()
    };
    std::thread::scope(|scope| scope.spawn(preferred).join().unwrap())
}
