//! Events that this node has found. They are kept on disk, so that streams and notifications go on after a restart.
//!
//! `watch` finds the events, by `baton_rollout::monitor`.

mod watch;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use baton_rollout::monitor::event::{EventKind, MonitorEvent};
use baton_rollout::monitor::observer::Observer;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch::Sender};

pub(crate) use watch::watch;

use baton_api::monitoring::{EventId, NumberedEvent};
use baton_files::access::FileAccess;
use baton_host::clock;
use baton_host::store::write_atomically;

/// Number of events that a node keeps.
const EVENTS_MAX: usize = 500;

/// Content of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct EventLogState {
    events: VecDeque<NumberedEvent>,
    /// In the file: the events of problems. Among the others, they would keep baton 0.5 from reading it.
    #[serde(default)]
    problems: VecDeque<NumberedEvent>,
    /// Last event that is no longer kept.
    forgotten: EventId,
    /// Observer that has found exactly these events.
    observer: Option<Observer>,
    /// Last event that each destination of notifications is done with.
    notified: BTreeMap<String, EventId>,
    /// Number of events of each kind since the daemon's start.
    #[serde(skip)]
    counts: BTreeMap<EventKind, u64>,
}

/// Latest events of this node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct EventLog {
    state: Sender<EventLogState>,
    /// Path of the file. Whoever changes the events holds the lock.
    file: Arc<Mutex<PathBuf>>,
    has_listener: Arc<AtomicBool>,
}

impl EventLog {
    /// Reads the events in `directory`. Monitoring must not keep the daemon from starting, so an error only costs the old events.
    pub(crate) fn open(directory: &Path) -> Self {
        let file = directory.join("events.json");
        let read =
            FileAccess::Private.ensure_directory(directory).and_then(|()| std::fs::read(&file));
        let mut state = read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).unwrap_or_else(|error| {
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

    /// Returns the id of the latest event.
    pub(crate) fn last_id(&self) -> EventId {
        self.state.borrow().events.back().map(|it| it.id).unwrap_or_default()
    }

    /// Returns the events after `last`, oldest first.
    pub(crate) fn after(&self, last: EventId) -> Vec<NumberedEvent> {
        self.state.borrow().events.iter().filter(|it| it.id > last).cloned().collect()
    }

    /// Waits for the first event after `last`.
    pub(crate) async fn next(&self, last: EventId) -> NumberedEvent {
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
        last != EventId::default() && last < self.state.borrow().forgotten
    }

    /// Returns the number of events of a kind since the daemon's start.
    pub(crate) fn count(&self, kind: EventKind) -> u64 {
        self.state.borrow().counts.get(&kind).copied().unwrap_or_default()
    }

    /// Notes that somebody wants the events of this node.
    pub(crate) fn register_listener(&self) {
        self.has_listener.store(true, Relaxed);
    }

    /// Returns whether somebody does.
    pub(super) fn has_listener(&self) -> bool {
        self.has_listener.load(Relaxed)
    }

    /// Returns whether an event with this key is kept.
    pub(super) fn contains_key(&self, key: &str) -> bool {
        self.state.borrow().events.iter().any(|numbered| numbered.event.key == key)
    }

    /// Returns the last event that a destination is done with. A new destination gets no old events.
    pub(crate) fn last_notified(&self, destination: &str) -> EventId {
        self.state.borrow().notified.get(destination).copied().unwrap_or_else(|| self.last_id())
    }

    /// Records that a destination is done with all events up to `last`.
    pub(crate) async fn set_last_notified(&self, destination: &str, last: EventId) {
        self.update(|state| _ = state.notified.insert(destination.to_owned(), last)).await;
    }

    fn observer(&self) -> Option<Observer> {
        self.state.borrow().observer.clone()
    }

    /// Adds events, and the `observer` if that has found them.
    pub(super) async fn append(&self, observer: Option<Observer>, events: Vec<MonitorEvent>) {
        for MonitorEvent { kind, summary, group, rollout, server, .. } in &events {
            match kind.needs_attention() {
                true => tracing::warn!(event = %kind, group, rollout, server, "{summary}"),
                false => tracing::info!(event = %kind, group, rollout, server, "{summary}"),
            }
        }
        self.update(|state| {
            // Ids follow the clock, so that they also grow if the file was lost.
            let mut id = self.last_id().0.max(u64::try_from(clock::wall_ms()).unwrap_or_default());
            state.observer = observer.or(state.observer.take());
            for event in events {
                id += 1;
                *state.counts.entry(event.kind).or_default() += 1;
                state.events.push_back(NumberedEvent { id: EventId(id), event });
            }
            let excess = state.events.len().saturating_sub(EVENTS_MAX);
            state.forgotten =
                state.events.drain(..excess).next_back().map_or(state.forgotten, |it| it.id);
        })
        .await;
    }

    /// Writes a change to the file, and only then shows it. Otherwise a client would get an event again after a crash, with another
    /// id. With a full disk, events and notifications go on from memory.
    async fn update(&self, change: impl FnOnce(&mut EventLogState)) {
        let file = self.file.lock().await;
        let (mut state, path) = (self.state.borrow().clone(), file.clone());
        change(&mut state);
        let mut stored = state.clone();
        (stored.problems, stored.events) = stored.events.into_iter().partition(|numbered| {
            matches!(numbered.event.kind, EventKind::Problem | EventKind::ProblemEnded)
        });
        let bytes = serde_json::to_vec(&stored).unwrap_or_default();
        let written = tokio::task::spawn_blocking(move || write_atomically(&path, &bytes)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "cannot store events; after a restart, some may come again");
        }
        self.state.send_replace(state);
    }
}

#[cfg(test)]
mod tests {
    use baton_base::time::UnixTime;

    use baton_rollout::cluster::ClusterState;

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
        assert_eq!(log.after(seen).len(), 2);
        assert!(!log.has_gap_after(seen));
        append(&log, EVENTS_MAX).await;
        assert_eq!(log.after(seen).len(), EVENTS_MAX);
        assert!(log.has_gap_after(seen));
    }

    #[test]
    fn damaged_file_loses_only_the_old_events() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("events.json"), "{").unwrap();
        assert_eq!(EventLog::open(directory.path()).last_id(), EventId::default());
    }
}
