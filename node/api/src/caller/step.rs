//! Signs of life during a step that prints nothing itself.

use std::convert::Infallible;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::Caller;

/// Time after which a step is named, and the pause between further lines.
const NAMED_AFTER: Duration = Duration::from_secs(2);
const NAMED_EVERY: Duration = Duration::from_secs(10);

impl Caller {
    /// Does blocking work. If that takes long, says `what` it is, and how long it has taken.
    pub fn step<T>(&self, what: &str, work: impl FnOnce() -> T) -> T {
        let ((working, ended), begun) = (mpsc::channel::<Infallible>(), Instant::now());
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let mut pause = NAMED_AFTER;
                while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                    self.tell(|| format!("{what}: {} s so far", begun.elapsed().as_secs()));
                    pause = NAMED_EVERY;
                }
            });
            let _working = working;
            work()
        })
    }
}
