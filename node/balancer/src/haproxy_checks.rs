//! Results of HAProxy's checks of all its servers, for the command that changes its configuration.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use baton_rollout::agent::balancer::BackendServer;
use baton_rollout::slot::ServerName;

use super::{HaProxy, haproxy_stats};

/// State of a running HAProxy.
#[derive(Clone, Debug)]
pub struct HealthSnapshot {
    /// Id of the process that has answered. A reload changes it.
    pub pid: u32,
    /// Servers of all backends.
    pub servers: Vec<CheckedServer>,
}

/// Server in a backend.
#[derive(Clone, Debug)]
pub struct CheckedServer {
    /// Name of the backend.
    pub backend: String,
    /// Name of the server.
    pub name: ServerName,
    /// Address to which HAProxy sends, if it knows one.
    pub address: Option<SocketAddr>,
    /// State, with the reason if a check has taken the server down.
    pub status: BackendServer,
}

/// Returns a time by which the HAProxy at a stats socket had read its files.
pub(super) async fn config_loaded_by(socket: &Path) -> Result<SystemTime, String> {
    let haproxy = HaProxy { socket: socket.to_owned(), backends: [].into() };
    let seconds = haproxy.info_field("Uptime_sec: ").await?;
    // HAProxy subtracts whole seconds, which can give one too many.
    Ok(SystemTime::now() - Duration::from_secs(seconds.saturating_sub(1).into()))
}

impl HealthSnapshot {
    /// Asks HAProxy at a stats socket.
    ///
    /// # Errors
    /// HAProxy does not answer, for the returned reason.
    pub async fn read(socket: &Path) -> Result<Self, String> {
        let haproxy = HaProxy { socket: socket.to_owned(), backends: [].into() };
        // If the same process answers before and after, the statistics are its own.
        let process = haproxy.pid().await?;
        let responses = haproxy.read().await?;
        if haproxy.pid().await? != process {
            return Err("HAProxy is reloading".to_owned());
        }
        let addresses = haproxy_stats::addresses(&responses.states);
        let server = |(backend, name, seen): (String, ServerName, BackendServer)| {
            let address = addresses.get(&(backend.clone(), name.clone())).copied();
            CheckedServer { backend, name, address, status: seen }
        };
        Ok(Self {
            pid: process,
            servers: haproxy_stats::parse_all_servers(&responses.statistics)?.map(server).collect(),
        })
    }
}
