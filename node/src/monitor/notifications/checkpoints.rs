//! Tracks the position in the event log from which a destination resumes after a restart.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::monitor::Monitor;
use baton_api::monitoring::EventId;

/// Holds the position before each unfinished event, and the position before the next event. The
/// lowest one is stored.
pub(super) struct Checkpoints {
    monitor: Monitor,
    destination: String,
    positions: Mutex<BTreeSet<EventId>>,
}

impl Checkpoints {
    /// Stores the initial position at once, so that a restart does not skip the next event.
    pub(super) async fn new(monitor: &Monitor, destination: &str, position: EventId) -> Self {
        monitor.events.set_last_notified(destination, position).await;
        let open = Mutex::new(BTreeSet::from([position]));
        Self { monitor: monitor.clone(), destination: destination.to_owned(), positions: open }
    }

    pub(super) fn open(&self, position: EventId) {
        self.lock().insert(position);
    }

    /// Records that the event after `position` is sent or dropped.
    pub(super) async fn close(&self, position: EventId) {
        self.lock().remove(&position);
        let lowest = self.lock().first().copied().unwrap_or(position);
        self.monitor.events.set_last_notified(&self.destination, lowest).await;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<EventId>> {
        self.positions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
