//! Failures of single changes of the file system, in the thread of a test.

use std::cell::Cell;
use std::io;

/// Failure after a number of steps that succeed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// A single step finds the disk full.
    DiskFull(u32),
    /// No further step has an effect, not even one that cleans up.
    Kill(u32),
}

thread_local! {
    static FAULT: Cell<Option<Fault>> = const { Cell::new(None) };
    static WAS_TRIGGERED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` with a fault. Also returns whether the work has come as far as that.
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
