//! Decides when a daemon restarts for a new layout (ports and paths) of one of its groups.
//!
//! All members see the change at the same moment. If they restarted together, the voters would lose
//! their majority, and a balancer would hear from no server. So they restart in waves, which each
//! member computes from the log. A wave begins when the log shows that all earlier ones are back.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Incarnation, NodeId};
use baton_base::time::Instant;
use baton_document::stored::StoredDocument;
use baton_rollout::group::state::Group;
use baton_rollout::state::ClusterState;

/// How long a member waits for each earlier wave. A server in it may be off, or need no restart.
const WAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Limit on the waves of the non-voters. Each voter has a wave of its own after these.
const NON_VOTER_WAVES_MAX: usize = 6;

/// One daemon's place among the restarts.
#[derive(Clone, Debug, Default)]
pub struct ReloadQueue {
    /// The layouts as last seen.
    layouts: BTreeMap<GroupName, StoredDocument>,
    /// The members of earlier waves, with the incarnation that each had at the change.
    earlier_members: BTreeMap<NodeId, Incarnation>,
    deadline: Instant,
}

impl ReloadQueue {
    /// Returns whether `node` may restart now. Call this after each change of the log, and then
    /// until it returns true.
    pub fn is_due(&mut self, now: Instant, cluster: &ClusterState, node: NodeId) -> bool {
        let incarnation = |member| Some(cluster.members().get(&member)?.incarnation);
        let groups = cluster.groups().iter().filter(|(_, group)| group.members.contains_key(&node));
        for (name, group) in groups {
            let layout = group.document.layout();
            if self.layouts.insert(name.clone(), layout.clone()).is_some_and(|old| old != layout) {
                let waves = waves(cluster, group);
                let earlier = Vec::from_iter(waves.iter().take_while(|wave| !wave.contains(&node)));
                self.deadline = now.after(WAVE_TIMEOUT * earlier.len() as u32);
                let members = earlier.into_iter().flatten();
                self.earlier_members = members
                    .filter_map(|member| Some((*member, incarnation(*member)?)))
                    .collect_map();
            }
        }
        self.earlier_members.retain(|member, old| incarnation(*member) == Some(*old));
        self.earlier_members.is_empty() || now >= self.deadline
    }
}

fn waves(cluster: &ClusterState, group: &Group) -> Vec<Vec<NodeId>> {
    let votes = |node: &NodeId| cluster.voters().voters.values().any(|voter| voter == node);
    let (voters, others): (Vec<_>, Vec<_>) = group.present_members().partition(votes);
    let size = others.len().div_ceil(NON_VOTER_WAVES_MAX).max(1);
    others.chunks(size).chain(voters.chunks(1)).map(<[_]>::to_vec).collect()
}
