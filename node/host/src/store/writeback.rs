//! Limits the bytes that have been written but have not reached the disk yet.
//!
//! The kernel would buffer gigabytes before slowing a writer down, and the services' own writes
//! would queue behind them. A writer therefore waits for its older writes. A chunk counts against
//! the swarm's flow control until it is written, so the requests slow down to the disk's speed.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use super::disk;
use super::partial::lock_ignoring_poison;

/// Only one write per this many bytes is awaited. A disk works roughly in order, so the writes in
/// between need not keep their files open.
const STEP_BYTES: u64 = 8 * 1024 * 1024;

/// Number of steps that the disk may be behind.
const STEPS_MAX: usize = 8;

/// File and range of a write.
type Write = (Arc<File>, Range<u64>);

/// Writes that may not be on the disk yet.
#[derive(Debug, Default)]
pub(super) struct Writeback(Mutex<Steps>);

#[derive(Debug, Default)]
struct Steps {
    /// Last write of each complete step, the oldest first.
    last_writes: VecDeque<Write>,
    /// Bytes written in the current step.
    bytes: u64,
}

impl Writeback {
    /// Records a write, and waits if the disk is too far behind.
    pub fn throttle(&self, file: Arc<File>, range: Range<u64>) -> io::Result<()> {
        let write_to_await = lock_ignoring_poison(&self.0).add((file, range));
        write_to_await.map_or(Ok(()), |(file, range)| disk::await_writeback(&file, range))
    }

    /// Closes the files of all recorded writes. An executable cannot be started while it is open
    /// for writing.
    pub fn close(&self) {
        lock_ignoring_poison(&self.0).last_writes.clear();
    }
}

impl Steps {
    /// Records a write. Returns an older one that must be on the disk now.
    fn add(&mut self, write: Write) -> Option<Write> {
        self.bytes += write.1.end - write.1.start;
        if self.bytes < STEP_BYTES {
            return None;
        }
        self.bytes = 0;
        self.last_writes.push_back(write);
        if self.last_writes.len() > STEPS_MAX { self.last_writes.pop_front() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_waits_for_the_write_from_64_mib_earlier() {
        let (file, mut steps) = (Arc::new(tempfile::tempfile().unwrap()), Steps::default());
        let write = |mib: u64| {
            let (_, awaited) = steps.add((Arc::clone(&file), (mib - 1) << 20..mib << 20))?;
            Some((mib, awaited.end >> 20))
        };
        assert_eq!((1..=85).filter_map(write).collect::<Vec<_>>(), [(72, 8), (80, 16)]);
    }
}
