//! Events of servers: membership, maintenance and silence.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::event::{Event, EventKind};
use super::observer::{Presence, Silence};
use crate::fleet::Fleet;
use crate::fleet::maintenance::WorkState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{MaintenanceId, NodeId};
use baton_base::time::UnixTime;

/// Least silence after which a server in maintenance is lost. A reboot is no news, unless it never ends.
const LOST_IN_MAINTENANCE_AFTER: Duration = Duration::from_secs(15 * 60);

/// Servers, as they were seen last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SeenServers {
    members: BTreeSet<NodeId>,
    maintenance: BTreeMap<MaintenanceId, SeenMaintenance>,
    /// Lost servers, each with the occasion of its silence.
    lost: BTreeMap<NodeId, u64>,
    is_leaderless: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SeenMaintenance {
    node: NodeId,
    has_failed: bool,
}

/// Creates an event about a server. `words` follow its name.
fn event(
    (fleet, node): (&Fleet, NodeId),
    (kind, occasion): (EventKind, u64),
    now: UnixTime,
    words: &str,
) -> Event {
    let (name, occasion) = (fleet.called(node), format!("{}/{occasion}", node.short()));
    let event = Event::new(kind, &occasion, now, format!("{name} {words}"));
    Event { server: Some(name), ..event }
}

impl SeenServers {
    pub(super) fn observe_members(&mut self, fleet: &Fleet, now: UnixTime) -> Vec<Event> {
        if self.members.iter().eq(fleet.members().keys()) {
            return Vec::new();
        }
        let before =
            core::mem::replace(&mut self.members, fleet.members().keys().copied().collect_set());
        self.lost.retain(|node, _| fleet.members().contains_key(node));
        let removed = before.difference(&self.members).map(|node| {
            event((fleet, *node), (EventKind::ServerRemoved, 0), now, "was removed from the mesh")
        });
        let joined = self.members.difference(&before).map(|node| {
            event((fleet, *node), (EventKind::ServerJoined, 0), now, "has joined the mesh")
        });
        removed.chain(joined).collect()
    }

    pub(super) fn observe_maintenance(&mut self, fleet: &Fleet, now: UnixTime) -> Vec<Event> {
        let about = |node, kind, id: MaintenanceId, words: &str| {
            event((fleet, node), (kind, id.0.0), now, words)
        };
        let mut events = Vec::new();
        self.maintenance.retain(|id, SeenMaintenance { node, .. }| {
            let goes_on = fleet.maintenance_of(*node).is_some_and(|it| it.id == *id);
            if !goes_on {
                let words = "is no longer in maintenance";
                events.push(about(*node, EventKind::MaintenanceEnded, *id, words));
            }
            goes_on
        });
        for permit in fleet.permits().values() {
            let (node, Some(it)) = (permit.node, permit.maintenance()) else { continue };
            let seen = self.maintenance.entry(it.id).or_insert_with(|| {
                let words = format!("is in maintenance for {} ({})", it.person, it.work);
                events.push(about(node, EventKind::MaintenanceStarted, it.id, &words));
                SeenMaintenance { node, has_failed: false }
            });
            if matches!(it.state, WorkState::Failed { .. }) && !seen.has_failed {
                seen.has_failed = true;
                let words = "stays out of service, as its maintenance has failed";
                let failed = about(node, EventKind::MaintenanceFailed, it.id, words);
                events.push(Event { detail: fleet.describe_maintenance(node), ..failed });
            }
        }
        events
    }

    pub(super) fn observe_silence(
        &mut self,
        fleet: &Fleet,
        silent: &[Silence],
        lost_after: Duration,
        now: UnixTime,
    ) -> Vec<Event> {
        let mut events = Vec::new();
        // A new leader counts every silence from its election. So a lost server stays lost, however short its silence seems.
        let still = silent.iter().map(|it| it.node).collect_set();
        self.lost.retain(|node, occasion| {
            let back = (EventKind::ServerBack, *occasion);
            if !still.contains(node) {
                events.push(event((fleet, *node), back, now, "answers again"));
            }
            still.contains(node)
        });
        for Silence { node, occasion, length } in silent {
            let limit = match fleet.is_in_maintenance(*node) {
                true => lost_after.max(LOST_IN_MAINTENANCE_AFTER),
                false => lost_after,
            };
            if *length < limit || self.lost.contains_key(node) || !self.members.contains(node) {
                continue;
            }
            self.lost.insert(*node, *occasion);
            let lost = event((fleet, *node), (EventKind::ServerLost, *occasion), now, "is lost");
            let detail = format!(
                "it has not answered for {} s. Its services may still run. To find the cause: baton doctor",
                length.as_secs()
            );
            events.push(Event { detail: Some(detail), ..lost });
        }
        events
    }

    pub(super) fn observe_leader(
        &mut self,
        this: (&Fleet, NodeId),
        presence: &Presence,
        lost_after: Duration,
        now: UnixTime,
    ) -> Option<Event> {
        match presence {
            Presence::NoLeader { length, missing }
                if !self.is_leaderless && *length >= lost_after =>
            {
                self.is_leaderless = true;
                let lost = event(this, (EventKind::QuorumLost, now.0), now, "reaches no leader");
                let missing: Vec<_> = missing.iter().map(|node| this.0.called(*node)).collect();
                let missing =
                    if missing.is_empty() { "none".to_owned() } else { missing.join(", ") };
                let detail = format!(
                    "services keep running, but nothing can be deployed or rolled back from there. Voters without a connection: \
                     {missing}. To find the cause: baton doctor"
                );
                Some(Event { detail: Some(detail), ..lost })
            }
            Presence::Known(_) if self.is_leaderless => {
                self.is_leaderless = false;
                Some(event(this, (EventKind::QuorumBack, now.0), now, "reaches a leader again"))
            }
            Presence::NoLeader { .. } | Presence::Known(_) => None,
        }
    }
}
