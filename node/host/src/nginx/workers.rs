//! Processes of nginx. After a reload, old workers finish their requests with the servers that they had.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::{processes, tcp_table};
use baton_base::collect::CollectTree as _;

/// Time that a reload may take.
const LOADS_WITHIN: Duration = Duration::from_secs(30);

/// Poll interval during a reload.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Processes at one moment.
pub struct Workers {
    master: u32,
    /// Workers that accept connections.
    pub present: BTreeSet<u32>,
    /// Workers that only finish their requests.
    pub old: BTreeSet<u32>,
}

/// Open connections of an old worker.
#[derive(Debug, Default)]
pub struct Held {
    /// Connections to each server.
    pub servers: BTreeMap<SocketAddr, u32>,
    /// Clients for which it has no connection to a server yet, as during an upload.
    pub waiting: u32,
}

impl Workers {
    /// Returns the processes of the master whose id this file has.
    pub fn find(pid_file: &Path) -> Result<Self, String> {
        let master = std::fs::read_to_string(pid_file).ok().and_then(|it| it.trim().parse().ok());
        let is_nginx = |id: &u32| {
            processes::name(*id).as_deref() == Some("nginx")
                && processes::status(*id, "Uid").first() == Some(&geteuid().as_raw())
        };
        master.filter(is_nginx).map(Self::of).ok_or_else(|| "nginx does not run".to_owned())
    }

    fn of(master: u32) -> Self {
        let listed = std::fs::read_to_string(format!("/proc/{master}/task/{master}/children"));
        let children = match listed {
            Ok(ids) => ids.split_whitespace().filter_map(|it| it.parse().ok()).collect(),
            // Not every kernel has that file.
            Err(_) => Vec::from_iter(
                processes::all().into_iter().filter(|it| processes::parent(*it) == Some(master)),
            ),
        };
        let (mut present, mut old) = (BTreeSet::new(), BTreeSet::new());
        for id in children {
            let title = std::fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
            if title.contains("worker") {
                if title.contains("is shut") { &mut old } else { &mut present }.insert(id);
            }
        }
        Self { master, present, old }
    }

    /// Reloads nginx, and waits until only new workers accept connections.
    pub async fn reload(self) -> Result<Self, String> {
        let master =
            i32::try_from(self.master).ok().and_then(Pid::from_raw).ok_or("nginx does not run")?;
        kill_process(master, Signal::HUP)
            .map_err(|error| format!("cannot reload nginx: {error}"))?;
        let began = Instant::now();
        while began.elapsed() < LOADS_WITHIN {
            tokio::time::sleep(LOOK_EVERY).await;
            if processes::name(self.master).is_none() {
                return Err("nginx does not run".to_owned());
            }
            let now = Self::of(self.master);
            if !now.present.is_empty() && now.present.is_disjoint(&self.present) {
                return Ok(now);
            }
        }
        Err(format!("nginx has not reloaded within {LOADS_WITHIN:?}: see its error log"))
    }

    /// Returns the connections of each old worker.
    pub fn held(&self) -> Result<BTreeMap<u32, Held>, String> {
        if self.old.is_empty() {
            return Ok(BTreeMap::new());
        }
        let failed = |error| format!("cannot see the connections of nginx: {error}");
        let connections = tcp_table::connections(self.master).map_err(failed)?;
        let fronts = HashSet::<u16>::from_iter(
            tcp_table::listening().map_err(failed)?.iter().map(|it| it.local.port()),
        );
        let held = |worker: &u32| {
            let (own, mut held, mut clients) =
                (processes::sockets(*worker), Held::default(), 0_u32);
            for connection in connections
                .iter()
                .filter(|it| own.as_ref().is_none_or(|own| own.contains(&it.inode)))
            {
                match fronts.contains(&connection.local.port()) {
                    true => clients += 1,
                    false => *held.servers.entry(connection.peer).or_default() += 1,
                }
            }
            held.waiting = clients.saturating_sub(held.servers.values().sum());
            (*worker, held)
        };
        Ok(self.old.iter().map(held).collect_map())
    }
}
