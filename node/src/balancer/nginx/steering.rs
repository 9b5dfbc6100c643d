//! Loop of the node beside nginx. A reading says only what nginx has loaded, and never what the node wishes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use baton_protocol::agent::balancer::{BalancerStatus, OF_NGINX, Server, Weighting};
use baton_protocol::agent::listing::List;
use baton_protocol::agent::requests::RequestCount;
use baton_protocol::id::GroupName;
use baton_protocol::slot::ServerName;
use futures::future::join_all;

use super::files::{Files, Places, Servers, servers_in};
use super::layout::Layout;
use super::log::Log;
use super::probe::Lanes;
use super::program::{self, Program};
use super::syntax::{self, Texts};
use super::workers::{Held, Workers};
use crate::balancer::Balancer;
use crate::balancer::configuration::mandate::{self, Mandate};
use crate::balancer::configuration::relist::Relisting;
use crate::config::BalancerKind;

/// Pause after a test or a reload has failed.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// nginx as a [`Balancer`].
pub(crate) struct Steering {
    data_dir: PathBuf,
    groups: Vec<Group>,
    /// Program, and the file that names its master process.
    nginx: Option<(Program, PathBuf)>,
    /// Files and directories of the configuration, as they were when nginx last accepted it.
    tested: BTreeMap<PathBuf, Option<SystemTime>>,
    /// Whether the files are ahead of nginx. An earlier daemon may have ended before its reload.
    needs_reload: bool,
    /// Workers that are known to have the present files.
    loaded_by: BTreeSet<u32>,
    /// Servers to which each worker sends.
    targets: BTreeMap<u32, BTreeSet<SocketAddr>>,
    failure: Option<(Instant, String)>,
}

struct Group {
    name: GroupName,
    mandate: Result<Mandate, String>,
    lanes: Lanes,
    /// Servers in the group's file.
    written: Servers,
    layout: Layout,
    /// Logs of the sites that nginx has refused to repeat.
    refused_logs: Option<Layout>,
    log: Log,
    requests: Option<BTreeMap<ServerName, RequestCount>>,
}

impl Steering {
    pub(crate) fn new(data_dir: &Path, groups: &BTreeSet<GroupName>) -> Self {
        let group = |name: &GroupName| {
            let written = servers_in(
                &program::read(&Places::of(name).servers).ok().flatten().unwrap_or_default(),
            );
            Group {
                name: name.clone(),
                mandate: Err(String::new()),
                lanes: Lanes::resumed(&written),
                written,
                layout: Layout::default(),
                refused_logs: None,
                log: Log::default(),
                requests: None,
            }
        };
        let (data_dir, groups) = (data_dir.to_owned(), groups.iter().map(group).collect());
        Self {
            data_dir,
            groups,
            nginx: None,
            tested: BTreeMap::new(),
            needs_reload: true,
            loaded_by: BTreeSet::new(),
            targets: BTreeMap::new(),
            failure: None,
        }
    }

    /// Brings nginx to the wanted servers, and returns the connections of its old workers.
    async fn steer(&mut self) -> Result<BTreeMap<u32, Held>, String> {
        let (program, pid_file) = match &mut self.nginx {
            Some(nginx) => nginx,
            none => {
                let program = Program::find()?;
                let pid_file = program.pid_file(&program.test()?);
                none.insert((program, pid_file))
            }
        };
        let workers = Workers::find(pid_file);
        let present = workers.as_ref().map(|it| it.present.clone()).unwrap_or_default();
        // A person's mistake must hold up the next permit, and not only the next drain.
        let is_reloaded = present != self.loaded_by || self.tested.is_empty();
        if is_reloaded || self.tested.iter().any(|(path, changed)| *changed != changed_at(path)) {
            let texts = program.test()?;
            let paths = texts.iter().flat_map(|(file, _)| [file.clone(), file.with_file_name("")]);
            self.tested = paths.map(|path| (path.clone(), changed_at(&path))).collect();
            if is_reloaded {
                *pid_file = program.pid_file(&texts);
                self.groups.iter_mut().for_each(|it| it.read_layout(program, &texts));
            }
        }
        for worker in &present {
            self.targets
                .entry(*worker)
                .or_insert_with(|| self.groups.iter().flat_map(Group::targets).collect());
        }
        if self.groups.iter().any(|it| it.is_behind(program)) {
            let _lock = mandate::lock(&self.data_dir).map_err(|error| error.to_string())?;
            for group in self.groups.iter_mut().filter(|it| it.is_behind(program)) {
                group.write(program, &self.data_dir)?;
                self.needs_reload = true;
            }
        }
        let workers =
            if self.needs_reload { Workers::find(pid_file)?.reload().await? } else { workers? };
        self.needs_reload = false;
        self.targets.retain(|id, _| workers.present.contains(id) || workers.old.contains(id));
        self.loaded_by.clone_from(&workers.present);
        workers.held()
    }
}

fn changed_at(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|it| it.modified()).ok()
}

impl Balancer for Steering {
    async fn look(&mut self) -> Vec<(GroupName, BalancerStatus)> {
        join_all(self.groups.iter_mut().map(|it| it.ask(&self.data_dir))).await;
        self.groups.iter_mut().for_each(Group::count);
        let held = match &self.failure {
            Some((at, why)) if at.elapsed() < RETRY_AFTER => Err(why.clone()),
            _ => {
                let held = self.steer().await;
                if let Err(error) = &held
                    && self.failure.as_ref().is_none_or(|(_, earlier)| earlier != error)
                {
                    tracing::error!(error, "nginx does not follow the servers");
                }
                self.failure = held.as_ref().err().map(|why| (Instant::now(), why.clone()));
                held
            }
        };
        let reading = |group: &Group| {
            let servers = held
                .as_ref()
                .map_err(Clone::clone)
                .and_then(|held| group.seen(held, &self.targets));
            (
                group.name.clone(),
                servers.map_or_else(
                    |reason| BalancerStatus::Unreadable { reason },
                    BalancerStatus::Seen,
                ),
            )
        };
        self.groups.iter().map(reading).collect()
    }

    /// The next look writes the list. A new server gets users only after a check, so the change cannot harm the others.
    async fn relist(backend: &mut Relisting<'_>, next: &List) -> Result<(), String> {
        backend.mandate.list.clone_from(next);
        backend.store()
    }
}

impl Group {
    fn load(&self, data_dir: &Path) -> Result<Mandate, String> {
        let mandate = Mandate::load(data_dir, &self.name)
            .map_err(|error| format!("its record of --apply: {error}"))?;
        mandate.filter(|it| it.balancer == BalancerKind::Nginx).ok_or_else(|| self.unknown())
    }

    fn unknown(&self) -> String {
        format!(
            "nginx has no upstream for {0}; on its machine, run: baton lb nginx -g {0} --apply",
            self.name
        )
    }

    async fn ask(&mut self, data_dir: &Path) {
        self.mandate = self.load(data_dir);
        if let Ok(mandate) = &self.mandate {
            self.lanes.ask(&self.name, &mandate.list).await;
        }
    }

    fn count(&mut self) {
        let Some(new) =
            self.log.read(&Places::of(&self.name).log).ok().filter(|_| self.layout.is_logged)
        else {
            self.requests = None;
            return;
        };
        let earlier = self.requests.take().unwrap_or_default();
        let sum = |(name, (at, _)): (&ServerName, &(SocketAddr, _))| {
            (name.clone(), earlier.get(name).into_iter().chain(new.get(at)).copied().sum())
        };
        self.requests = Some(self.written.iter().map(sum).collect());
    }

    fn read_layout(&mut self, program: &Program, texts: &Texts) {
        self.layout = Layout::of(&syntax::read(texts), &self.name, program.default_log());
        if self.refused_logs.as_ref() == Some(&self.layout) {
            self.layout.logs.clear();
        }
    }

    fn targets(&self) -> impl Iterator<Item = SocketAddr> {
        self.written.values().filter(|(_, weight)| weight.is_some()).map(|(at, _)| *at)
    }

    /// Returns the wanted files; none if nginx does not have the group.
    fn files(&self, program: &Program) -> Vec<(PathBuf, String)> {
        let servers = self.lanes.wanted();
        let (Ok(mandate), Some(upstream), false) =
            (&self.mandate, &self.layout.upstream, servers.is_empty())
        else {
            return Vec::new();
        };
        let has_cookie = !mandate.no_cookie && program.can_set_cookies();
        let (group, server_options, layout) = (&self.name, &mandate.server_options, &self.layout);
        let present = program::read(&Places::of(group).http).ok().flatten().unwrap_or_default();
        Files { group, upstream, server_options, has_cookie, layout, servers: &servers }
            .all(&present)
    }

    /// Returns whether the files differ from the wanted ones, or have servers that `--apply` has written.
    fn is_behind(&self, program: &Program) -> bool {
        let differs = |(path, text): &(PathBuf, String)| {
            program::read(path).ok().flatten().as_ref() != Some(text)
        };
        let files = self.files(program);
        files.iter().any(differs) || (!files.is_empty() && self.written != self.lanes.wanted())
    }

    fn write(&mut self, program: &Program, data_dir: &Path) -> Result<(), String> {
        // A person may have run `--apply` or edited a site since the last look.
        self.mandate = self.load(data_dir);
        self.read_layout(program, &program.test()?);
        let files = self.files(program);
        if let Err(error) = program.change(&files, |_| Ok(())) {
            // A drain matters more than a log, whose format a later file may define.
            let with_logs = self.layout.clone();
            self.layout.logs.clear();
            program.change(&self.files(program), |_| Ok(()))?;
            tracing::error!(group = %self.name, error, "nginx refuses the site's own log in baton's file. Name that log beside the include");
            self.refused_logs = Some(with_logs);
        }
        if !files.is_empty() {
            self.written = self.lanes.wanted();
        }
        Ok(())
    }

    fn seen(
        &self,
        held: &BTreeMap<u32, Held>,
        targets: &BTreeMap<u32, BTreeSet<SocketAddr>>,
    ) -> Result<BTreeMap<ServerName, Server>, String> {
        self.mandate.as_ref().map_err(Clone::clone)?;
        self.layout.upstream.as_ref().ok_or_else(|| self.unknown())?;
        let in_use = BTreeSet::from_iter(self.targets());
        // A waiting client is sent to the next server if this one has stopped, unless its worker knows of no other.
        let needs = |worker: u32, at: SocketAddr| {
            targets.get(&worker).is_some_and(|it| it.contains(&at) && it.is_disjoint(&in_use))
        };
        let server = |(name, (at, weight)): (&ServerName, &(SocketAddr, _))| {
            let mut server = self.lanes.0.get(name)?.1.seen(*weight);
            server.sessions = held.values().filter_map(|it| it.servers.get(at)).sum();
            server.waiting = held
                .iter()
                .filter(|(worker, _)| needs(**worker, *at))
                .map(|(_, it)| it.waiting)
                .sum();
            server.requests =
                self.requests.as_ref().map(|it| it.get(name).copied().unwrap_or_default());
            if let Some(method) = &self.layout.method {
                server.weighting = Weighting::Ignored { algorithm: format!("{OF_NGINX}{method}") };
            }
            Some((name.clone(), server))
        };
        Ok(self.written.iter().filter_map(server).collect())
    }
}
