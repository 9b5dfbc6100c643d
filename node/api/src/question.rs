//! Questions of people that a node forwards to the leader, which alone knows all services.

use baton_base::id::{GroupName, RolloutId};
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::monitor::observer::MemberOutage;
use serde::{Deserialize, Serialize};

use super::view;

/// Question to the leader. The answer is the JSON that the leader's own API returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    /// See [`view::Status`].
    Status,
    /// See [`view::RolloutView`].
    Rollout(GroupName, Option<RolloutId>),
    /// See [`view::Plan`].
    Plan(GroupName, view::Planned),
    /// The same for a rollout with a consent to downtime.
    PlanWithDowntime(GroupName, view::Planned),
    /// See [`view::MaintenanceView`].
    Maintenance,
    /// Status, together with each [`view::ServerView`].
    Servers,
    /// Members that do not answer, each as a [`MemberOutage`].
    Silent,
}

impl Question {
    /// Answers another node, if this one leads.
    pub fn answer(self, this: &Node, now: Instant) -> Option<Vec<u8>> {
        let answer = match self {
            _ if !this.is_leader() => return None,
            Self::Status => serde_json::to_vec(&view::status(this, now)),
            Self::Rollout(group, id) => serde_json::to_vec(&view::rollout(this, now, &group, id)),
            Self::Maintenance => serde_json::to_vec(&view::maintenance(this, now)),
            Self::Servers => {
                serde_json::to_vec(&(view::status(this, now), view::servers(this, now)))
            }
            Self::Silent => serde_json::to_vec(&Self::silent(this, now)?),
            Self::Plan(group, planned) => {
                serde_json::to_vec(&view::plan(this, now, &group, &planned, false).ok()?)
            }
            Self::PlanWithDowntime(group, planned) => {
                serde_json::to_vec(&view::plan(this, now, &group, &planned, true).ok()?)
            }
        };
        answer.ok()
    }

    /// Answers [`Question::Silent`] if this node leads.
    pub fn silent(this: &Node, now: Instant) -> Option<Vec<MemberOutage>> {
        Some(this.coordinator()?.reports().unreachable_members(now, this.cluster()))
    }
}
