//! The observer detects events by comparing the cluster state with what it saw last.
//!
//! The daemon persists its observer, so that changes during a restart still become events
//! afterwards.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::event::MonitorEvent;
use super::rollouts::ObservedRollouts;
use super::servers::ObservedServers;
use super::{health, jobs};
use baton_base::id::{LogIndex, NodeId};
use baton_base::time::UnixTime;
use baton_rollout::health::leader::reports::MemberOutage;
use baton_rollout::state::ClusterState;

/// What a node knows about which members are reachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberReachability {
    /// The leader has reported these members as unreachable.
    Known(Vec<MemberOutage>),
    /// No leader responds.
    NoLeader {
        /// Time since the last response.
        duration: Duration,
        /// Voters to which this node has no connection.
        missing_voters: Vec<NodeId>,
    },
}

/// State of the mesh as one node saw it last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observer {
    #[serde(rename = "applied")]
    applied_index: LogIndex,
    rollouts: ObservedRollouts,
    servers: ObservedServers,
}

impl Observer {
    /// Creates an observer that reports no events for the current state.
    pub fn new(cluster: &ClusterState, now: UnixTime) -> Self {
        let (applied, rollouts, servers) = Default::default();
        let mut observer = Self { applied_index: applied, rollouts, servers };
        observer.observe_log(cluster, now);
        observer
    }

    /// Returns the events since the last call, as far as the log shows them.
    pub fn observe_log(&mut self, cluster: &ClusterState, now: UnixTime) -> Vec<MonitorEvent> {
        let mut events = Vec::new();
        // After a restart, a node may have less of the log than it has already seen. That older
        // state must produce no events.
        if cluster.applied() > self.applied_index {
            events.extend(jobs::observe(cluster, self.applied_index));
            events.extend(health::observe(cluster, self.applied_index));
            self.applied_index = cluster.applied();
            events.extend(self.servers.observe_members(cluster, now));
            events.extend(self.servers.observe_maintenance(cluster, now));
            events.extend(self.rollouts.observe(cluster, now));
        }
        events.extend(self.rollouts.remind(cluster, now));
        events
    }

    /// Returns the events about servers that have become unreachable, or reachable again.
    /// `local_node` is the observing node.
    pub fn observe_reachability(
        &mut self,
        (cluster, local_node): (&ClusterState, NodeId),
        reachability: &MemberReachability,
        lost_timeout: Duration,
        now: UnixTime,
    ) -> Vec<MonitorEvent> {
        let leader_event =
            self.servers.observe_leader((cluster, local_node), reachability, lost_timeout, now);
        let mut events = Vec::from_iter(leader_event);
        if let MemberReachability::Known(outages) = reachability {
            events.extend(self.servers.observe_outages(cluster, outages, lost_timeout, now));
        }
        events
    }
}
