//! Queries from admins that a node forwards to the leader, because only the leader knows the state
//! of all services.

use baton_base::id::{GroupName, RolloutId};
use baton_base::time::Instant;
use baton_document::stored::StoredDocument;
use baton_document::stored_v7;
use baton_protocol::node::Node;
use baton_rollout::health::leader::reports::MemberOutage;
use serde::{Deserialize, Serialize};

use super::view;

/// The response is the same JSON that the leader's own API returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeaderQuery {
    /// See [`view::Status`].
    Status,
    /// See [`view::RolloutView`].
    Rollout(GroupName, Option<RolloutId>),
    /// See [`view::RolloutPlan`].
    RolloutPlan {
        group: GroupName,
        planned: view::PlannedRelease,
        #[serde(flatten)]
        options: view::PlanOptions,
    },
    /// See [`view::MaintenanceView`].
    Maintenance,
    /// Status, together with each [`view::ServerView`].
    Servers,
    /// Unreachable members, each as a [`MemberOutage`].
    Silent,
    /// Sentences that say what a deployment under this policy would wait for. `has_balancers` says
    /// whether the group is to have any.
    PolicyBlockers {
        group: GroupName,
        #[serde(with = "stored_v7::policy")]
        policy: StoredDocument,
        has_balancers: bool,
    },
}

impl LeaderQuery {
    /// Returns the response for another node, or `None` if this node is not the leader.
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
            Self::PolicyBlockers { group, policy, has_balancers } => {
                serde_json::to_vec(&node.coordinator()?.reports().policy_blockers(
                    now,
                    node.cluster(),
                    &group,
                    policy.keys.policy,
                    has_balancers,
                ))
            }
            Self::RolloutPlan { group, planned, options } => {
                serde_json::to_vec(&view::plan(node, now, &group, &planned, options).ok()?)
            }
        };
        response.ok()
    }

    /// Returns the response to [`LeaderQuery::Silent`], or `None` if this node is not the leader.
    pub fn unreachable_members(node: &Node, now: Instant) -> Option<Vec<MemberOutage>> {
        Some(node.coordinator()?.reports().unreachable_members(now, node.cluster()))
    }
}
