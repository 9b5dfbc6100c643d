//! Priority of tests that count failed requests. Their services and clients must not wait for another test's build.

/// Least weight of such a test. Most others have 1024.
const CPU_WEIGHT_MIN: u32 = 4096;

/// Gives the calling test a larger share of the processors from now on, if `tests/fair-share` has put it into a control group.
pub(crate) fn raise() {
    if let Some(file) = std::env::var_os("BATON_CPU_SHARES") {
        let current: u32 = std::fs::read_to_string(&file).unwrap().trim().parse().unwrap();
        std::fs::write(file, current.max(CPU_WEIGHT_MIN).to_string()).unwrap();
    }
}

/// Calls `start` on a thread that comes before the programs of its test. The threads that it starts do so, too.
pub(crate) fn with_high_priority<T: Send>(start: impl FnOnce() -> T + Send) -> T {
    raise();
    let preferred = || {
        // Only root may do that.
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), -10);
        start()
    };
    std::thread::scope(|scope| scope.spawn(preferred).join().unwrap())
}
