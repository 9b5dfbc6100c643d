//! Questions of people that a node forwards to the leader, which alone knows all services.

use baton_base::id::{GroupName, RolloutId};
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::monitor::observer::MemberOutage;
use serde::{Deserialize, Serialize};

use super::view;

/// Question to the leader. The answer is the JSON that the leader's own API returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeaderQuery {
    /// See [`view::Status`].
    Status,
    /// See [`view::RolloutView`].
    Rollout(GroupName, Option<RolloutId>),
    /// See [`view::Plan`].
    Plan(GroupName, view::PlannedRelease),
    /// The same for a rollout with a consent to downtime.
    PlanWithDowntime(GroupName, view::PlannedRelease),
    /// See [`view::MaintenanceView`].
    Maintenance,
    /// Status, together with each [`view::ServerView`].
    Servers,
    /// Members that do not answer, each as a [`MemberOutage`].
    Silent,
}

impl LeaderQuery {
    /// Answers another node, if this one leads.
    pub fn respond(self, node: &Node, now: Instant) -> Option<Vec<u8>> {
        let response = match self {
            _ if !node.is_leader() => return None,
            Self::Status => serde_json::to_vec(&view::status(node, now)),
            Self::Rollout(group, id) => serde_json::to_vec(&view::rollout(node, now, &group, id)),
            Self::Maintenance => serde_json::to_vec(&view::maintenance(node, now)),
            Self::Servers => {
                serde_json::to_vec(&(view::status(node, now), view::servers(node, now)))
            }
            Self::Silent => serde_json::to_vec(&Self::unreachable_members(node, now)?),
            Self::Plan(group, planned) => {
                serde_json::to_vec(&view::plan(node, now, &group, &planned, false).ok()?)
            }
            Self::PlanWithDowntime(group, planned) => {
                serde_json::to_vec(&view::plan(node, now, &group, &planned, true).ok()?)
            }
        };
        response.ok()
    }

    /// Answers [`LeaderQuery::Silent`] if this node leads.
    pub fn unreachable_members(node: &Node, now: Instant) -> Option<Vec<MemberOutage>> {
        Some(node.coordinator()?.reports().unreachable_members(now, node.cluster()))
    }
}
