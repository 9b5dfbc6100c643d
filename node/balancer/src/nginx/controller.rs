//! The node's nginx loop: it probes the servers, rewrites the upstream files, and reloads nginx
//! when they change. Its reports describe only what nginx has loaded, never the desired state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use baton_agent::server_list::ServerList;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_traffic::balancer::reading::BalancerStatus;
use futures::future::join_all;

use super::binary::NginxBinary;
use super::group::{EmptyList, NginxGroup};
use super::syntax::ConfigFiles;
use super::workers::{NginxWorkers, WorkerConnections};
use crate::connections::ConnectionCounts;
use crate::haproxy_config::managed_upstream;
use crate::haproxy_config::update::ServerListUpdate;
use crate::{BalancerObservation, LocalBalancer};
use baton_host::shutdown;

/// Delay after a failed configuration test or reload.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Minimum interval between two counts of the connections: absolute, and as a multiple of the time
/// that a count takes. A busy machine has many connections.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
const COUNT_PAUSE_FACTOR: u32 = 200;

/// nginx as a [`LocalBalancer`].
pub struct NginxController {
    data_dir: PathBuf,
    groups: Vec<NginxGroup>,
    /// The nginx binary, and the pid file of its master process.
    nginx: Option<(NginxBinary, PathBuf)>,
    /// Modification times of the configuration's files and directories when nginx last accepted it.
    tested_mtimes: BTreeMap<PathBuf, Option<SystemTime>>,
    /// Whether the files are newer than what nginx has loaded. Initially true, because the previous
    /// daemon may have stopped before its reload.
    needs_reload: bool,
    /// Workers that are known to have loaded the current files.
    current_workers: BTreeSet<u32>,
    /// Servers to which each worker sends.
    worker_targets: BTreeMap<u32, BTreeSet<SocketAddr>>,
    /// Time and reason of the last failed [`Self::reconcile`].
    failure: Option<(Instant, String)>,
    /// Whether the machine is known to be shutting down.
    is_shutting_down: bool,
    next_count_at: Instant,
}

/// Lets nginx test its configuration. If the test fails and baton's files may be the cause,
/// regenerates them, provided that this helps. The caller must not hold the lock.
pub(super) fn test_or_regenerate(
    binary: &NginxBinary,
    groups: &[NginxGroup],
    data_dir: &Path,
) -> Result<ConfigFiles, String> {
    binary.test().or_else(|reason| {
        // nginx names the file that has an error, except for an undefined variable and for
        // inconsistent buffer sizes.
        if !reason.contains("baton")
            && !reason.ends_with(" variable")
            && !reason.contains("\"proxy_")
        {
            return Err(reason);
        }
        let _lock = managed_upstream::lock(data_dir).map_err(|error| error.to_string())?;
        let fallback = Vec::from_iter(groups.iter().flat_map(|it| it.fallback_files(binary)));
        // If the admin's files have an error too, report that one, even if nginx hit baton's first.
        let texts = binary.apply(&fallback, |_| Ok(()))?;
        tracing::warn!(
            why = reason,
            "nginx has refused its configuration, and accepts it with baton's files written anew"
        );
        Ok(texts)
    })
}

impl NginxController {
    /// Starts with the servers that are in these groups' files.
    pub fn new(data_dir: &Path, groups: &BTreeSet<GroupName>) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            groups: groups.iter().map(NginxGroup::new).collect(),
            nginx: None,
            tested_mtimes: BTreeMap::new(),
            needs_reload: true,
            current_workers: BTreeSet::new(),
            worker_targets: BTreeMap::new(),
            failure: None,
            is_shutting_down: false,
            next_count_at: Instant::now(),
        }
    }

    /// Counts the connections of this machine to each address, if that is due.
    fn count_connections(&mut self) -> Option<ConnectionCounts> {
        let started = Some(Instant::now()).filter(|it| *it >= self.next_count_at)?;
        let counts = ConnectionCounts::count().ok()?;
        self.next_count_at = started + (started.elapsed() * COUNT_PAUSE_FACTOR).max(COUNT_INTERVAL);
        Some(counts)
    }

    /// Makes nginx load the desired servers, and returns the connections of its old workers.
    async fn reconcile(&mut self) -> Result<BTreeMap<u32, WorkerConnections>, String> {
        let (binary, pid_file) = match &mut self.nginx {
            Some(nginx) => nginx,
            nginx_slot => {
                let binary = NginxBinary::find()?;
                let pid_file =
                    binary.pid_file(&test_or_regenerate(&binary, &self.groups, &self.data_dir)?);
                nginx_slot.insert((binary, pid_file))
            }
        };
        let workers = NginxWorkers::find(pid_file);
        let worker_pids = workers.as_ref().map(|it| it.current.clone()).unwrap_or_default();
        let is_reloaded = worker_pids != self.current_workers || self.tested_mtimes.is_empty();
        if is_reloaded {
            self.groups.iter_mut().for_each(NginxGroup::on_external_reload);
        }
        // Test after each edit: an admin's mistake must block a rollout before it starts on the
        // next server, and not only when it drains that server.
        if is_reloaded
            || self.tested_mtimes.iter().any(|(path, changed)| *changed != modified_at(path))
        {
            // If the files had to be regenerated, the admin's reload has failed, and no group may
            // write the rejected files again.
            let test_result = binary.test();
            let is_rejected = test_result.is_err();
            let texts = test_result
                .or_else(|_| test_or_regenerate(binary, &self.groups, &self.data_dir))?;
            self.needs_reload |= is_rejected;
            let paths = texts.iter().flat_map(|(file, _)| [file.clone(), file.with_file_name("")]);
            let paths = paths.chain(self.groups.iter().map(NginxGroup::snippets_directory));
            self.tested_mtimes = paths.map(|path| (path.clone(), modified_at(&path))).collect_map();
            if is_reloaded || is_rejected {
                *pid_file = binary.pid_file(&texts);
                self.groups.iter_mut().for_each(|it| it.read_layout(binary, &texts));
            }
        }
        for worker in &worker_pids {
            self.worker_targets
                .entry(*worker)
                .or_insert_with(|| self.groups.iter().flat_map(NginxGroup::targets).collect_set());
        }
        let empty_list_policy = |is_shutting_down: bool| match workers.is_ok() && !is_shutting_down
        {
            true => EmptyList::Allowed,
            false => EmptyList::Forbidden,
        };
        self.needs_reload |= self
            .groups
            .iter()
            .any(|group| group.is_outdated(binary, empty_list_policy(self.is_shutting_down)));
        let workers = if self.needs_reload {
            if !self.is_shutting_down && self.groups.iter().any(NginxGroup::differs_from_disk) {
                self.is_shutting_down = shutdown::is_in_progress().await;
            }
            let empty_list = empty_list_policy(self.is_shutting_down);
            let _lock =
                managed_upstream::lock(&self.data_dir).map_err(|error| error.to_string())?;
            let reloaded = async {
                let is_due = |group: &&mut NginxGroup| {
                    group.differs_from_disk() || group.is_outdated(binary, empty_list)
                };
                for group in self.groups.iter_mut().filter(is_due) {
                    group.write(binary, &self.data_dir, empty_list)?;
                }
                NginxWorkers::find(pid_file)?.reload().await
            };
            let reloaded = reloaded.await;
            self.groups.iter().try_for_each(|it| it.write_fallback_list(binary))?;
            reloaded?
        } else {
            workers?
        };
        self.needs_reload = false;
        self.worker_targets
            .retain(|id, _| workers.current.contains(id) || workers.old.contains(id));
        self.current_workers.clone_from(&workers.current);
        workers.old_worker_connections()
    }
}

fn modified_at(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|it| it.modified()).ok()
}

impl LocalBalancer for NginxController {
    async fn poll(&mut self) -> Vec<BalancerObservation> {
        join_all(self.groups.iter_mut().map(|it| it.probe_servers(&self.data_dir))).await;
        let connection_counts = self.count_connections();
        self.groups
            .iter_mut()
            .for_each(|nginx_group| nginx_group.count_requests(connection_counts.as_ref()));
        let old_workers = match &self.failure {
            Some((at, reason)) if at.elapsed() < RETRY_DELAY => Err(reason.clone()),
            _ => {
                let old_workers = self.reconcile().await;
                if let Err(error) = &old_workers
                    && self
                        .failure
                        .as_ref()
                        .is_none_or(|(_, previous_error)| previous_error != error)
                {
                    tracing::error!(error, "nginx does not follow the servers");
                }
                self.failure =
                    old_workers.as_ref().err().map(|reason| (Instant::now(), reason.clone()));
                old_workers
            }
        };
        if let Ok(old_workers) = &old_workers {
            self.groups.iter_mut().for_each(|group| group.update_closure(old_workers));
        }
        let observation = |group: &NginxGroup| {
            let servers = old_workers
                .as_ref()
                .map_err(Clone::clone)
                .and_then(|old_workers| group.server_states(old_workers, &self.worker_targets));
            let status = servers
                .map_or_else(|reason| BalancerStatus::Unreadable { reason }, BalancerStatus::Seen);
            BalancerObservation {
                group: group.name.clone(),
                status,
                warnings: group.warnings.clone(),
                site: group.site(),
                closure: group.closure,
            }
        };
        self.groups.iter().map(observation).collect()
    }

    /// Only stores the list; the next poll writes it. A new server gets traffic only after a check,
    /// so the change cannot harm the others.
    async fn update_servers(
        update: &mut ServerListUpdate<'_>,
        new_list: &ServerList,
    ) -> Result<(), String> {
        update.managed.list.clone_from(new_list);
        update.store()
    }
}
