//! Notifications: sends this node's events to the destinations of its configuration.
//!
//! Each destination gets its events in order. The leader lets one of the nodes with the same destination send each event.
//!
//! * `message`: an event as JSON and as an e-mail; `send`, `mail`: one attempt to deliver it

mod mail;
mod message;
mod send;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_protocol::backoff::Backoff;
use baton_protocol::monitor::claims::{Claim, NotificationId, SEND_WITHIN, Turn};
use baton_protocol::monitor::event::{Event, EventKind};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::Monitor;
use crate::api::monitoring::Trial;
use crate::clock;
use crate::config::{Config, NotificationConfig};
use message::Message;

/// Pauses between the attempts to send a notification.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(120));

/// Time for which a notification is repeated. The next ones wait meanwhile.
const GIVE_UP_AFTER: Duration = Duration::from_secs(3_600);

/// Seconds after which an event is no news, as after the return of a server that was off.
const STALE_AFTER: u64 = 2 * 3_600;

/// Time in which a daemon that has started finds the events of its absence.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(30);

/// Time to wait for a leader. Then this node sends by itself, and people may get the notification twice.
const LEADER_WITHIN: Duration = Duration::from_secs(15);

/// Pause between two questions to the leader.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Deliveries to one destination since the daemon's start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deliveries {
    pub(crate) sent: u64,
    pub(crate) failed: u64,
    /// Error of the last attempt, until any node has sent that notification.
    pub(crate) error: Option<String>,
}

/// Sender of notifications. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Notifier {
    destinations: Arc<BTreeMap<String, NotificationConfig>>,
    deliveries: Arc<Mutex<BTreeMap<String, Deliveries>>>,
}

impl Notifier {
    pub(crate) fn new(config: &Config) -> Self {
        let names = config.notifications.keys();
        let deliveries = names.map(|name| (name.clone(), Deliveries::default())).collect();
        Self {
            destinations: Arc::new(config.notifications.clone()),
            deliveries: Arc::new(Mutex::new(deliveries)),
        }
    }

    /// Returns the deliveries to each destination.
    pub(crate) fn deliveries(&self) -> MutexGuard<'_, BTreeMap<String, Deliveries>> {
        self.deliveries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Names the destinations whose last attempt has failed, each with the error and the command that helps.
    pub(crate) fn failures(&self) -> Vec<String> {
        let describe = |(name, it): (&String, &Deliveries)| {
            Some(format!(
                "notifications to {name} fail: {}. To try again: baton notify",
                it.error.as_ref()?
            ))
        };
        self.deliveries().iter().filter_map(describe).collect()
    }

    /// Sends events until the node ends.
    pub(crate) async fn run(self, monitor: Monitor) {
        join_all(self.destinations.iter().map(|it| self.serve(&monitor, it))).await;
    }

    /// Sends a test message to each destination.
    pub(crate) async fn try_all(&self, monitor: &Monitor, person: &str) -> Vec<Trial> {
        let now = clock::wall();
        let summary = format!("{person} is testing this destination");
        let event = Event::new(EventKind::Test, &clock::wall_ms().to_string(), now, summary);
        let trial = async |destination: Destination<'_>| {
            let error = self.attempt(monitor, destination, &event).await.err();
            Trial { destination: destination.0.clone(), error }
        };
        join_all(self.destinations.iter().map(trial)).await
    }

    async fn serve(&self, monitor: &Monitor, destination @ (name, config): Destination<'_>) {
        monitor.events.note_listener();
        let (started, mut last) = (Instant::now(), monitor.events.notified(name));
        loop {
            // The place is stored first, so that a restart does not skip the next event.
            monitor.events.set_notified(name, last).await;
            let next = monitor.events.next(last).await;
            last = next.id;
            if !config.events.contains(&next.event.kind) {
                continue;
            }
            // The time of an event comes from the leader's clock. Only a node that catches up may have found an old one.
            let since = if started.elapsed() < CATCHES_UP_WITHIN {
                next.event.at
            } else {
                next.id.found_at()
            };
            let is_stale = clock::wall().0.saturating_sub(since.0) > STALE_AFTER;
            if is_stale
                || timeout(GIVE_UP_AFTER, self.deliver(monitor, destination, &next.event))
                    .await
                    .is_err()
            {
                tracing::error!(
                    destination = name,
                    "dropped an old notification: {}",
                    next.event.summary
                );
            }
        }
    }

    /// Returns once any node has sent the event.
    async fn deliver(&self, monitor: &Monitor, destination: Destination<'_>, event: &Event) {
        let id = NotificationId::new(&destination.1.channel.identity(), &event.key);
        let mut retry = RETRY;
        while wait_for_turn(monitor, id, event.kind).await {
            let sent = self.attempt(monitor, destination, event).await;
            monitor.claim(if sent.is_ok() { Claim::Sent(id) } else { Claim::Failed(id) }).await;
            let Err(error) = sent else { return };
            tracing::warn!(destination = destination.0, error, "cannot send a notification");
            sleep(retry.fail()).await;
        }
        // Another node has got through, so the destination works again.
        if let Some(deliveries) = self.deliveries().get_mut(destination.0) {
            deliveries.error = None;
        }
    }

    async fn attempt(
        &self,
        monitor: &Monitor,
        (name, config): Destination<'_>,
        event: &Event,
    ) -> Result<(), String> {
        let message = monitor.node.look(|this, _| {
            let mesh = this.fleet().mesh().map(|(_, name)| name.to_string()).unwrap_or_default();
            (mesh, this.fleet().called(this.id()))
        });
        let (mesh, sender) = message.await.ok_or("the node is shutting down")?;
        let message = Message { mesh, sender, event };
        let sent = timeout(SEND_WITHIN, send::send(&config.channel, &message)).await;
        let sent = sent.unwrap_or_else(|_| Err(format!("no answer within {SEND_WITHIN:?}")));
        if let Some(deliveries) = self.deliveries().get_mut(name) {
            *(if sent.is_ok() { &mut deliveries.sent } else { &mut deliveries.failed }) += 1;
            deliveries.error = sent.clone().err();
        }
        sent
    }
}

type Destination<'a> = (&'a String, &'a NotificationConfig);

/// Waits until this node may send a notification. Returns `false` if another one has sent it.
async fn wait_for_turn(monitor: &Monitor, id: NotificationId, kind: EventKind) -> bool {
    let mut answered_at = Instant::now();
    loop {
        match monitor.claim(Claim::Wanted(id)).await {
            Some(Turn::Send) => return true,
            Some(Turn::Done) => return false,
            Some(Turn::Wait) => answered_at = Instant::now(),
            None if kind == EventKind::QuorumLost || answered_at.elapsed() >= LEADER_WITHIN => {
                return true;
            }
            None => {}
        }
        sleep(ASK_EVERY).await;
    }
}
