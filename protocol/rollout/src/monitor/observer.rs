//! Observer: finds events by comparing the mesh with what it saw last.
//!
//! The daemon stores its observer, so that changes during a restart become events afterwards.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::event::Event;
use super::rollouts::SeenRollouts;
use super::servers::SeenServers;
use super::{health, jobs};
use crate::fleet::Fleet;
use baton_base::id::{LogIndex, NodeId};
use baton_base::time::UnixTime;

/// Member that does not answer the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// Silent member.
    pub node: NodeId,
    /// Number that is the same for as long as this silence lasts under this leader.
    pub occasion: u64,
    /// Length of the silence.
    pub length: Duration,
}

/// Knowledge of a node about which members answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The leader has named the silent members.
    Known(Vec<Silence>),
    /// No leader answers.
    NoLeader {
        /// Time since the last answer.
        length: Duration,
        /// Voters to which this node has no connection.
        missing: Vec<NodeId>,
    },
}

/// State of the mesh as one node saw it last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observer {
    applied: LogIndex,
    rollouts: SeenRollouts,
    servers: SeenServers,
}

impl Observer {
    /// Creates an observer for which the present state is no news.
    pub fn new(fleet: &Fleet, now: UnixTime) -> Self {
        let (applied, rollouts, servers) = Default::default();
        let mut observer = Self { applied, rollouts, servers };
        observer.observe_log(fleet, now);
        observer
    }

    /// Returns the events since the last call, as far as the log shows them.
    pub fn observe_log(&mut self, fleet: &Fleet, now: UnixTime) -> Vec<Event> {
        let mut events = Vec::new();
        // After a restart, a node may have less of the log than it had seen. That state is not news either.
        if fleet.applied() > self.applied {
            events.extend(jobs::observe(fleet, self.applied));
            events.extend(health::observe(fleet, self.applied));
            self.applied = fleet.applied();
            events.extend(self.servers.observe_members(fleet, now));
            events.extend(self.servers.observe_maintenance(fleet, now));
            events.extend(self.rollouts.observe(fleet, now));
        }
        events.extend(self.rollouts.remind(fleet, now));
        events
    }

    /// Returns the events about servers that fall silent or answer again. `this` is the observing node.
    pub fn observe_presence(
        &mut self,
        (fleet, this): (&Fleet, NodeId),
        presence: &Presence,
        lost_after: Duration,
        now: UnixTime,
    ) -> Vec<Event> {
        let leader = self.servers.observe_leader((fleet, this), presence, lost_after, now);
        let mut events = Vec::from_iter(leader);
        if let Presence::Known(silent) = presence {
            events.extend(self.servers.observe_silence(fleet, silent, lost_after, now));
        }
        events
    }
}
