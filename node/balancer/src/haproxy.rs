//! Reads the state of the local HAProxy from its stats socket (HAProxy Management Guide, section
//! 9.3), and saves the servers' states to files, so that a drain survives a restart of HAProxy.
//!
//! The socket takes one command per connection, so each command opens a new one.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_agent::server_list::ServerList;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::slot::ServerName;
use baton_traffic::balancer::reading::{AgentCheckState, BackendServer, BalancerStatus};
use baton_traffic::visit::BalancerSite;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::haproxy_config::managed_upstream::ManagedUpstream;
use super::haproxy_config::update::ServerListUpdate;
use super::haproxy_latency::LatencyTracker;
use super::haproxy_processes::OldConnectionCounter;
use super::haproxy_stats::{self, ConfiguredWeights};
use super::site_frontend::{self, FrontendLookup};
use super::state_file::{self, StateFile};
use super::{BalancerObservation, LocalBalancer};

/// HAProxy normally responds within milliseconds.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1);

const SITE_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// Allows about 600 bytes per server, for the largest accepted number of servers.
const RESPONSE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Requests the statistics of all proxies (-1), for backends and servers (type mask 2 + 4 = 6), and
/// for all server ids (-1). It does not filter by name, because HAProxy would pick a frontend that
/// has the same name as the backend.
const SHOW_STAT: &str = "show stat -1 6 -1\n";

/// Requests the servers' state, including their addresses and their configured weights, which are
/// not in the statistics.
const SHOW_SERVERS_STATE: &str = "show servers state\n";

/// Requests information about the process, such as its PID and uptime.
const SHOW_INFO: &str = "show info\n";

/// Client for the stats socket of one HAProxy.
#[derive(Clone, Debug)]
pub struct HaProxyClient {
    pub socket: PathBuf,
    /// Backend names of each group, as one string such as `shop+shop_api`. The first is the main
    /// backend; a server that is drained there is also drained in the others.
    pub backends: BTreeMap<GroupName, String>,
}

/// Responses to [`SHOW_STAT`] and [`SHOW_SERVERS_STATE`].
pub(super) struct StatsResponses {
    pub(super) statistics: String,
    pub(super) servers_state: String,
}

/// HAProxy as a [`LocalBalancer`]. It sets no weights: HAProxy gets them from each server through
/// its `agent-check`.
pub struct HaProxyReader {
    haproxy: HaProxyClient,
    state_files: Vec<StateFile>,
    old_process_connections: OldConnectionCounter,
    data_dir: PathBuf,
    sites: BTreeMap<GroupName, BalancerSite>,
    next_site_refresh: Instant,
    latencies: BTreeMap<GroupName, BTreeMap<ServerName, LatencyTracker>>,
}

impl HaProxyReader {
    pub fn new(haproxy: HaProxyClient, data_dir: &Path) -> Self {
        let state_file_of = |group| StateFile::new(state_file::path(&haproxy.socket, group));
        Self {
            state_files: haproxy.backends.keys().map(state_file_of).collect(),
            haproxy,
            old_process_connections: OldConnectionCounter::default(),
            data_dir: data_dir.to_owned(),
            sites: BTreeMap::new(),
            next_site_refresh: Instant::now(),
            latencies: BTreeMap::new(),
        }
    }

    /// Reads the sites from HAProxy's configuration file, because the socket does not report them.
    fn refresh_sites(&mut self) {
        if Instant::now() < self.next_site_refresh {
            return;
        }
        let site = |group: &GroupName| match site_frontend::find(&self.data_dir, group) {
            FrontendLookup::Found(frontend) => Some((group.clone(), frontend.site)),
            FrontendLookup::Missing(_) | FrontendLookup::Unknown => None,
        };
        self.sites = self.haproxy.backends.keys().filter_map(site).collect_map();
        self.next_site_refresh = Instant::now() + SITE_REFRESH_INTERVAL;
    }
}

impl LocalBalancer for HaProxyReader {
    async fn poll(&mut self) -> Vec<BalancerObservation> {
        self.refresh_sites();
        let (
            Self {
                haproxy,
                state_files: files,
                old_process_connections: old_counter,
                sites,
                latencies: latencies_by_group,
                data_dir,
                ..
            },
            mut observations,
        ) = (self, Vec::new());
        let responses = haproxy.read().await;
        for ((group, backends), file) in haproxy.backends.iter().zip(files) {
            let ((mut status, _), backend) =
                (backend_status(backends, &responses), main_backend(backends));
            if let (Ok(responses), BalancerStatus::Seen(servers)) = (&responses, &mut status)
                && let Err(reason) =
                    haproxy.add_old_process_requests(old_counter, responses, backend, servers).await
            {
                status = BalancerStatus::Unreadable { reason };
            }
            if let (Ok(responses), BalancerStatus::Seen(servers)) = (&responses, &mut status) {
                let latencies = latencies_by_group.entry(group.clone()).or_default();
                latencies.retain(|name, _| servers.contains_key(name));
                for (name, sample) in haproxy_stats::latency_samples(&responses.statistics, backend)
                {
                    if let Some(request_count) =
                        servers.get_mut(&name).and_then(|it| it.requests.as_mut())
                    {
                        *request_count = latencies.entry(name).or_default().observe(
                            Instant::now(),
                            *request_count,
                            sample,
                        );
                    }
                }
            }
            let managed_upstream = ManagedUpstream::load(data_dir, group).ok().flatten();
            // Write the state file before reporting: once the leader knows of a drain, a restart of
            // HAProxy must not undo it.
            match (&responses, &status) {
                (Ok(responses), BalancerStatus::Seen(servers)) => {
                    let unverified_ports = managed_upstream
                        .as_ref()
                        .map(|managed| managed.unverified_ports.clone())
                        .unwrap_or_default();
                    file.update(&responses.servers_state, backend, servers, &unverified_ports)
                }
                _ => file.ensure_exists(),
            }
            // Only an HTTP backend has request counts.
            let is_http = matches!(&status, BalancerStatus::Seen(servers) if servers.values().any(|it| it.requests.is_some()));
            let site = is_http.then(|| sites.get(group).cloned().unwrap_or_default());
            observations.push(BalancerObservation {
                group: group.clone(),
                status,
                warnings: Vec::new(),
                site,
                closure: None,
            });
        }
        observations
    }

    async fn update_servers(
        update: &mut ServerListUpdate<'_>,
        next: &ServerList,
    ) -> Result<(), String> {
        update.update_haproxy(next).await
    }
}

impl HaProxyClient {
    /// Adds to each drained server the requests that old HAProxy processes (from before a reload)
    /// still have open there.
    async fn add_old_process_requests(
        &self,
        old_counter: &mut OldConnectionCounter,
        responses: &StatsResponses,
        backend: &str,
        servers: &mut BTreeMap<ServerName, BackendServer>,
    ) -> Result<(), String> {
        if servers.values().all(|server| server.gets_requests) {
            return Ok(());
        }
        let addresses = haproxy_stats::addresses(&responses.servers_state);
        let mut drained: Vec<(SocketAddr, &mut BackendServer)> = servers
            .iter_mut()
            .filter(|(_, server)| !server.gets_requests)
            .filter_map(|(name, server)| {
                Some((*addresses.get(&(backend.to_owned(), name.clone()))?, server))
            })
            .collect();
        let drained_addresses: HashSet<_> = drained.iter().map(|(address, _)| *address).collect();
        // Count after reading the statistics: a reload in between then counts requests twice,
        // instead of missing them.
        let counts = old_counter.count(self.pid().await?, drained_addresses).await;
        for (address, server) in &mut drained {
            // Until the count is available, assume one request, so that a drain keeps waiting.
            let count = counts.as_ref().map_or(1, |counts| *counts.get(address).unwrap_or(&0));
            server.sessions = server.sessions.saturating_add(count);
        }
        Ok(())
    }

    /// Returns the id of the process that responds on the socket.
    pub(super) async fn pid(&self) -> Result<u32, String> {
        self.info_number("Pid: ").await
    }

    /// Returns the number after `label` in the response to [`SHOW_INFO`].
    pub(super) async fn info_number(&self, label: &str) -> Result<u32, String> {
        let info = self.query(SHOW_INFO).await?;
        let number = info.lines().find_map(|line| line.strip_prefix(label)?.parse().ok());
        number.ok_or_else(|| {
            format!("{} reports no {}", self.socket.display(), label.trim_end_matches([':', ' ']))
        })
    }

    /// Returns the servers of a group's backend, and the configured weight of each.
    pub async fn inspect(&self, group: &GroupName) -> (BalancerStatus, ConfiguredWeights) {
        let backends = self.backends.get(group).map_or(group.as_str(), String::as_str);
        backend_status(backends, &self.read().await)
    }

    pub(super) async fn read(&self) -> Result<StatsResponses, String> {
        let statistics = self.query(SHOW_STAT).await?;
        Ok(StatsResponses { statistics, servers_state: self.query(SHOW_SERVERS_STATE).await? })
    }

    /// Sends a command, with a timeout.
    pub(super) async fn query(&self, command: &str) -> Result<String, String> {
        let socket = self.socket.display();
        match timeout(COMMAND_TIMEOUT, self.send_command(command)).await {
            Err(_) => Err(format!("{socket} did not answer within {COMMAND_TIMEOUT:?}")),
            Ok(response) => response.map_err(|error| format!("{socket}: {error}")),
        }
    }

    async fn send_command(&self, command: &str) -> io::Result<String> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        stream.write_all(command.as_bytes()).await?;
        let mut response = Vec::new();
        // A server that is missing from a cut list would count as drained.
        if stream.take(RESPONSE_BYTES_MAX + 1).read_to_end(&mut response).await? as u64
            > RESPONSE_BYTES_MAX
        {
            return Err(io::Error::other(format!(
                "the response has more than {} MiB; move some backends to another HAProxy",
                RESPONSE_BYTES_MAX >> 20
            )));
        }
        Ok(String::from_utf8_lossy(&response).into_owned())
    }
}

/// Returns the first name of a `+`-separated list of backends.
pub fn main_backend(backends: &str) -> &str {
    backends.split('+').next().unwrap_or(backends)
}

/// Returns the servers of a group's main backend, and their configured weights. A draining server
/// counts as in use while another of the group's backends still sends to it.
fn backend_status(
    backends: &str,
    responses: &Result<StatsResponses, String>,
) -> (BalancerStatus, ConfiguredWeights) {
    let parsed = responses.as_ref().map_err(Clone::clone).and_then(|responses| {
        let weights = haproxy_stats::weights(&responses.servers_state, main_backend(backends));
        let mut servers =
            haproxy_stats::parse_backend(&responses.statistics, main_backend(backends), &weights)?;
        // An admin may have removed an extra backend, which then sends nothing.
        let extra_backends = backends.split('+').skip(1).filter_map(|backend| {
            haproxy_stats::parse_backend(&responses.statistics, backend, &weights).ok()
        });
        for (name, extra_server) in
            extra_backends.flatten().filter(|(_, it)| it.agent_check == AgentCheckState::Works)
        {
            let Some(server) = servers.get_mut(&name) else { continue };
            server.gets_requests |= extra_server.gets_requests && server.state.starts_with("UP");
            server.sticky |= extra_server.sticky;
            server.sessions = server.sessions.saturating_add(extra_server.sessions);
        }
        Ok((BalancerStatus::Seen(servers), weights))
    });
    parsed.unwrap_or_else(|reason| (BalancerStatus::Unreadable { reason }, BTreeMap::new()))
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    async fn status_for_response(response: Option<&'static str>) -> BalancerStatus {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("s");
        let listener = UnixListener::bind(&socket).unwrap();
        let serving = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut command = [0; 64];
            let read = stream.read(&mut command).await.unwrap();
            assert_eq!(&command[..read], b"show stat -1 6 -1\n");
            match response {
                Some(response) => stream.write_all(response.as_bytes()).await.unwrap(),
                None => std::future::pending().await,
            }
        });
        let haproxy = HaProxyClient { socket, backends: BTreeMap::new() };
        let statistics = haproxy.query(SHOW_STAT).await;
        let responses = statistics
            .map(|statistics| StatsResponses { statistics, servers_state: String::new() });
        let (status, _) = backend_status("shop", &responses);
        serving.abort();
        status
    }

    fn reason(status: BalancerStatus) -> String {
        match status {
            BalancerStatus::Unreadable { reason } => reason,
            BalancerStatus::Seen(servers) => panic!("{servers:?}"),
        }
    }

    #[tokio::test]
    async fn unreadable_status_names_the_reason() {
        assert!(reason(status_for_response(None).await).contains("did not answer within 1s"));
        let denied_reason = reason(status_for_response(Some("Permission denied\n\n")).await);
        assert_eq!(denied_reason, "HAProxy says: Permission denied");
        let nowhere = HaProxyClient { socket: "/nowhere/s".into(), backends: BTreeMap::new() };
        assert!(
            reason(backend_status("shop", &nowhere.read().await).0)
                .contains("/nowhere/s: No such file")
        );
    }

    #[tokio::test]
    async fn whole_response_is_read() {
        let status = status_for_response(Some(
            "# pxname,svname,qcur,scur,status,weight,agent_status,cookie,algo,\nshop,web1,0,0,UP,1,L7OK,\n\n",
        ));
        let BalancerStatus::Seen(servers) = status.await else { panic!("it was answered") };
        assert!(servers[&"web1".parse().unwrap()].gets_requests);
    }
}
