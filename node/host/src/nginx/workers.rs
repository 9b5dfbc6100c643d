//! Finds and reloads nginx's processes. After a reload, the old workers finish their requests with
//! the old server list.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::{processes, tcp_table};
use baton_base::collect::CollectTree as _;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A snapshot of nginx's processes.
pub struct NginxWorkers {
    master: u32,
    /// Workers that accept connections.
    pub current: BTreeSet<u32>,
    /// Workers that only finish their requests.
    pub old: BTreeSet<u32>,
}

/// Open connections of an old worker.
#[derive(Debug, Default)]
pub struct WorkerConnections {
    /// Number of connections to each upstream server.
    pub servers: BTreeMap<SocketAddr, u32>,
    /// Number of clients that have no upstream connection yet, as during an upload.
    pub waiting_clients: u32,
}

impl NginxWorkers {
    /// Returns the processes of the master whose ID is in `pid_file`.
    pub fn find(pid_file: &Path) -> Result<Self, String> {
        let master = std::fs::read_to_string(pid_file).ok().and_then(|it| it.trim().parse().ok());
        let is_nginx = |id: &u32| {
            processes::name(*id).as_deref() == Some("nginx")
                && processes::status(*id).is_ok_and(|it| it.ruid == geteuid().as_raw())
        };
        master
            .filter(is_nginx)
            .map(Self::from_master)
            .ok_or_else(|| "nginx does not run".to_owned())
    }

    fn from_master(master: u32) -> Self {
        let children_file =
            std::fs::read_to_string(format!("/proc/{master}/task/{master}/children"));
        let children = match children_file {
            Ok(ids) => ids.split_whitespace().filter_map(|it| it.parse().ok()).collect(),
            // Not every kernel has that file.
            Err(_) => Vec::from_iter(
                processes::all().into_iter().filter(|it| processes::parent(*it) == Some(master)),
            ),
        };
        let (mut current, mut old) = (BTreeSet::new(), BTreeSet::new());
        for id in children {
            let title = std::fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
            if title.contains("worker") {
                // An old worker's title is "nginx: worker process is shutting down".
                if title.contains("is shut") { &mut old } else { &mut current }.insert(id);
            }
        }
        Self { master, current, old }
    }

    /// Reloads nginx, and waits until only new workers accept connections.
    pub async fn reload(self) -> Result<Self, String> {
        let master =
            i32::try_from(self.master).ok().and_then(Pid::from_raw).ok_or("nginx does not run")?;
        kill_process(master, Signal::HUP)
            .map_err(|error| format!("cannot reload nginx: {error}"))?;
        let started = Instant::now();
        while started.elapsed() < RELOAD_TIMEOUT {
            tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
            if processes::name(self.master).is_none() {
                return Err("nginx does not run".to_owned());
            }
            let snapshot = Self::from_master(self.master);
            if !snapshot.current.is_empty() && snapshot.current.is_disjoint(&self.current) {
                return Ok(snapshot);
            }
        }
        Err(format!("nginx has not reloaded within {RELOAD_TIMEOUT:?}: see its error log"))
    }

    /// Returns the connections of each old worker.
    pub fn old_worker_connections(&self) -> Result<BTreeMap<u32, WorkerConnections>, String> {
        if self.old.is_empty() {
            return Ok(BTreeMap::new());
        }
        let read_error = |error| format!("cannot see the connections of nginx: {error}");
        let connections = tcp_table::connections(self.master).map_err(read_error)?;
        let listening_ports = HashSet::<u16>::from_iter(
            tcp_table::listening().map_err(read_error)?.iter().map(|it| it.local.port()),
        );
        let count_connections = |worker: &u32| {
            let (sockets, mut counts, mut clients) =
                (processes::sockets(*worker), WorkerConnections::default(), 0_u32);
            for connection in connections.iter().filter(|entry| {
                sockets.as_ref().is_none_or(|sockets| sockets.contains(&entry.inode))
            }) {
                match listening_ports.contains(&connection.local.port()) {
                    true => clients += 1,
                    false => *counts.servers.entry(connection.peer).or_default() += 1,
                }
            }
            counts.waiting_clients = clients.saturating_sub(counts.servers.values().sum());
            (*worker, counts)
        };
        Ok(self.old.iter().map(count_connections).collect_map())
    }
}
