//! Work of a dead or removed server, which its replacement takes over.

use std::collections::BTreeSet;

use baton_protocol::fleet::roster::Member;
use baton_protocol::fleet::settings::definition::Builder;
use baton_protocol::id::{GroupName, NodeId, NodeName};
use baton_protocol::node::Node;
use baton_protocol::trust::certificate::MemberRole;
use baton_protocol::trust::credential::Rights;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Roles of a server.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Roles {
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

/// Returns the roles of the silent member with this name, or else those of the removed ones; `None` if there is neither.
///
/// A replacement that is repeated finds the old server removed, and perhaps the new one under its name.
pub fn roles(this: &Node, name: &NodeName) -> Option<Roles> {
    let fleet = this.fleet();
    let is_named = |(_, it): &(&NodeId, &Member)| it.name == *name;
    let is_alive = |node: NodeId| node == this.id() || this.connected().any(|it| it == node);
    let named = fleet.members().iter().find(is_named);
    let dead = named.filter(|(node, _)| !is_alive(**node));
    let former = match dead {
        Some(dead) => vec![dead],
        None => fleet.removed().iter().filter(is_named).collect(),
    };
    let role = former.iter().map(|(_, it)| it.role).min_by_key(|it| *it == MemberRole::Witness)?;
    let mut keys = fleet
        .credentials()
        .iter()
        .filter(|it| it.name.as_str() == name.as_str() && !it.is_revoked());
    let key = keys.find(|it| !it.rights.services.is_empty()).map(|it| it.rights.clone());
    let mut roles = Roles {
        role,
        serves: BTreeSet::new(),
        balances: BTreeSet::new(),
        builds: BTreeSet::new(),
        key,
    };
    for (called, group) in fleet.groups() {
        let builder = group.settings.definition.as_ref().and_then(|it| it.builder);
        for (node, member) in &former {
            let serves =
                group.members.contains_key(node) || dead.is_none() && member.is_admitted_to(called);
            let balances = group.shared_watchers().any(|it| it == **node)
                || group.names_balancer(**node)
                || group.balancers.off.contains(node)
                || group.balancers.lost.contains(name)
 // The new machine has got this role, and may still lack its certificates.
 || named.is_some_and(|(node, _)| group.names_balancer(*node));
            roles.serves.extend(serves.then(|| called.clone()));
            roles.balances.extend(balances.then(|| called.clone()));
            roles.builds.extend((builder == Some(Builder::Server(**node))).then(|| called.clone()));
        }
    }
    Some(roles)
}
