//! Polls the cluster state and the presence of members, and records the events that the observer
//! derives from them.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use baton_base::id::NodeId;
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::monitor::event::MonitorEvent;
use baton_rollout::monitor::observer::{MemberOutage, MemberReachability, Observer};
use serde::de::IgnoredAny;

use crate::monitor::Monitor;
use baton_api::LeaderQuery;
use baton_host::clock;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often the leader is queried within `lost_after`.
const QUERIES_PER_LOSS_TIMEOUT: u32 = 12;

/// Detects events until the node stops. A server counts as lost once it has been unreachable for
/// `lost_after`.
pub(crate) async fn watch(monitor: Monitor, lost_after: Duration) {
    let mut observer = monitor.events.observer();
    let mut poller =
        PresencePoller { last_query_at: Instant::ZERO, last_response_at: clock::now() };
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (was_new, presence) = (observer.is_none(), poller.poll(&monitor, lost_after).await);
        let observed = monitor.node.inspect(move |state, _| {
            let events = observe(&mut observer, state, presence.as_ref(), lost_after);
            (observer, events)
        });
        let Some((observed, events)) = observed.await else { return };
        observer = observed;
        if let Some(observer) = observer.as_ref().filter(|_| was_new || !events.is_empty()) {
            monitor.events.append(Some(observer.clone()), events).await;
        }
    }
}

fn observe(
    observer: &mut Option<Observer>,
    state: &Node,
    presence: Option<&MemberReachability>,
    lost_after: Duration,
) -> Vec<MonitorEvent> {
    let (cluster, now) = (state.cluster(), clock::wall());
    // A new node replays the whole log, and must not report what happened before it joined.
    if !cluster.members().contains_key(&state.id()) {
        return Vec::new();
    }
    let observer = observer.get_or_insert_with(|| Observer::new(cluster, now));
    let mut events = observer.observe_log(cluster, now);
    if let Some(presence) = presence {
        events.extend(observer.observe_reachability(
            (cluster, state.id()),
            presence,
            lost_after,
            now,
        ));
    }
    events
}

/// Queries the leader for unreachable members.
struct PresencePoller {
    last_query_at: Instant,
    last_response_at: Instant,
}

impl PresencePoller {
    /// Returns which members respond, if a query is due. Only voters and nodes with a listener send
    /// it, so that thousands of nodes do not load the leader for nothing.
    async fn poll(
        &mut self,
        monitor: &Monitor,
        lost_after: Duration,
    ) -> Option<MemberReachability> {
        let now = clock::now();
        if now.since(self.last_query_at) < lost_after / QUERIES_PER_LOSS_TIMEOUT {
            return None;
        }
        self.last_query_at = now;
        let snapshot = monitor.node.inspect(|state, now| {
            (state.cluster().is_voter(state.id()), LeaderQuery::unreachable_members(state, now))
        });
        let (votes, local) = snapshot.await?;
        if !votes && !monitor.events.has_listener.load(Relaxed) {
            self.last_response_at = now;
            return None;
        }
        let silent: Option<Vec<MemberOutage>> = match local {
            None => monitor.node.query_leader(&LeaderQuery::Silent).await,
            local => local,
        };
        let Some(silent) = silent else {
            // During an upgrade, the leader may be too old to know this query.
            if monitor.node.query_leader::<IgnoredAny>(&LeaderQuery::Maintenance).await.is_some() {
                self.last_response_at = now;
            }
            let missing = monitor.node.inspect(|state, _| missing_voters(state)).await?;
            return Some(MemberReachability::NoLeader {
                duration: now.since(self.last_response_at),
                missing,
            });
        };
        self.last_response_at = now;
        Some(MemberReachability::Known(silent))
    }
}

fn missing_voters(state: &Node) -> Vec<NodeId> {
    let voters = state.cluster().voters().voters.values().copied();
    voters
        .filter(|voter| *voter != state.id() && state.connected().all(|node| node != *voter))
        .collect()
}
