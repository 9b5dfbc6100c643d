//! Polls the cluster state and the reachability of members, and records the events that the
//! [`Observer`] derives from changes in them.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use baton_base::id::NodeId;
use baton_base::time::Instant;
use baton_operations::events::event::{EventKind, MonitorEvent};
use baton_operations::events::observer::{MemberReachability, Observer};
use baton_protocol::node::Node;
use baton_rollout::health::leader::reports::MemberOutage;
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
        ReachabilityPoller { last_query_at: Instant::ZERO, last_response_at: clock::now() };
    loop {
        let slept_at = clock::now();
        tokio::time::sleep(POLL_INTERVAL).await;
        // A daemon that was frozen has not asked, so it cannot say that no leader has answered.
        if clock::now().since(slept_at) > 5 * POLL_INTERVAL {
            poller.last_response_at = clock::now();
        }
        let (is_new_observer, reachability) =
            (observer.is_none(), poller.poll(&monitor, lost_after).await);
        let observation = monitor.node.inspect(move |state, _| {
            let events = observe(&mut observer, state, reachability.as_ref(), lost_after);
            let local_name = state.cluster().node_name(state.id());
            let has_crashed = events.iter().any(|event| {
                event.kind == EventKind::ServiceCrashed
                    && event.server.as_ref() == Some(&local_name)
            });
            (observer, events, has_crashed)
        });
        let Some((updated_observer, events, has_crashed)) = observation.await else { return };
        if has_crashed {
            monitor.node.scrub.request_pass_after_crash();
        }
        observer = updated_observer;
        if let Some(observer) = observer.as_ref().filter(|_| is_new_observer || !events.is_empty())
        {
            monitor.events.append(Some(observer.clone()), events).await;
        }
    }
}

fn observe(
    observer: &mut Option<Observer>,
    state: &Node,
    reachability: Option<&MemberReachability>,
    lost_after: Duration,
) -> Vec<MonitorEvent> {
    let (cluster, now) = (state.cluster(), clock::wall());
    // A new node replays the whole log, and must not report what happened before it joined.
    if !cluster.members().contains_key(&state.id()) {
        return Vec::new();
    }
    let observer = observer.get_or_insert_with(|| Observer::new(cluster, now));
    let mut events = observer.observe_log(cluster, now);
    if let Some(reachability) = reachability {
        events.extend(observer.observe_reachability(
            (cluster, state.id()),
            reachability,
            lost_after,
            now,
        ));
    }
    events
}

/// Queries the leader for unreachable members.
struct ReachabilityPoller {
    last_query_at: Instant,
    last_response_at: Instant,
}

impl ReachabilityPoller {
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
        let (is_voter, local_outages) = snapshot.await?;
        if !is_voter && !monitor.events.has_listener.load(Relaxed) {
            self.last_response_at = now;
            return None;
        }
        let outages: Option<Vec<MemberOutage>> = match local_outages {
            None => monitor.node.query_leader(&LeaderQuery::Silent).await,
            local => local,
        };
        let Some(outages) = outages else {
            // During an upgrade, the leader may be too old to know this query.
            if monitor.node.query_leader::<IgnoredAny>(&LeaderQuery::Maintenance).await.is_some() {
                self.last_response_at = now;
            }
            let missing = monitor.node.inspect(|state, _| missing_voters(state)).await?;
            return Some(MemberReachability::NoLeader {
                duration: now.since(self.last_response_at),
                missing_voters: missing,
            });
        };
        self.last_response_at = now;
        Some(MemberReachability::Known(outages))
    }
}

fn missing_voters(state: &Node) -> Vec<NodeId> {
    let voters = state.cluster().voters().voters.values().copied();
    voters
        .filter(|voter| *voter != state.id() && state.connected().all(|node| node != *voter))
        .collect()
}
