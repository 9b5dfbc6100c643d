//! Fault injection for single file system changes. A fault affects only the test's own thread.

use std::cell::Cell;
use std::io;

/// A failure that occurs after the given number of successful steps.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// One step fails with a full disk.
    DiskFull(u32),
    /// All further steps fail, including cleanup, as if the daemon were killed.
    Kill(u32),
}

thread_local! {
    static FAULT: Cell<Option<Fault>> = const { Cell::new(None) };
    /// Whether the test has a file system of its own, which is really synced.
    pub(in super::super) static HAS_OWN_DISK: Cell<bool> = const { Cell::new(false) };
    static WAS_TRIGGERED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` with a fault. Also returns whether the fault was triggered.
pub(super) fn with_fault<T>(fault: Option<Fault>, work: impl FnOnce() -> T) -> (T, bool) {
    FAULT.set(fault);
    let result = work();
    FAULT.set(None);
    (result, WAS_TRIGGERED.take())
}

pub(in super::super) fn fault_point() -> io::Result<()> {
    let (next, error) = match FAULT.get() {
        None => (None, None),
        Some(Fault::DiskFull(0)) => (None, Some(io::ErrorKind::StorageFull)),
        Some(Fault::Kill(0)) => (Some(Fault::Kill(0)), Some(io::ErrorKind::Interrupted)),
        Some(Fault::DiskFull(left)) => (Some(Fault::DiskFull(left - 1)), None),
        Some(Fault::Kill(left)) => (Some(Fault::Kill(left - 1)), None),
    };
    FAULT.set(next);
    WAS_TRIGGERED.set(WAS_TRIGGERED.get() || error.is_some());
    error.map_or(Ok(()), |kind| Err(kind.into()))
}
