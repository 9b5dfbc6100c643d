//! Turns HAProxy's cookie off while one release serves, without a reload.
//!
//! The backend has an empty ACL, a list of the servers whose users need no cookie. This module fills
//! it through the stats socket. A reload empties it, which binds all users until the next update.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::SocketAddr;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName, ReleaseId};
use baton_base::slot::{ServerName, Slot};
use baton_traffic::balancer::cookie::{ServingInstance, unbound_instances};
use baton_traffic::balancer::reading::{BackendServer, BalancerStatus, Weighting};
use baton_traffic::balancer::weight::Weight;
use futures::StreamExt as _;

use crate::HaProxyClient;
use crate::agent_query::{CONCURRENT_PROBES_MAX, query_agent};

/// Returns the number by which the socket knows a group's list. It is far above the numbers that
/// HAProxy gives to other lists.
pub(crate) fn unbound_list_id(group: impl Display) -> u32 {
    (1 << 30) | (crc32fast::hash(group.to_string().as_bytes()) >> 2)
}

/// What the log says about the users of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CookieSchedule {
    /// The group has affinity.
    Always,
    /// These members run one release.
    Never(BTreeSet<NodeName>),
    /// The members' agents, at these ports, know whether two releases serve.
    WhileTwoServe(BTreeMap<NodeName, u16>),
}

/// Keeps one group's list up to date.
pub struct UnboundList {
    group: GroupName,
    /// Release that each serving instance has named last. It holds while the agent is silent.
    releases: BTreeMap<ServerName, ReleaseId>,
}

impl UnboundList {
    pub fn new(group: GroupName) -> Self {
        Self { group, releases: BTreeMap::new() }
    }

    pub fn group(&self) -> &GroupName {
        &self.group
    }

    /// Does nothing if the backend has no cookie, or HAProxy cannot be read.
    pub async fn update(&mut self, haproxy: &HaProxyClient, schedule: &CookieSchedule) {
        let Some(listed) = haproxy.unbound_servers(&self.group).await else { return };
        let desired = match schedule {
            CookieSchedule::Always => BTreeSet::new(),
            CookieSchedule::Never(members) => members
                .iter()
                .flat_map(|name| Slot::BOTH.map(|slot| slot.with_name(name)))
                .collect_set(),
            CookieSchedule::WhileTwoServe(agents) => {
                let (BalancerStatus::Seen(mut servers), _) = haproxy.inspect(&self.group).await
                else {
                    return;
                };
                servers.retain(|_, server| server.gets_requests);
                self.query_releases(&servers, agents).await;
                unbound_instances(servers.into_iter().map(|(name, server)| {
                    let release = self.releases.get(&name).copied();
                    let weight = match server.weighting {
                        Weighting::Exact(weight) => weight,
                        _ => Weight::FULL,
                    };
                    (name, ServingInstance { release, weight })
                }))
            }
        };
        let id = unbound_list_id(&self.group);
        let removals = listed.difference(&desired).map(|name| format!("del acl #{id} {name}\n"));
        let additions = desired.difference(&listed).map(|name| format!("add acl #{id} {name}\n"));
        for command in removals.chain(additions).collect::<Vec<_>>() {
            // The next update tries again, and the balancer's reading reports a dead socket.
            if haproxy.query(&command).await.is_err() {
                return;
            }
        }
    }

    async fn query_releases(
        &mut self,
        servers: &BTreeMap<ServerName, BackendServer>,
        agents: &BTreeMap<NodeName, u16>,
    ) {
        let queries = Vec::from_iter(servers.iter().map(|(name, server)| {
            let agent = server.address.zip(agents.get(&name.name));
            let agent = agent.map(|(address, port)| SocketAddr::new(address.ip(), *port));
            let (name, instance) = (name.clone(), name.slot.with_name(&self.group).to_string());
            async move { Some((name, query_agent(agent, &instance).await.1?)) }
        }));
        let responses: Vec<_> =
            futures::stream::iter(queries).buffer_unordered(CONCURRENT_PROBES_MAX).collect().await;
        self.releases.retain(|name, _| servers.contains_key(name));
        self.releases.extend(responses.into_iter().flatten());
    }
}

impl HaProxyClient {
    /// Returns the servers in a group's list; `None` if HAProxy has no such list.
    pub async fn unbound_servers(&self, group: &GroupName) -> Option<BTreeSet<ServerName>> {
        let response = self.query(&format!("show acl #{}\n", unbound_list_id(group))).await.ok()?;
        // An entry is its address in memory and its text. Any other line is an error message.
        let entry = |line: &str| line.strip_prefix("0x")?.split_once(' ')?.1.parse().ok();
        response.lines().filter(|line| !line.is_empty()).map(entry).collect()
    }
}
