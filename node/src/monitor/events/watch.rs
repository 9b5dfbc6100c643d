//! Loop that shows the mesh to the observer, and records the events that it finds.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use baton_base::id::NodeId;
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::monitor::event::MonitorEvent;
use baton_rollout::monitor::observer::{MemberOutage, MemberReachability, Observer};
use serde::de::IgnoredAny;

use crate::monitor::Monitor;
use baton_api::Question;
use baton_host::clock;

/// Pause between two looks at the log.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Number of times that the leader is asked within the time after which a server is lost.
const QUESTIONS_PER_LOSS: u32 = 12;

/// Finds events until the node ends. A server is lost once it has been silent for `lost_after`.
pub(crate) async fn watch(monitor: Monitor, lost_after: Duration) {
    let mut observer = monitor.events.observer();
    let mut inquiry = Inquiry { asked_at: Instant::ZERO, answered_at: clock::now() };
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let (was_new, presence) = (observer.is_none(), inquiry.ask(&monitor, lost_after).await);
        let looked = monitor.node.look(move |this, _| {
            let events = observe(&mut observer, this, presence.as_ref(), lost_after);
            (observer, events)
        });
        let Some((looked, events)) = looked.await else { return };
        observer = looked;
        if let Some(observer) = observer.as_ref().filter(|_| was_new || !events.is_empty()) {
            monitor.events.append(Some(observer.clone()), events).await;
        }
    }
}

fn observe(
    observer: &mut Option<Observer>,
    this: &Node,
    presence: Option<&MemberReachability>,
    lost_after: Duration,
) -> Vec<MonitorEvent> {
    let (cluster, now) = (this.cluster(), clock::wall());
    // A new node reads the whole log, and what happened before its time is no news.
    if !cluster.members().contains_key(&this.id()) {
        return Vec::new();
    }
    let observer = observer.get_or_insert_with(|| Observer::new(cluster, now));
    let mut events = observer.observe_log(cluster, now);
    if let Some(presence) = presence {
        events.extend(observer.observe_reachability(
            (cluster, this.id()),
            presence,
            lost_after,
            now,
        ));
    }
    events
}

/// Questions to the leader about silent members.
struct Inquiry {
    asked_at: Instant,
    answered_at: Instant,
}

impl Inquiry {
    /// Returns which members answer, if a question is due. Thousands of nodes must not ask in vain, so only voters and nodes
    /// with a listener do.
    async fn ask(&mut self, monitor: &Monitor, lost_after: Duration) -> Option<MemberReachability> {
        let now = clock::now();
        if now.since(self.asked_at) < lost_after / QUESTIONS_PER_LOSS {
            return None;
        }
        self.asked_at = now;
        let look = monitor
            .node
            .look(|this, now| (this.cluster().is_voter(this.id()), Question::silent(this, now)));
        let (votes, own) = look.await?;
        if !votes && !monitor.events.has_listener.load(Relaxed) {
            self.answered_at = now;
            return None;
        }
        let silent: Option<Vec<MemberOutage>> = match own {
            None => monitor.node.ask_leader(&Question::Silent).await,
            own => own,
        };
        let Some(silent) = silent else {
            // During an upgrade, the leader may be too old for the question.
            if monitor.node.ask_leader::<IgnoredAny>(&Question::Maintenance).await.is_some() {
                self.answered_at = now;
            }
            let missing = monitor.node.look(|this, _| missing_voters(this)).await?;
            return Some(MemberReachability::NoLeader {
                duration: now.since(self.answered_at),
                missing,
            });
        };
        self.answered_at = now;
        Some(MemberReachability::Known(silent))
    }
}

fn missing_voters(this: &Node) -> Vec<NodeId> {
    let voters = this.cluster().voters().voters.values().copied();
    voters
        .filter(|voter| *voter != this.id() && this.connected().all(|node| node != *voter))
        .collect()
}
