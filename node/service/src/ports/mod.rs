//! Lets only a group's balancers reach its ports. [`PortAccess`] decides who those are, and `filter`
//! tells the kernel.
//!
//! The ports close when a service starts, so that the checks of a deployment come first. From then on,
//! the filter follows the group's balancers.

mod filter;

use std::collections::BTreeSet;
use std::net::IpAddr;

use baton_base::collect::CollectTree as _;
use baton_rollout::balancer::port_access::PortAccess;
use baton_traffic::balancer::external::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::agent_check::AgentCheck;
use crate::launch::Launcher;
use crate::supervisor::blocking;
use filter::PortFilter;
pub(crate) use filter::open_all_except;

/// Other sites of the server may share these, and users may come there directly.
const PUBLIC_PORTS: [u16; 2] = [80, 443];

/// What stands in the way of closing a group's ports on one server.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortFacts {
    /// Why this server can load no filter.
    pub nftables_fault: Option<String>,
    /// Addresses that check the service as a balancer does, and that the filter keeps out.
    pub unknown_balancers: BTreeSet<IpAddr>,
    pub is_closed: bool,
}

impl Launcher {
    /// Returns `None` if this daemon filters nothing.
    fn port_filter(&self) -> Option<PortFilter> {
        let first_port = self.config.vars.get("port").and_then(|port| port.parse().ok());
        let ports = first_port.into_iter().chain(self.config.second_slot.map(|it| it.ports[1]));
        let ports = ports.filter(|port| *port != 0 && !PUBLIC_PORTS.contains(port)).collect();
        crate::systemd::runs_this_process().then(|| PortFilter { group: self.group.clone(), ports })
    }

    /// Returns the other machines that may connect; `None` if all may.
    async fn port_clients(&self, filter: &PortFilter) -> Option<BTreeSet<IpNetwork>> {
        let PortAccess::Balancers(mut clients) = self.mesh_settings.port_access() else {
            return None;
        };
        let balancers = self.balancer_addresses().await;
        // A brief failure of DNS must not shut a balancer out.
        if balancers.iter().any(Vec::is_empty) {
            clients.extend(filter.clients().into_iter().flatten());
        }
        clients.extend(balancers.concat().into_iter().map(IpNetwork::from));
        (!filter.ports.is_empty()).then_some(clients)
    }

    pub(crate) async fn port_facts(&self, agent_check: Option<&AgentCheck>) -> PortFacts {
        let Some(filter) = self.port_filter() else { return PortFacts::default() };
        let Some(clients) = self.port_clients(&filter).await else { return PortFacts::default() };
        let checkers = agent_check.map(|it| it.regular_clients(&self.group)).unwrap_or_default();
        // Only an address of this server can be bound.
        let is_unknown = |address: &IpAddr| {
            !clients.iter().any(|it| it.contains(*address))
                && std::net::UdpSocket::bind((*address, 0)).is_err()
        };
        let is_closed = filter.clients().is_some();
        PortFacts {
            nftables_fault: blocking(move || filter.check()).await.err(),
            unknown_balancers: checkers.into_iter().filter(is_unknown).collect_set(),
            is_closed,
        }
    }

    /// Closes the ports before a start. What stands in the way has stopped a deployment, and must not
    /// stop a rollback or a restart.
    pub(crate) async fn close_ports(&self, agent_check: Option<&AgentCheck>) -> Result<(), String> {
        match self.port_facts(agent_check).await {
            PortFacts { nftables_fault: Some(_), .. } => Ok(()),
            facts => self.update_ports(facts.unknown_balancers.is_empty()).await,
        }
    }

    /// Lets the filter follow the group's balancers, and restores one that was flushed.
    pub(crate) async fn update_ports(&self, may_close: bool) -> Result<(), String> {
        let Some(filter) = self.port_filter() else { return Ok(()) };
        if self.mesh_settings.port_access() == PortAccess::Unknown
            || !(may_close || filter.clients().is_some())
        {
            return Ok(());
        }
        let clients = self.port_clients(&filter).await;
        blocking(move || clients.map_or_else(|| filter.open(), |it| filter.close(&it))).await
    }
}
