//! Remembers which server follows a source for each group. Only that server has the follower's
//! unit, so the follower would otherwise vanish unnoticed with the server.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_operations::monitor::followers::{FollowerObservation, FollowerPresence};
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::deployers;
use baton_api::health::{FollowerState, LostFollower, MeshHealth};
use baton_api::view::MeshStatus;

/// Last follower that was seen for each group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Followers(BTreeMap<GroupName, FollowerRecord>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct FollowerRecord {
    node: NodeId,
    follower: LostFollower,
    #[serde(default)]
    presence: FollowerPresence,
}

impl Followers {
    /// Updates the records from new self-checks.
    pub(super) async fn update(
        &mut self,
        handle: &NodeHandle,
        status: &MeshStatus,
        health: &MeshHealth,
    ) {
        let members = handle.inspect(|node_state, _| {
            node_state
                .cluster()
                .members()
                .iter()
                .map(|(id, member)| (member.name.to_string(), *id))
                .collect_map()
        });
        let Some(members) = members.await else { return };
        self.0.retain(|name, record| {
            let Some(group) = status.group(name) else { return false };
            let self_check =
                health.nodes.iter().find(|server| server.node == record.follower.server);
            let next_presence = record.presence.next(FollowerObservation {
                is_member: members.get(&record.follower.server) == Some(&record.node),
                is_removed: self_check
                    .is_some_and(|server| !server.stopped_followers.contains(name)),
                has_rollout: group.last_rollout.as_ref().is_some_and(|rollout| !rollout.over),
                version: group.version.as_deref(),
            });
            next_presence.map(|next| record.presence = next).is_some()
        });
        for server in &health.nodes {
            for state in &server.followers {
                let (Some(&node), Some(_)) =
                    (members.get(&server.node), status.group(&state.group))
                else {
                    continue;
                };
                let state = FollowerState {
                    waits: None,
                    obstacle: None,
                    is_held_up: false,
                    ..state.clone()
                };
                let follower = LostFollower { server: server.node.clone(), state, successor: None };
                self.0.insert(
                    follower.state.group.clone(),
                    FollowerRecord { node, follower, presence: FollowerPresence::Present },
                );
            }
        }
        if self.0.values().any(|record| record.presence != FollowerPresence::Present) {
            let successor = deployers::fetch(handle).await.with_key.pop_first();
            self.0.values_mut().for_each(|record| record.follower.successor.clone_from(&successor));
        }
    }

    pub(super) fn lost_followers(&self) -> Vec<LostFollower> {
        self.0
            .values()
            .filter(|record| record.presence != FollowerPresence::Present)
            .map(|record| record.follower.clone())
            .collect()
    }
}
