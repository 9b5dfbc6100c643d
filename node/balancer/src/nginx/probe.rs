//! Probes a group's servers on behalf of nginx: queries each agent and connects to each service.
//! HAProxy does both itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, ReleaseId};
use baton_rollout::agent::balancer::AgentCheckState;
use baton_rollout::agent::server_list::ServerList;
use baton_rollout::agent::upstream_selection::{
    AgentCheckResponse, RELEASE_QUERY_SUFFIX, UpstreamState, fallback_servers, file_sources,
    weights,
};
use baton_rollout::cluster::canary::Weight;
use baton_rollout::slot::ServerName;
use futures::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::files::UpstreamServers;
use super::site_template::FileSources;
use baton_host::clock;

/// Time for an agent to respond, and for a service to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

const RESPONSE_BYTES_MAX: u64 = 256;

const CONCURRENT_PROBES_MAX: usize = 128;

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
            // The hash for canaries depends on the address, so all balancers must use the same one.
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

/// Returns the state of an instance, and its release if the agent reports it.
async fn query_agent(
    agent: Option<SocketAddr>,
    instance: &str,
) -> (AgentCheckResponse, Option<ReleaseId>) {
    let Some(agent) = agent else {
        return (AgentCheckResponse::Unknown(AgentCheckState::Missing), None);
    };
    let query = async |suffix: &str| {
        let started = Instant::now();
        let (mut stream, mut response) = (TcpStream::connect(agent).await?, String::new());
        stream.write_all(format!("{instance}{suffix}\n").as_bytes()).await?;
        // If this daemon stalled before sending the instance name, the agent may have responded
        // without it, about another instance.
        if started.elapsed() > PROBE_TIMEOUT {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await.map(|_| response)
    };
    let mut result = timeout(PROBE_TIMEOUT, query(RELEASE_QUERY_SUFFIX)).await;
    // An agent of baton 0.5 does not respond to a query with the suffix, so ask again without it.
    if matches!(&result, Ok(Ok(response)) if response.is_empty()) {
        result = timeout(PROBE_TIMEOUT, query("")).await;
    }
    let Ok(Ok(response)) = result else {
        return (AgentCheckResponse::Unknown(AgentCheckState::Unreachable), None);
    };
    let (state, release) = response.split_once('\n').unwrap_or((&response, ""));
    (parse_state(state), release.trim_end().parse().ok())
}

fn parse_state(response: &str) -> AgentCheckResponse {
    let percent = response
        .strip_prefix("up ")
        .and_then(|rest| rest.trim_end().strip_suffix('%')?.parse().ok());
    match percent {
        Some(percent) => AgentCheckResponse::Up(Weight(percent).min(Weight::FULL)),
        None if response.starts_with("down") => AgentCheckResponse::Down,
        None => AgentCheckResponse::Unknown(AgentCheckState::Works),
    }
}
