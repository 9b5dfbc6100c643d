//! Observer: finds events by comparing the mesh with what it saw last.
//!
//! The daemon stores its observer, so that changes during a restart become events afterwards.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::event::MonitorEvent;
use super::rollouts::ObservedRollouts;
use super::servers::ObservedServers;
use super::{health, jobs};
use crate::cluster::ClusterState;
use baton_base::id::{LogIndex, NodeId};
use baton_base::time::UnixTime;

/// Member that does not answer the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberOutage {
    /// Silent member.
    pub node: NodeId,
    /// Number that is the same for as long as this silence lasts under this leader.
    pub occasion: u64,
    /// Length of the silence.
    pub length: Duration,
}

/// Knowledge of a node about which members answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberReachability {
    /// The leader has named the silent members.
    Known(Vec<MemberOutage>),
    /// No leader answers.
    NoLeader {
        /// Time since the last answer.
        duration: Duration,
        /// Voters to which this node has no connection.
        missing: Vec<NodeId>,
    },
}

/// State of the mesh as one node saw it last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observer {
    applied: LogIndex,
    rollouts: ObservedRollouts,
    servers: ObservedServers,
}

impl Observer {
    /// Creates an observer for which the present state is no news.
    pub fn new(cluster: &ClusterState, now: UnixTime) -> Self {
        let (applied, rollouts, servers) = Default::default();
        let mut observer = Self { applied, rollouts, servers };
        observer.observe_log(cluster, now);
        observer
    }

    /// Returns the events since the last call, as far as the log shows them.
    pub fn observe_log(&mut self, cluster: &ClusterState, now: UnixTime) -> Vec<MonitorEvent> {
        let mut events = Vec::new();
        // After a restart, a node may have less of the log than it had seen. That state is not news either.
        if cluster.applied() > self.applied {
            events.extend(jobs::observe(cluster, self.applied));
            events.extend(health::observe(cluster, self.applied));
            self.applied = cluster.applied();
            events.extend(self.servers.observe_members(cluster, now));
            events.extend(self.servers.observe_maintenance(cluster, now));
            events.extend(self.rollouts.observe(cluster, now));
        }
        events.extend(self.rollouts.remind(cluster, now));
        events
    }

    /// Returns the events about servers that fall silent or answer again. `this` is the observing node.
    pub fn observe_reachability(
        &mut self,
        (cluster, this): (&ClusterState, NodeId),
        reachability: &MemberReachability,
        lost_timeout: Duration,
        now: UnixTime,
    ) -> Vec<MonitorEvent> {
        let leader = self.servers.observe_leader((cluster, this), reachability, lost_timeout, now);
        let mut events = Vec::from_iter(leader);
        if let MemberReachability::Known(outages) = reachability {
            events.extend(self.servers.observe_outages(cluster, outages, lost_timeout, now));
        }
        events
    }
}
