//! Place in the events from which a destination gets its notifications after a restart.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::monitor::Monitor;
use baton_api::monitoring::EventId;

/// Place before each event that is not over yet, and that before the next event. The first one is stored.
pub(super) struct Places {
    monitor: Monitor,
    destination: String,
    open: Mutex<BTreeSet<EventId>>,
}

impl Places {
    /// Stores the first place at once, so that a restart does not skip the next event.
    pub(super) async fn begin(monitor: &Monitor, destination: &str, place: EventId) -> Self {
        monitor.events.set_notified(destination, place).await;
        let open = Mutex::new(BTreeSet::from([place]));
        Self { monitor: monitor.clone(), destination: destination.to_owned(), open }
    }

    pub(super) fn open(&self, place: EventId) {
        self.lock().insert(place);
    }

    /// Records that the event after `place` is sent or dropped.
    pub(super) async fn close(&self, place: EventId) {
        self.lock().remove(&place);
        let first = self.lock().first().copied().unwrap_or(place);
        self.monitor.events.set_notified(&self.destination, first).await;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<EventId>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
