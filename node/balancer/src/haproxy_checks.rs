//! Snapshot of HAProxy's health check results. baton compares snapshots to verify a change of the
//! configuration.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use baton_base::slot::ServerName;
use baton_traffic::balancer::reading::BackendServer;

use super::{HaProxyClient, haproxy_stats};

/// State of a running HAProxy.
#[derive(Clone, Debug)]
pub struct HealthSnapshot {
    /// Id of the HAProxy process that responded. A reload changes it.
    pub pid: u32,
    /// Servers of all backends.
    pub servers: Vec<CheckedServer>,
}

#[derive(Clone, Debug)]
pub struct CheckedServer {
    pub backend: String,
    pub name: ServerName,
    /// Address to which HAProxy sends, if it knows one.
    pub address: Option<SocketAddr>,
    /// State, with the reason if a check has taken the server down.
    pub status: BackendServer,
}

/// Returns a time by which the HAProxy at `socket` had finished reading its configuration.
pub(super) async fn config_loaded_by(socket: &Path) -> Result<SystemTime, String> {
    let haproxy = HaProxyClient { socket: socket.to_owned(), backends: [].into() };
    let seconds = haproxy.info_number("Uptime_sec: ").await?;
    // HAProxy subtracts whole seconds, which can give one too many.
    Ok(SystemTime::now() - Duration::from_secs(seconds.saturating_sub(1).into()))
}

impl HealthSnapshot {
    pub async fn read(socket: &Path) -> Result<Self, String> {
        let haproxy = HaProxyClient { socket: socket.to_owned(), backends: [].into() };
        // If the pid is the same before and after, the statistics come from that process.
        let pid_before = haproxy.pid().await?;
        let responses = haproxy.read().await?;
        if haproxy.pid().await? != pid_before {
            return Err("HAProxy is reloading".to_owned());
        }
        let addresses = haproxy_stats::addresses(&responses.servers_state);
        let server = |(backend, name, server_status): (String, ServerName, BackendServer)| {
            let address = addresses.get(&(backend.clone(), name.clone())).copied();
            CheckedServer { backend, name, address, status: server_status }
        };
        Ok(Self {
            pid: pid_before,
            servers: haproxy_stats::parse_all_servers(&responses.statistics)?.map(server).collect(),
        })
    }
}
