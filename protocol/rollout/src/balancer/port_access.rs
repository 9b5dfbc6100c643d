//! Who may connect to a group's ports. A client that goes around the balancer also goes around its
//! passwords, limits and HTTPS.

use std::collections::BTreeSet;

use crate::state::ClusterState;
use baton_base::id::GroupName;
use baton_document::ports::{ANY_CLIENT, FACT_PREFIX};
use baton_traffic::balancer::external::IpNetwork;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PortAccess {
    /// The log is not known yet, so the ports stay as they are.
    #[default]
    Unknown,
    Everyone,
    /// The server itself, the group's balancers, and these networks.
    Balancers(BTreeSet<IpNetwork>),
}

impl ClusterState {
    pub fn port_access(&self, name: &GroupName) -> PortAccess {
        let Some(group) = self.groups.get(name) else { return PortAccess::Unknown };
        // The ports also stay closed while the only balancer is off, or waits for its replacement.
        let has_balancer = group.is_watched()
            || !group.balancers.off.is_empty()
            || !group.balancers.lost.is_empty()
            || !group.document.balancers.is_empty();
        let clients =
            group.document.intended.iter().filter_map(|fact| fact.strip_prefix(FACT_PREFIX));
        match has_balancer && clients.clone().all(|client| client != ANY_CLIENT) {
            true => PortAccess::Balancers(clients.filter_map(|it| it.parse().ok()).collect()),
            false => PortAccess::Everyone,
        }
    }
}

#[cfg(test)]
mod tests {
    use baton_base::id::Incarnation;

    use super::*;
    use crate::log::command::ClusterCommand;
    use crate::tests::TestCluster;
    use baton_document::ports::check_fact;

    #[test]
    fn ports_are_closed_only_while_the_group_has_a_balancer() {
        let mut mesh = TestCluster::new(3, "1");
        let group = mesh.group.clone();
        assert_eq!(mesh.cluster.port_access(&"other".parse().unwrap()), PortAccess::Unknown);
        for (on, access) in
            [(true, PortAccess::Balancers([].into())), (false, PortAccess::Everyone)]
        {
            let (name, incarnation) = (group.clone(), Incarnation(1));
            mesh.submit_ok(3, ClusterCommand::WatchBalancer { group: name, on, incarnation });
            assert_eq!(mesh.cluster.port_access(&group), access);
        }
    }

    #[test]
    fn further_client_is_an_address_a_network_or_any() {
        for (subject, is_valid) in
            [("10.0.0.9", true), ("fd00::/8", true), ("any", true), ("lb2", false)]
        {
            assert_eq!(check_fact(&format!("open-port:{subject}")).is_ok(), is_valid, "{subject}");
        }
    }
}
