//! The roles of a dead or removed server, which its replacement takes over.

use std::collections::BTreeSet;

use baton_base::id::{GroupName, NodeId, NodeName};
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::credential::Rights;
use baton_protocol::node::Node;
use baton_rollout::group::state::Group;
use baton_rollout::member::state::Member;
use baton_rollout::state::ClusterState;
use serde::{Deserialize, Serialize};

/// Roles of a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Roles"))]
pub struct ServerRoles {
    /// Role in the mesh.
    pub role: MemberRole,
    /// Groups whose service it has run.
    pub serves: BTreeSet<GroupName>,
    /// Groups whose balancer it was.
    pub balances: BTreeSet<GroupName>,
    /// Groups whose builder it was.
    pub builds: BTreeSet<GroupName>,
    /// Rights of the valid key that has its name.
    pub key: Option<Rights>,
}

/// Returns the roles of the unreachable member with this name, or else of the removed members with
/// it. `None` if there is neither.
///
/// Removed members count because a retried replacement finds the old server already removed, and
/// perhaps the new one under its name.
pub fn roles(local_node: &Node, name: &NodeName) -> Option<ServerRoles> {
    ServerRoles::for_name(local_node.cluster(), name, |node| {
        node == local_node.id() || local_node.connected().any(|other| other == node)
    })
}

impl ServerRoles {
    fn for_name(
        cluster: &ClusterState,
        name: &NodeName,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Option<Self> {
        let has_name = |(_, member): &(&NodeId, &Member)| member.name == *name;
        let current_member = cluster.members().iter().find(has_name);
        let dead_member = current_member.filter(|(node, _)| !is_alive(**node));
        // An interrupted replacement leaves a member with this name but no role. The real
        // predecessor is then a removed member.
        let has_role = |node: NodeId| {
            cluster.groups().values().any(|group| {
                group.members.contains_key(&node)
                    || is_balancer(group, node)
                    || is_builder(group, node)
            })
        };
        let mut predecessors = Vec::from_iter(dead_member);
        if !dead_member.is_some_and(|(node, _)| has_role(*node)) {
            predecessors.extend(cluster.removed().iter().filter(has_name));
        }
        // Prefer any other role to that of a witness.
        let role = predecessors
            .iter()
            .map(|(_, member)| member.role)
            .min_by_key(|role| *role == MemberRole::Witness)?;
        let mut keys = cluster
            .credentials()
            .iter()
            .filter(|key| key.name.as_str() == name.as_str() && !key.is_revoked());
        let key = keys.find(|key| !key.rights.services.is_empty()).map(|key| key.rights.clone());
        let mut roles = Self {
            role,
            serves: BTreeSet::new(),
            balances: BTreeSet::new(),
            builds: BTreeSet::new(),
            key,
        };
        for (group_name, group) in cluster.groups() {
            // The new machine may already be a balancer, but still be missing its certificates.
            let was_balancer = group.balancers.lost.contains(name)
                || current_member.is_some_and(|(node, _)| group.lists_balancer(*node));
            for (node, member) in &predecessors {
                let serves = group.members.contains_key(node)
                    || cluster.removed().contains_key(node) && member.is_admitted_to(group_name);
                roles.serves.extend(serves.then(|| group_name.clone()));
                roles.balances.extend(
                    (was_balancer || is_balancer(group, **node)).then(|| group_name.clone()),
                );
                roles.builds.extend(is_builder(group, **node).then(|| group_name.clone()));
            }
        }
        Some(roles)
    }
}

fn is_balancer(group: &Group, node: NodeId) -> bool {
    group.shared_watchers().any(|watcher| watcher == node)
        || group.lists_balancer(node)
        || group.balancers.off.contains(&node)
}

fn is_builder(group: &Group, node: NodeId) -> bool {
    group.document.builder == Some(node)
}
