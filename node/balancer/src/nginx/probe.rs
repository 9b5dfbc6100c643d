//! Probes a group's servers on behalf of nginx: queries each agent and connects to each service.
//! HAProxy does both itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use baton_agent::server_list::ServerList;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::slot::ServerName;
use baton_traffic::balancer::cookie::ServingInstance;
use baton_traffic::balancer::upstream_selection::{
    UpstreamState, fallback_servers, file_sources, weights,
};
use baton_traffic::balancer::weight::Weight;
use futures::StreamExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::files::UpstreamServers;
use super::site_template::FileSources;
use crate::agent_query::{CONCURRENT_PROBES_MAX, PROBE_TIMEOUT, query_agent};
use baton_host::clock;

/// Probed state of each server of one group, with the address that nginx should use.
#[derive(Default)]
pub(super) struct UpstreamStates(pub(super) BTreeMap<ServerName, (SocketAddr, UpstreamState)>);

impl UpstreamStates {
    pub(super) fn from_servers(servers: &UpstreamServers) -> Self {
        Self(
            servers
                .iter()
                .map(|(name, (at, weight))| (name.clone(), (*at, UpstreamState::resumed(*weight))))
                .collect_map(),
        )
    }

    /// Adds a server whose first probe goes to `at`, its address in the admin's upstream.
    pub(super) fn insert_at(&mut self, name: ServerName, at: SocketAddr) {
        let state = UpstreamState::new(name.slot);
        self.0.insert(name, (at, state));
    }

    /// Probes each server of the list once, and forgets all others. `is_shared` says whether the
    /// group has other balancers too.
    pub(super) async fn probe_all(
        &mut self,
        group: &GroupName,
        list: &ServerList,
        is_shared: bool,
    ) {
        let local_ips = Vec::from_iter(
            if_addrs::get_if_addrs().unwrap_or_default().iter().map(if_addrs::Interface::ip),
        );
        let mut probes = Vec::new();
        for (node, entry, slot) in list.iter().flat_map(|(node, entry)| {
            entry.ports.balanced_slots().map(move |slot| (node, entry, slot))
        }) {
            let (Some(ip), Some(port), name) =
                (entry.ip, entry.ports.for_slot(slot), slot.with_name(node))
            else {
                continue;
            };
            // A service on the same machine often listens only on loopback.
            let ips = local_ips
                .contains(&ip)
                .then_some(IpAddr::from(Ipv4Addr::LOCALHOST))
                .into_iter()
                .chain([ip]);
            let mut addresses = Vec::from_iter(ips.map(|ip| SocketAddr::new(ip, port)));
            let (previous_address, state) = self
                .0
                .remove(&name)
                .map_or((None, UpstreamState::new(slot)), |(at, state)| (Some(at), state));
            addresses.sort_by_key(|it| Some(*it) != previous_address);
            let fallback_address = addresses.first().copied().unwrap_or(SocketAddr::new(ip, port));
            // The cookie's hash depends on the address, so all balancers must use the same one.
            if is_shared {
                addresses.sort_by_key(|it| it.ip() != ip);
            }
            let agent = entry.ports.agent_check.map(|port| SocketAddr::new(ip, port));
            probes.push(async move {
                let (mut state, instance) = (state, slot.with_name(group).to_string());
                let ((response, release), reachable_address) =
                    tokio::join!(query_agent(agent, &instance), first_reachable(&addresses));
                state.observe(&response, reachable_address.is_some());
                state.observe_release(clock::now(), release);
                (name, (reachable_address.unwrap_or(fallback_address), state))
            });
        }
        self.0 =
            futures::stream::iter(probes).buffer_unordered(CONCURRENT_PROBES_MAX).collect().await;
    }

    /// Returns the servers that nginx should load.
    pub(super) fn desired(&self) -> UpstreamServers {
        let weights = weights(self.0.iter().map(|(name, (_, state))| (name, state)));
        self.0
            .iter()
            .map(|(name, (at, _))| (name.clone(), (*at, weights.get(name).copied())))
            .collect_map()
    }

    /// Returns the instances that should get users.
    pub(super) fn serving(&self) -> Vec<ServingInstance> {
        let weights = weights(self.0.iter().map(|(name, (_, state))| (name, state)));
        let instance = |(name, (_, state)): (_, &(_, UpstreamState))| {
            Some(ServingInstance { release: state.release(), weight: *weights.get(&name)? })
        };
        self.0.iter().filter_map(instance).collect()
    }

    /// Returns the instances that nginx may ask for a static file that another release lacks.
    pub(super) fn file_sources(&self) -> FileSources {
        let mut sources = FileSources::new();
        for (address, release) in
            file_sources(clock::now(), self.0.values().map(|(at, state)| (*at, state)))
        {
            sources.entry(release).or_default().insert(address);
        }
        sources
    }

    /// Returns the list to store on disk, where at least one server always gets traffic.
    /// `old_on_disk` is the previous list on disk.
    pub(super) fn for_disk(&self, old_on_disk: &UpstreamServers) -> UpstreamServers {
        let mut servers = self.desired();
        if servers_with_traffic(&servers).is_empty() {
            let fallback_names = fallback_servers(
                &servers.keys().cloned().collect_set(),
                &servers_with_traffic(old_on_disk),
            );
            for (name, (_, weight)) in &mut servers {
                *weight = fallback_names.contains(name).then_some(Weight::FULL);
            }
        }
        servers
    }
}

fn servers_with_traffic(servers: &UpstreamServers) -> BTreeSet<ServerName> {
    servers
        .iter()
        .filter(|(_, (_, weight))| weight.is_some())
        .map(|(name, _)| name.clone())
        .collect_set()
}

async fn first_reachable(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    for address in addresses {
        if let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await {
            return Some(*address);
        }
    }
    None
}
