//! The log of events that this node has detected. It is stored on disk, so that event streams and
//! notifications resume after a restart.
//!
//! `watch` detects the events with `baton_operations::events`.

mod watch;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use baton_operations::events::event::{EventKind, MonitorEvent};
use baton_operations::events::observer::Observer;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch::Sender};

pub(crate) use watch::watch;

use baton_api::monitoring::{EventId, NumberedEvent};
use baton_files::access::FileAccess;
use baton_host::clock;
use baton_host::store::write_atomically;

/// Older events are dropped.
const EVENTS_MAX: usize = 500;

/// Contents of `events.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct EventLogState {
    events: VecDeque<NumberedEvent>,
    /// The previous release stores the events about problems apart. They are moved to `events`.
    #[serde(default)]
    problems: VecDeque<NumberedEvent>,
    /// Id of the newest event that was dropped.
    #[serde(rename = "forgotten")]
    last_dropped: EventId,
    /// State of the observer (which derives events from the cluster state) after it had detected
    /// exactly these events.
    observer: Option<Observer>,
    /// For each notification destination, the last event that was sent or dropped.
    notified: BTreeMap<String, EventId>,
    /// Number of events of each kind since the daemon's start.
    #[serde(skip)]
    counts: BTreeMap<EventKind, u64>,
}

/// Latest events of this node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct EventLog {
    state: Sender<EventLogState>,
    /// Path of the file. The lock is held while the events are changed.
    file: Arc<Mutex<PathBuf>>,
    has_listener: Arc<AtomicBool>,
}

impl EventLog {
    /// Reads the events in `directory`. Monitoring must not keep the daemon from starting, so an
    /// error only loses the old events.
    pub(crate) fn open(directory: &Path) -> Self {
        let file = directory.join("events.json");
        let read_result =
            FileAccess::Private.ensure_directory(directory).and_then(|()| std::fs::read(&file));
        let mut state = read_result.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).unwrap_or_else(|error| {
            if error.kind() != std::io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {}; earlier events are lost", file.display());
            }
            EventLogState::default()
        });
        state.events.append(&mut state.problems);
        state.events.make_contiguous().sort_by_key(|event| event.id);
        Self {
            state: Sender::new(state),
            file: Arc::new(Mutex::new(file)),
            has_listener: Arc::default(),
        }
    }

    pub(crate) fn last_id(&self) -> EventId {
        self.state.borrow().events.back().map(|it| it.id).unwrap_or_default()
    }

    /// Returns the events after `last`, oldest first.
    pub(crate) fn events_after(&self, last: EventId) -> Vec<NumberedEvent> {
        self.state.borrow().events.iter().filter(|it| it.id > last).cloned().collect()
    }

    /// Waits for the first event after `last`.
    pub(crate) async fn wait_for_next(&self, last: EventId) -> NumberedEvent {
        let mut state = self.state.subscribe();
        loop {
            if let Some(next) = state.borrow_and_update().events.iter().find(|it| it.id > last) {
                return next.clone();
            }
            let _ = state.changed().await; // `self` has the sender
        }
    }

    /// Returns whether a client that has seen `last` can no longer get all later events.
    pub(crate) fn has_gap_after(&self, last: EventId) -> bool {
        last != EventId::default() && last < self.state.borrow().last_dropped
    }

    /// Returns the number of events of a kind since the daemon's start.
    pub(crate) fn count(&self, kind: EventKind) -> u64 {
        self.state.borrow().counts.get(&kind).copied().unwrap_or_default()
    }

    /// Records that a client or a notification destination consumes this node's events.
    pub(crate) fn register_listener(&self) {
        self.has_listener.store(true, Relaxed);
    }

    pub(super) fn has_listener(&self) -> bool {
        self.has_listener.load(Relaxed)
    }

    pub(super) fn contains_key(&self, key: &str) -> bool {
        self.state.borrow().events.iter().any(|numbered| numbered.event.key == key)
    }

    /// Returns the last event that was sent to a destination or dropped. A new destination gets no
    /// old events.
    pub(crate) fn last_notified(&self, destination: &str) -> EventId {
        self.state.borrow().notified.get(destination).copied().unwrap_or_else(|| self.last_id())
    }

    /// Records that all events up to `last` were sent to a destination or dropped.
    pub(crate) async fn set_last_notified(&self, destination: &str, last: EventId) {
        self.update(|state| _ = state.notified.insert(destination.to_owned(), last)).await;
    }

    fn observer(&self) -> Option<Observer> {
        self.state.borrow().observer.clone()
    }

    /// Appends events. If an `observer` has detected them, its state is stored with them.
    pub(super) async fn append(&self, observer: Option<Observer>, events: Vec<MonitorEvent>) {
        for MonitorEvent { kind, summary, group, rollout, server, .. } in &events {
            match kind.needs_attention() {
                true => tracing::warn!(event = %kind, group, rollout, server, "{summary}"),
                false => tracing::info!(event = %kind, group, rollout, server, "{summary}"),
            }
        }
        self.update(|state| {
            // Ids follow the clock, so that they keep growing even if the file was lost.
            let mut id = self.last_id().0.max(u64::try_from(clock::wall_ms()).unwrap_or_default());
            state.observer = observer.or(state.observer.take());
            for event in events {
                id += 1;
                *state.counts.entry(event.kind).or_default() += 1;
                state.events.push_back(NumberedEvent { id: EventId(id), event });
            }
            let excess = state.events.len().saturating_sub(EVENTS_MAX);
            state.last_dropped =
                state.events.drain(..excess).next_back().map_or(state.last_dropped, |it| it.id);
        })
        .await;
    }

    /// Writes a change to the file before publishing it. Otherwise a client could get an event
    /// again after a crash, with a different id. If the disk is full, events and notifications
    /// continue from memory.
    async fn update(&self, change: impl FnOnce(&mut EventLogState)) {
        let file = self.file.lock().await;
        let (mut state, path) = (self.state.borrow().clone(), file.clone());
        change(&mut state);
        let bytes = serde_json::to_vec(&state).unwrap_or_default();
        let write_result =
            tokio::task::spawn_blocking(move || write_atomically(&path, &bytes)).await;
        if let Ok(Err(error)) = write_result {
            tracing::warn!(%error, "cannot store events; after a restart, some may come again");
        }
        self.state.send_replace(state);
    }
}

#[cfg(test)]
mod tests {
    use baton_base::time::UnixTime;

    use baton_rollout::state::ClusterState;

    use super::*;

    async fn append(log: &EventLog, count: usize) {
        let event = MonitorEvent::new(EventKind::ServerLost, "", UnixTime(0), String::new());
        log.append(Some(Observer::new(&ClusterState::default(), UnixTime(0))), vec![event; count])
            .await;
    }

    #[tokio::test]
    async fn client_resumes_after_a_restart_and_detects_a_gap() {
        let directory = tempfile::tempdir().unwrap();
        let log = EventLog::open(directory.path());
        append(&log, 1).await;
        let seen = log.last_id();
        append(&log, 2).await;
        let log = EventLog::open(directory.path());
        assert_eq!(log.events_after(seen).len(), 2);
        assert!(!log.has_gap_after(seen));
        append(&log, EVENTS_MAX).await;
        assert_eq!(log.events_after(seen).len(), EVENTS_MAX);
        assert!(log.has_gap_after(seen));
    }

    #[test]
    fn damaged_file_loses_only_the_old_events() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("events.json"), "{").unwrap();
        assert_eq!(EventLog::open(directory.path()).last_id(), EventId::default());
    }
}
