//! Sends this node's events to the configured destinations: webhooks, e-mail addresses and
//! commands.
//!
//! Each destination gets its events in order, unless it keeps failing on one of them. If several
//! nodes have the same destination, they claim each event from the leader, so that only one of them
//! sends it.

mod checkpoints;
mod failure;
mod mail;
mod message;
mod send;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_base::backoff::Backoff;
use baton_base::collect::CollectTree as _;
use baton_operations::events::event::{EventKind, MonitorEvent};
use baton_operations::monitor::claims::{
    ClaimResponse, NotificationClaim, NotificationId, SEND_TIMEOUT,
};
use futures::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Monitor;
use baton_api::fix::Fix;
use baton_api::monitoring::NotificationTestResult;
use baton_api::shell::suggest;
use baton_host::clock;
use baton_host::config::{Config, NotificationChannel, NotificationConfig};
use checkpoints::Checkpoints;
use failure::{DeliveryError, DeliveryErrorKind};
use message::NotificationMessage;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(120));

/// How long a notification is retried before it is dropped.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3_600);

/// After this many failures on one notification, later notifications stop waiting for it.
const IN_ORDER_FAILURES_MAX: usize = 3;

/// Notifications per destination that are retried in the background while later ones are sent.
const BACKGROUND_RETRIES_MAX: usize = 16;

/// Older events are not sent, for example when a server comes back after being off.
const EVENT_TTL_SECS: u64 = 2 * 3_600;

/// Time after startup in which the daemon detects the events that happened while it was down.
const CATCH_UP_DURATION: Duration = Duration::from_secs(30);

/// After this time without a leader, the node sends without a claim, and admins may get the
/// notification twice.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);

const CLAIM_INTERVAL: Duration = Duration::from_secs(1);

/// Deliveries to one destination since the daemon's start.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeliveryStats {
    pub(crate) sent: u64,
    pub(crate) failed: u64,
    /// Error of the last attempt. Cleared once any node has sent that notification.
    pub(crate) error: Option<String>,
}

/// Sender of notifications. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Notifier {
    destinations: Arc<BTreeMap<String, NotificationConfig>>,
    deliveries: Arc<Mutex<BTreeMap<String, DeliveryStats>>>,
}

impl Notifier {
    pub(crate) fn new(config: &Config) -> Self {
        let names = config.notifications.keys();
        let deliveries = names.map(|name| (name.clone(), DeliveryStats::default())).collect_map();
        Self {
            destinations: Arc::new(config.notifications.clone()),
            deliveries: Arc::new(Mutex::new(deliveries)),
        }
    }

    pub(crate) fn deliveries(&self) -> MutexGuard<'_, BTreeMap<String, DeliveryStats>> {
        self.deliveries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a message, with the command to retry, for each destination whose last attempt
    /// failed.
    pub(crate) fn failures(&self) -> Vec<String> {
        let describe = |(name, error)| {
            format!(
                "notifications to {name} fail: {error}. To try again: {}",
                suggest(Fix::notify())
            )
        };
        self.errors().into_iter().map(describe).collect()
    }

    /// Returns the error of each destination whose last attempt has failed.
    pub(crate) fn errors(&self) -> BTreeMap<String, String> {
        self.deliveries()
            .iter()
            .filter_map(|(name, deliveries)| Some((name.clone(), deliveries.error.clone()?)))
            .collect_map()
    }

    /// Sends events until the node stops.
    pub(crate) async fn run(self, monitor: Monitor) {
        join_all(self.destinations.iter().map(|it| self.run_destination(&monitor, it))).await;
    }

    /// Sends a test message to each destination.
    pub(crate) async fn send_test(
        &self,
        monitor: &Monitor,
        user: &str,
    ) -> Vec<NotificationTestResult> {
        let now = clock::wall();
        let summary = format!("{user} is testing this destination");
        let event = MonitorEvent::new(EventKind::Test, &clock::wall_ms().to_string(), now, summary);
        let test_destination = async |destination: Destination<'_>| {
            let error = self.attempt(monitor, destination, &event).await.err().map(|it| it.reason);
            NotificationTestResult { destination: destination.0.clone(), error }
        };
        join_all(self.destinations.iter().map(test_destination)).await
    }

    async fn run_destination(
        &self,
        monitor: &Monitor,
        destination @ (name, config): Destination<'_>,
    ) {
        monitor.events.register_listener();
        let (started, mut last_event_id) = (Instant::now(), monitor.events.last_notified(name));
        let checkpoints = Arc::new(Checkpoints::new(monitor, name, last_event_id).await);
        let mut retries = JoinSet::new();
        loop {
            let next_event = monitor.events.wait_for_next(last_event_id).await;
            checkpoints.open(next_event.id);
            let checkpoint = std::mem::replace(&mut last_event_id, next_event.id);
            // An event's time comes from the leader's clock. Only a node that is catching up can
            // have detected an old event.
            let event_time = if started.elapsed() < CATCH_UP_DURATION {
                next_event.event.at
            } else {
                next_event.id.detected_at()
            };
            let is_done = if !config.events.contains(&next_event.event.kind) {
                true
            } else if clock::wall().0.saturating_sub(event_time.0) > EVENT_TTL_SECS {
                log_dropped(name, &next_event.event, "it is too old");
                true
            } else {
                self.deliver(monitor, destination, &next_event.event, IN_ORDER_FAILURES_MAX).await
            };
            if is_done {
                checkpoints.close(checkpoint).await;
                continue;
            }
            if retries.len() >= BACKGROUND_RETRIES_MAX {
                retries.join_next().await;
            }
            let (notifier, monitor, checkpoints) =
                (self.clone(), monitor.clone(), Arc::clone(&checkpoints));
            let (name, config, event) = (name.clone(), config.clone(), next_event.event.clone());
            retries.spawn(async move {
                notifier.deliver(&monitor, (&name, &config), &event, usize::MAX).await;
                checkpoints.close(checkpoint).await;
            });
        }
    }

    /// Returns `true` once any node has sent the event, or this node has given up. Returns `false`
    /// after the destination has failed on the event `max_failures` times.
    async fn deliver(
        &self,
        monitor: &Monitor,
        destination: Destination<'_>,
        event: &MonitorEvent,
        max_failures: usize,
    ) -> bool {
        let id = NotificationId::new(&destination.1.channel.identity(), &event.key);
        let (mut backoff, mut failures) = (RETRY_BACKOFF, 0);
        let attempts = async {
            while wait_for_claim(monitor, id, event.kind).await {
                let Err(DeliveryError { reason: error_text, kind }) =
                    self.attempt(monitor, destination, event).await
                else {
                    monitor.claim(NotificationClaim::Sent(id)).await;
                    return true;
                };
                tracing::warn!(
                    destination = destination.0,
                    error = error_text,
                    "cannot send a notification"
                );
                match kind {
                    // The claim is kept, so the other nodes also wait until it expires.
                    DeliveryErrorKind::Busy(pause) => sleep(pause.min(DELIVERY_TIMEOUT)).await,
                    // Another node may get through, for example from an address that the
                    // destination allows.
                    _ => _ = monitor.claim(NotificationClaim::Failed(id)).await,
                }
                failures += usize::from(kind == DeliveryErrorKind::Failed);
                if kind == DeliveryErrorKind::Rejected {
                    log_dropped(destination.0, event, "the destination refuses it");
                    return true;
                } else if failures >= max_failures {
                    return false;
                }
                sleep(backoff.fail()).await;
            }
            // Another node has got through, so the destination works again.
            if let Some(deliveries) = self.deliveries().get_mut(destination.0) {
                deliveries.error = None;
            }
            true
        };
        timeout(DELIVERY_TIMEOUT, attempts).await.unwrap_or_else(|_| {
            log_dropped(destination.0, event, "it has failed for an hour");
            true
        })
    }

    async fn attempt(
        &self,
        monitor: &Monitor,
        (name, config): Destination<'_>,
        event: &MonitorEvent,
    ) -> Result<(), DeliveryError> {
        let names = monitor.node.inspect(|state, _| {
            let mesh = state.cluster().mesh().map(|(_, name)| name.to_string()).unwrap_or_default();
            (mesh, state.cluster().node_name(state.id()))
        });
        let (mesh, sender) = names.await.ok_or_else(|| "the daemon is shutting down".to_owned())?;
        let message = NotificationMessage { mesh, sender, event };
        let result = timeout(SEND_TIMEOUT, send::send(&config.channel, &message)).await;
        let kind = match config.channel {
            NotificationChannel::Command(_) => DeliveryErrorKind::Failed,
            _ => DeliveryErrorKind::Unreachable,
        };
        let timeout_error =
            |_| Err(DeliveryError { reason: format!("no answer within {SEND_TIMEOUT:?}"), kind });
        let result = result.unwrap_or_else(timeout_error);
        if let Some(deliveries) = self.deliveries().get_mut(name) {
            *(if result.is_ok() { &mut deliveries.sent } else { &mut deliveries.failed }) += 1;
            deliveries.error = result.as_ref().err().map(|it| it.reason.clone());
        }
        result
    }
}

type Destination<'a> = (&'a String, &'a NotificationConfig);

fn log_dropped(destination: &str, event: &MonitorEvent, reason: &str) {
    tracing::error!(destination, "dropped a notification, because {reason}: {}", event.summary);
}

/// Waits until this node may send a notification. Returns `false` if another one has sent it.
async fn wait_for_claim(monitor: &Monitor, id: NotificationId, kind: EventKind) -> bool {
    let mut last_response_at = Instant::now();
    loop {
        match monitor.claim(NotificationClaim::Wanted(id)).await {
            Some(ClaimResponse::Send) => return true,
            Some(ClaimResponse::Done) => return false,
            Some(ClaimResponse::Wait) => last_response_at = Instant::now(),
            None if kind == EventKind::QuorumLost
                || last_response_at.elapsed() >= LEADER_TIMEOUT =>
            {
                return true;
            }
            None => {}
        }
        sleep(CLAIM_INTERVAL).await;
    }
}
