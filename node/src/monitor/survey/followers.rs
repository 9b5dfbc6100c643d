//! Memory of which server follows a source for each group. Only that server has the unit, so it would vanish unnoticed with it.

use std::collections::BTreeMap;

use baton_protocol::id::{GroupName, NodeId};
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::deployers;
use baton_api::health::{FollowerState, LostFollower, MeshHealth};
use baton_api::view::Status;

/// Last follower that was seen for each group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Followers(BTreeMap<GroupName, Known>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Known {
    node: NodeId,
    follower: LostFollower,
    is_lost: bool,
    /// Whether the group has been seen without a rollout since the loss.
    has_settled: bool,
    /// Version of the group until then.
    version: Option<String>,
}

impl Followers {
    /// Learns from new self-checks. A follower that its own server no longer has was removed on purpose, and a deployment without a
    /// lost one shows that people do without it.
    pub(super) async fn renew(
        &mut self,
        handle: &NodeHandle,
        status: &Status,
        health: &MeshHealth,
    ) {
        let members = handle.look(|this, _| {
            BTreeMap::from_iter(
                this.fleet().members().iter().map(|(id, member)| (member.name.to_string(), *id)),
            )
        });
        let Some(members) = members.await else { return };
        self.0.retain(|name, known| {
            let Some(group) = status.group(name) else { return false };
            // The last rollout of the follower may end after its loss.
            if known.has_settled {
                return known.version == group.version;
            }
            known.version.clone_from(&group.version);
            known.is_lost = members.get(&known.follower.server) != Some(&known.node);
            if known.is_lost {
                known.has_settled = group.last_rollout.as_ref().is_none_or(|rollout| rollout.over);
                return true;
            }
            let own = health.nodes.iter().find(|server| server.node == known.follower.server);
            own.is_none_or(|server| server.stopped_followers.contains(name))
        });
        for server in &health.nodes {
            for state in &server.followers {
                let (Some(&node), Some(group)) =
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
                    Known {
                        node,
                        follower,
                        is_lost: false,
                        has_settled: false,
                        version: group.version.clone(),
                    },
                );
            }
        }
        if self.0.values().any(|known| known.is_lost) {
            let successor = deployers::of(handle).await.with_key.pop_first();
            self.0.values_mut().for_each(|known| known.follower.successor.clone_from(&successor));
        }
    }

    pub(super) fn lost(&self) -> Vec<LostFollower> {
        self.0.values().filter(|known| known.is_lost).map(|known| known.follower.clone()).collect()
    }
}
