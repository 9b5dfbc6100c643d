//! Finds HAProxy's processes, and counts the connections of the old ones.
//!
//! After a reload, the old process finishes its requests, but the stats socket shows only the new
//! process. A drain would not wait for those requests, so baton counts them from the old process's
//! TCP connections.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use baton_host::processes::{self, sockets};
use baton_host::tcp_table;

/// Returns the ids of all HAProxy processes, including those in containers.
pub fn pids() -> Vec<u32> {
    processes::all().into_iter().filter(|id| is_haproxy(*id)).collect()
}

fn is_haproxy(process: u32) -> bool {
    processes::name(process).is_some_and(|it| it.starts_with("haproxy"))
}

/// How long one poll waits for a count. The kernel can take seconds to list the sockets of a busy
/// machine.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

type Counts = BTreeMap<SocketAddr, u32>;

/// Counts the old processes' connections in a background task, which may outlive the poll that
/// started it.
#[derive(Default)]
pub(super) struct OldConnectionCounter {
    /// State between two counts. A running count owns it.
    processes: OldProcesses,
    /// Count in progress, with the query that started it.
    running: Option<(CountQuery, JoinHandle<(Counts, OldProcesses)>)>,
}

/// Id of the current HAProxy process, and the servers whose connections are counted.
type CountQuery = (u32, HashSet<SocketAddr>);

impl OldConnectionCounter {
    /// Returns how many connections the old processes have to each of `servers`; `None` if the
    /// count has not finished. An old process accepts no new requests, so a count that started
    /// earlier is never too low.
    pub(super) async fn count(
        &mut self,
        current_pid: u32,
        servers: HashSet<SocketAddr>,
    ) -> Option<Counts> {
        let query = (current_pid, servers);
        let (_, task) = self.running.get_or_insert_with(|| {
            let (mut old_processes, servers) =
                (core::mem::take(&mut self.processes), query.1.clone());
            (
                query.clone(),
                spawn_blocking(move || {
                    (old_processes.connections(current_pid, &servers), old_processes)
                }),
            )
        });
        let task_result = timeout(COUNT_TIMEOUT, task).await.ok()?;
        let (started_for, _) = self.running.take()?;
        let counts;
        (counts, self.processes) = task_result.ok()?;
        (started_for == query).then_some(counts)
    }
}

/// HAProxy processes other than the one that serves the stats socket.
#[derive(Debug, Default)]
struct OldProcesses {
    /// Id of the process that last served the stats socket. Only a reload changes it, and so
    /// creates an old process.
    current_pid: Option<u32>,
    old_pids: Vec<u32>,
}

impl OldProcesses {
    /// Returns how many connections the old processes have to each of these servers. Does blocking
    /// I/O.
    fn connections(
        &mut self,
        current_pid: u32,
        servers: &HashSet<SocketAddr>,
    ) -> BTreeMap<SocketAddr, u32> {
        if self.current_pid.replace(current_pid) != Some(current_pid) {
            // In a container, a process reports the id from its own namespace.
            let is_current = |id: &u32| {
                let inner = processes::status(*id).ok().and_then(|it| it.nspid?.pop());
                inner.map_or(*id, i32::unsigned_abs) == current_pid
            };
            let (current, others): (Vec<_>, Vec<_>) = pids().into_iter().partition(is_current);
            // The master process has no requests. Skipping it means that nothing is read between
            // reloads.
            let masters: Vec<_> = current.iter().filter_map(|id| processes::parent(*id)).collect();
            self.old_pids = others.into_iter().filter(|id| !masters.contains(id)).collect();
        }
        self.old_pids.retain(|process| is_haproxy(*process));
        let mut counts = BTreeMap::new();
        for process in self.old_pids.iter().filter(|_| !servers.is_empty()) {
            let inodes = sockets(*process);
            // A process that has exited meanwhile has no connections.
            let tcp_connections = tcp_table::connections(*process).unwrap_or_default().into_iter();
            // Without permission to see a socket's owner, count every connection to the server. At
            // worst, a drain takes longer.
            let owned_connections = tcp_connections.filter(|connection| {
                inodes.as_ref().is_none_or(|inodes| inodes.contains(&connection.inode))
            });
            for connection in owned_connections.filter(|it| servers.contains(&it.peer)) {
                *counts.entry(connection.peer).or_default() += 1;
            }
        }
        counts
    }
}
