//! Questions to the servers of a group that HAProxy would ask itself.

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

use super::contract::Sources;
use super::files::Servers;
use baton_host::clock;

/// Time that an agent gets for its answer, and a service to accept a connection.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Bytes of an agent's answer that are read.
const ANSWER_BYTES_MAX: u64 = 256;

/// Servers that are asked at once.
const AT_ONCE_MAX: usize = 128;

/// Knowledge of the servers of one group, each with the address that nginx is to use.
#[derive(Default)]
pub(super) struct Lanes(pub(super) BTreeMap<ServerName, (SocketAddr, UpstreamState)>);

impl Lanes {
    pub(super) fn resumed(servers: &Servers) -> Self {
        Self(
            servers
                .iter()
                .map(|(name, (at, weight))| (name.clone(), (*at, UpstreamState::resumed(*weight))))
                .collect_map(),
        )
    }

    /// Adds a server that is to be tried first at the address that a person's upstream has for it.
    pub(super) fn begin_at(&mut self, name: ServerName, at: SocketAddr) {
        let lane = UpstreamState::new(name.slot);
        self.0.insert(name, (at, lane));
    }

    /// Asks each server of the list once, and forgets the others. `is_shared` says whether the group has other balancers, too.
    pub(super) async fn ask(&mut self, group: &GroupName, list: &ServerList, is_shared: bool) {
        let own = Vec::from_iter(
            if_addrs::get_if_addrs().unwrap_or_default().iter().map(if_addrs::Interface::ip),
        );
        let mut questions = Vec::new();
        for (node, entry, slot) in list
            .iter()
            .flat_map(|(node, it)| it.ports.balanced_slots().map(move |slot| (node, it, slot)))
        {
            let (Some(ip), Some(port), name) =
                (entry.ip, entry.ports.for_slot(slot), slot.with_name(node))
            else {
                continue;
            };
            // A service beside nginx often listens only for this machine.
            let ips = own
                .contains(&ip)
                .then_some(IpAddr::from(Ipv4Addr::LOCALHOST))
                .into_iter()
                .chain([ip]);
            let mut places = Vec::from_iter(ips.map(|ip| SocketAddr::new(ip, port)));
            let (old, lane) = self
                .0
                .remove(&name)
                .map_or((None, UpstreamState::new(slot)), |(at, lane)| (Some(at), lane));
            places.sort_by_key(|it| Some(*it) != old);
            let usual = places.first().copied().unwrap_or(SocketAddr::new(ip, port));
            // The hash for canaries goes by the address, so all balancers need the same.
            if is_shared {
                places.sort_by_key(|it| it.ip() != ip);
            }
            let agent = entry.ports.agent_check.map(|port| SocketAddr::new(ip, port));
            questions.push(async move {
                let (mut lane, instance) = (lane, slot.with_name(group).to_string());
                let ((answer, release), open) =
                    tokio::join!(ask_agent(agent, &instance), first_open(&places));
                lane.observe(&answer, open.is_some());
                lane.observe_release(clock::now(), release);
                (name, (open.unwrap_or(usual), lane))
            });
        }
        self.0 = futures::stream::iter(questions).buffer_unordered(AT_ONCE_MAX).collect().await;
    }

    /// Returns the servers as nginx is to have them.
    pub(super) fn wanted(&self) -> Servers {
        let weights = weights(self.0.iter().map(|(name, (_, lane))| (name, lane)));
        self.0
            .iter()
            .map(|(name, (at, _))| (name.clone(), (*at, weights.get(name).copied())))
            .collect_map()
    }

    /// Returns the instances that are asked for a file which another release lacks.
    pub(super) fn sources(&self) -> Sources {
        let mut sources = Sources::new();
        for (address, release) in
            file_sources(clock::now(), self.0.values().map(|(at, lane)| (*at, lane)))
        {
            sources.entry(release).or_default().insert(address);
        }
        sources
    }

    /// Returns the servers as the disk is to have them, where it had `before`: never without one that gets users.
    pub(super) fn for_disk(&self, before: &Servers) -> Servers {
        let mut servers = self.wanted();
        if used(&servers).is_empty() {
            let chosen = fallback_servers(&servers.keys().cloned().collect_set(), &used(before));
            for (name, (_, weight)) in &mut servers {
                *weight = chosen.contains(name).then_some(Weight::FULL);
            }
        }
        servers
    }
}

fn used(servers: &Servers) -> BTreeSet<ServerName> {
    servers
        .iter()
        .filter(|(_, (_, weight))| weight.is_some())
        .map(|(name, _)| name.clone())
        .collect_set()
}

async fn first_open(places: &[SocketAddr]) -> Option<SocketAddr> {
    for place in places {
        if let Ok(Ok(_)) = timeout(ANSWERS_WITHIN, TcpStream::connect(place)).await {
            return Some(*place);
        }
    }
    None
}

/// Returns the state of an instance, and its release if the agent names that.
async fn ask_agent(
    agent: Option<SocketAddr>,
    instance: &str,
) -> (AgentCheckResponse, Option<ReleaseId>) {
    let Some(agent) = agent else {
        return (AgentCheckResponse::Unknown(AgentCheckState::Missing), None);
    };
    let ask = async |end: &str| {
        let began = Instant::now();
        let (mut stream, mut answer) = (TcpStream::connect(agent).await?, String::new());
        stream.write_all(format!("{instance}{end}\n").as_bytes()).await?;
        // After a stall of this daemon, the agent may have answered without the name, and so about another instance.
        if began.elapsed() > ANSWERS_WITHIN {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer).await.map(|_| answer)
    };
    let mut answered = timeout(ANSWERS_WITHIN, ask(RELEASE_QUERY_SUFFIX)).await;
    if matches!(&answered, Ok(Ok(answer)) if answer.is_empty()) {
        answered = timeout(ANSWERS_WITHIN, ask("")).await;
    }
    let Ok(Ok(answer)) = answered else {
        return (AgentCheckResponse::Unknown(AgentCheckState::Unreachable), None);
    };
    let (state, release) = answer.split_once('\n').unwrap_or((&answer, ""));
    (state_in(state), release.trim_end().parse().ok())
}

fn state_in(answer: &str) -> AgentCheckResponse {
    let percent =
        answer.strip_prefix("up ").and_then(|it| it.trim_end().strip_suffix('%')?.parse().ok());
    match percent {
        Some(percent) => AgentCheckResponse::Up(Weight(percent).min(Weight::FULL)),
        None if answer.starts_with("down") => AgentCheckResponse::Down,
        None => AgentCheckResponse::Unknown(AgentCheckState::Works),
    }
}
