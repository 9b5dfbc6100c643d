//! Remembers how many connections were still open after each server's drain in a group's last
//! rollout.
//!
//! A server reports this number only until its new process is ready, which may be before any client
//! asks. So the leader keeps it for the output of the rollout. No decision depends on it, and a new
//! leader knows only the drains since its election.

use std::collections::BTreeMap;

use baton_base::id::{GroupName, NodeId, RolloutId};
use baton_rollout::health::report::HealthReport;
use baton_rollout::permit::state::{Permit, RolloutStep};
use baton_rollout::state::ClusterState;

/// Number of connections that each server's last drain has left open.
#[derive(Debug, Default)]
pub struct UndrainedConnections(BTreeMap<GroupName, (RolloutId, BTreeMap<NodeId, u32>)>);

impl UndrainedConnections {
    /// Records the number of open connections from the report of a node that a rollout is updating.
    pub(crate) fn record(&mut self, cluster: &ClusterState, node: NodeId, report: &HealthReport) {
        for step in cluster.permits_of(node).filter_map(Permit::step) {
            self.record_step(cluster, node, step, report);
        }
    }

    fn record_step(
        &mut self,
        cluster: &ClusterState,
        node: NodeId,
        step: &RolloutStep,
        report: &HealthReport,
    ) {
        let count = report.services.get(&step.group).and_then(|it| it.condition.left_open());
        let rollout = cluster.groups().get(&step.group).and_then(|group| group.last_rollout());
        let (Some(count), Some(rollout)) = (count, rollout) else { return };
        let (recorded_rollout, counts) = self.0.entry(step.group.clone()).or_default();
        if core::mem::replace(recorded_rollout, rollout) != rollout {
            counts.clear();
        }
        counts.insert(node, count);
    }

    /// Returns the number of connections that the drain of `node` in a rollout has left open,
    /// unless it is 0.
    pub fn count(&self, group: &GroupName, rollout: RolloutId, node: NodeId) -> Option<u32> {
        let (_, counts) =
            self.0.get(group).filter(|(recorded_rollout, _)| *recorded_rollout == rollout)?;
        counts.get(&node).copied()
    }
}
