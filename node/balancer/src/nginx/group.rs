//! State of one group in the loop of the node beside nginx.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::agent::balancer::{BackendServer, NGINX_ALGORITHM_PREFIX, Weighting};
use baton_rollout::agent::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_rollout::agent::request_counts::{Details, RequestCount};
use baton_rollout::agent::routes::{RouteCount, RouteTable};
use baton_rollout::agent::visit::BalancerSite;
use baton_rollout::cluster::suspension::{ClosureReport, SiteClosure};
use baton_rollout::slot::ServerName;

use super::contract::Sources;
use super::files::{Files, Places, Servers, agent_in, servers_in};
use super::layout::Layout;
use super::log::Log;
use super::probe::Lanes;
use super::program::{self, Program};
use super::review::Review;
use super::syntax::{self, Texts};
use super::workers::Held;
use crate::backlog::Backlog;
use crate::configuration::lookup;
use crate::configuration::mandate::Mandate;
use crate::domains::own_lines;
use crate::stalled::Connections;
use baton_files::file;
use baton_host::config::BalancerKind;
use baton_host::nginx::own_lines::OwnLines;
use baton_host::site::Edition;

pub(super) struct Group {
    pub(super) name: GroupName,
    places: Places,
    mandate: Result<Mandate, String>,
    lanes: Lanes,
    /// Whether the last server was drained, and none has got users since.
    is_withdrawn: bool,
    /// State of the sites in a maintenance.
    pub(super) closure: Option<ClosureReport>,
    /// Servers that nginx has got last.
    loaded: Servers,
    /// Servers in the group's file. They differ from the loaded ones while none of those gets users.
    on_disk: Servers,
    /// Instances that are to be asked for the files of another release, and those that nginx has got last.
    sources: Sources,
    loaded_sources: Sources,
    layout: Layout,
    own: OwnLines,
    pub(super) remarks: Vec<BalancerConfigWarning>,
    log: Log,
    routes: RouteTable<()>,
    requests: Option<BTreeMap<ServerName, Requests>>,
}

/// Requests of one server.
#[derive(Default)]
struct Requests {
    ended: RequestCount,
    /// Requests of the last look.
    routes: Vec<RouteCount>,
    stalled: Option<u32>,
    open: Backlog,
}

/// Whether nginx may get a list in which no server gets users. The file has such a list only for the moment of a reload.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EmptyList {
    Allowed,
    /// nginx is stopped, or the machine shuts down: the file could stay that way.
    Forbidden,
}

impl Group {
    pub(super) fn new(name: &GroupName) -> Self {
        let places = Places::of(name);
        let on_disk =
            servers_in(&program::read(&places.servers).ok().flatten().unwrap_or_default());
        Self {
            name: name.clone(),
            places,
            mandate: Err(String::new()),
            lanes: Lanes::resumed(&on_disk),
            is_withdrawn: false,
            closure: None,
            loaded: on_disk.clone(),
            on_disk,
            sources: Sources::new(),
            loaded_sources: Sources::new(),
            layout: Layout::default(),
            own: OwnLines::default(),
            remarks: Vec::new(),
            log: Log::default(),
            routes: RouteTable::default(),
            requests: None,
        }
    }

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

    pub(super) async fn ask(&mut self, data_dir: &Path) {
        self.mandate = self.load(data_dir);
        if let Ok(mandate) = &self.mandate {
            self.lanes.ask(&self.name, &mandate.list, mandate.is_shared).await;
            self.is_withdrawn = (self.is_withdrawn
                || self.lanes.0.values().any(|(_, lane)| lane.is_draining()))
                && self.lanes.wanted().values().all(|(_, weight)| weight.is_none());
        }
        self.sources = if self.has_contract() { self.lanes.sources() } else { Sources::new() };
    }

    /// Whether baton writes a site of the present form for the group.
    fn has_contract(&self) -> bool {
        let site = self.mandate.as_ref().ok().and_then(|mandate| mandate.site.as_ref());
        site.is_some_and(|site| site.edition == Edition::Second && site.serves())
    }

    /// Returns the directory of a person's lines for that site.
    pub(super) fn own_directory(&self) -> PathBuf {
        own_lines(&self.name)
    }

    fn read_own(&self) -> OwnLines {
        if self.has_contract() {
            OwnLines::read(&self.own_directory())
        } else {
            OwnLines::default()
        }
    }

    /// Counts the requests that have ended. `open` has the connections to each address, if they were counted anew.
    pub(super) fn count(&mut self, open: Option<&Connections>) {
        let upstream = self.layout.upstream.as_deref().unwrap_or_default();
        let Some(mut new) =
            self.log.read(&self.places.log, upstream).ok().filter(|_| self.layout.is_logged)
        else {
            self.requests = None;
            return;
        };
        let (mut earlier, now) = (self.requests.take().unwrap_or_default(), Instant::now());
        let servers = new.len();
        let sum = |(name, (at, _)): (&ServerName, &(SocketAddr, _))| {
            let (mut requests, new) =
                (earlier.remove(name).unwrap_or_default(), new.remove(at).unwrap_or_default());
            requests.ended += new.count;
            requests.routes = self.routes.summarize(new.routes, servers);
            if let Some(Connections { open, stalled }) = open {
                requests.open.observe(now, open.get(at).copied().unwrap_or(0));
                requests.stalled =
                    stalled.as_ref().map(|counts| counts.get(at).copied().unwrap_or(0));
            }
            (name.clone(), requests)
        };
        self.requests = Some(self.loaded.iter().map(sum).collect_map());
    }

    pub(super) fn read_layout(&mut self, program: &Program, texts: &Texts) {
        let (config, places, default_log) =
            (&syntax::read(texts), &self.places, program.default_log());
        (self.layout, self.own) = (Layout::of(config, places, default_log), self.read_own());
        let (layout, lookup) = (&self.layout, &lookup());
        let remarks = |Mandate { list, no_cookie, .. }: &Mandate| {
            let has_cookie = !no_cookie && program.can_set_cookies();
            Review { config, places, layout, list, lookup, default_log, has_cookie }.remarks()
        };
        self.remarks = self.mandate.as_ref().map(remarks).unwrap_or_default();
    }

    pub(super) fn site(&self) -> Option<BalancerSite> {
        self.layout.entrance.as_ref().map(|it| it.site.clone())
    }

    /// Returns the servers to which nginx sends.
    pub(super) fn targets(&self) -> impl Iterator<Item = SocketAddr> {
        self.loaded.values().filter(|(_, weight)| weight.is_some()).map(|(at, _)| *at)
    }

    /// Returns the facts for the files; `None` if nginx is not to have the group.
    fn files<'a>(
        &'a self,
        program: &Program,
        layout: &'a Layout,
        servers: &'a Servers,
    ) -> Option<Files<'a>> {
        let mandate = self.mandate.as_ref().ok().filter(|_| !servers.is_empty())?;
        Some(Files {
            group: &self.name,
            upstream: layout.upstream.as_ref()?,
            server_options: &mandate.server_options,
            shares: &mandate.shares,
            is_closed: mandate.maintenance.is_some(),
            has_cookie: !mandate.no_cookie && program.can_set_cookies(),
            layout,
            servers,
            site: mandate.site.as_ref(),
            health: super::Health {
                agent: agent_in(&mandate.list),
                is_withdrawn: self.is_withdrawn,
            },
            own: &self.own,
            sources: &self.sources,
        })
    }

    /// Returns the files in a form that needs no knowledge of the configuration, for when nginx refuses to show that.
    pub(super) fn plain_files(&self, program: &Program) -> Vec<(PathBuf, String)> {
        let upstream = self.mandate.as_ref().ok().map(|it| it.backend.clone());
        let has_hash = self.mandate.as_ref().is_ok_and(|it| !it.shares.is_empty());
        let method = has_hash.then(|| "hash".to_owned());
        let layout = Layout { upstream, method, refuses_cookie: true, ..Layout::default() };
        let (servers, own) = (self.lanes.for_disk(&self.on_disk), &self.read_own());
        self.files(program, &layout, &servers)
            .map(|files| Files { own, ..files }.all())
            .unwrap_or_default()
    }

    fn to_load(&self, empty: EmptyList) -> Servers {
        match empty {
            EmptyList::Allowed if !self.is_behind_another() => self.lanes.wanted(),
            _ => self.lanes.for_disk(&self.on_disk),
        }
    }

    /// Whether nginx serves only its own server. It then goes on sending to the last slot, while the outer balancer takes the server out.
    fn is_behind_another(&self) -> bool {
        self.mandate.as_ref().is_ok_and(|it| it.site.as_ref().is_some_and(|it| it.behind.is_some()))
    }

    /// Whether nginx is to have another list than the file.
    pub(super) fn differs_from_disk(&self) -> bool {
        self.to_load(EmptyList::Allowed) != self.to_load(EmptyList::Forbidden)
    }

    /// Takes note that nginx has read the files on somebody else's order.
    pub(super) fn was_reloaded(&mut self) {
        self.loaded.clone_from(&self.on_disk);
        // If the files still have any, they are behind, and the next reload comes before the next reading.
        self.loaded_sources.clone_from(&self.sources);
    }

    /// Returns whether the files or the loaded servers differ from the wanted ones.
    pub(super) fn is_behind(&self, program: &Program, empty: EmptyList) -> bool {
        let differs = |(path, text): &(PathBuf, String)| {
            program::read(path).ok().flatten().as_ref() != Some(text)
        };
        let servers = self.to_load(EmptyList::Forbidden);
        self.files(program, &self.layout, &servers).is_some_and(|files| {
            files.all().iter().any(differs) || self.loaded != self.to_load(empty)
        })
    }

    /// Writes the files that nginx is to load next. [`Self::rest`] must follow.
    pub(super) fn write(
        &mut self,
        program: &Program,
        data_dir: &Path,
        empty: EmptyList,
    ) -> Result<(), String> {
        // A person may have run `--apply` or edited a site since the last look.
        self.mandate = self.load(data_dir);
        self.read_layout(program, &program.test()?);
        let servers = self.to_load(empty);
        let Some(files) = self.files(program, &self.layout, &servers) else { return Ok(()) };
        let present = program::read(&self.places.http).ok().flatten().unwrap_or_default();
        let texts = program.change(&files.steps(&present), |_| Ok(()))?;
        // baton's own site may have become the entrance.
        self.read_layout(program, &texts);
        (self.on_disk, self.loaded) = (self.to_load(EmptyList::Forbidden), servers);
        self.loaded_sources.clone_from(&self.sources);
        Ok(())
    }

    /// Leaves a list in the file with which nginx serves if it starts without this node.
    pub(super) fn rest(&self, program: &Program) -> Result<(), String> {
        let files = self.files(program, &self.layout, &self.on_disk);
        let Some(files) = files.filter(|_| self.on_disk != self.loaded) else { return Ok(()) };
        let path = &self.places.servers;
        file::replace(path, &files.servers())
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Notes how far a maintenance has closed the sites, once nginx has the present files. Only its workers from before can still pass requests on.
    pub(super) fn follow_closure(&mut self, held: &BTreeMap<u32, Held>) {
        let is_open = |worker: &Held| {
            worker.waiting > 0
                || self
                    .loaded
                    .values()
                    .any(|(at, _)| worker.servers.get(at).is_some_and(|count| *count > 0))
        };
        let goes_around = self
            .remarks
            .iter()
            .any(|remark| matches!(remark.effect, ConfigImpact::Around | ConfigImpact::Unused));
        let state = |id| match self.closure {
            _ if !self.layout.can_close || goes_around => (id, SiteClosure::Incomplete),
            Some((known, SiteClosure::Closed)) if known == id => (id, SiteClosure::Closed),
            _ if held.values().any(is_open) => (id, SiteClosure::Draining),
            _ => (id, SiteClosure::Closed),
        };
        self.closure =
            self.mandate.as_ref().ok().and_then(|mandate| mandate.maintenance).map(state);
    }

    pub(super) fn seen(
        &self,
        held: &BTreeMap<u32, Held>,
        targets: &BTreeMap<u32, BTreeSet<SocketAddr>>,
    ) -> Result<BTreeMap<ServerName, BackendServer>, String> {
        self.mandate.as_ref().map_err(Clone::clone)?;
        self.layout.upstream.as_ref().ok_or_else(|| self.unknown())?;
        let in_use = self.targets().collect_set();
        // A waiting client is sent to the next server if this one has stopped, unless its worker knows of no other.
        let needs = |worker: u32, at: SocketAddr| {
            targets.get(&worker).is_some_and(|it| it.contains(&at) && it.is_disjoint(&in_use))
        };
        let is_last_resort = self.is_behind_another()
            && self.lanes.wanted().values().all(|(_, weight)| weight.is_none());
        let server = |(name, (at, weight)): (&ServerName, &(SocketAddr, Option<_>))| {
            let mut server = self
                .lanes
                .0
                .get(name)?
                .1
                .to_backend_server(*at, weight.filter(|_| !is_last_resort));
            if !server.sends && self.loaded_sources.values().any(|instances| instances.contains(at))
            {
                (server.sends, server.state) = (true, "UP, for the files of its pages".to_owned());
            }
            server.sessions = held.values().filter_map(|it| it.servers.get(at)).sum();
            server.waiting = held
                .iter()
                .filter(|(worker, _)| needs(**worker, *at))
                .map(|(_, it)| it.waiting)
                .sum();
            let own = self.requests.as_ref().and_then(|it| it.get(name));
            let count = own.map(|it| {
                it.ended + Details { lingering: it.open.grown, ..Details::default() }.into()
            });
            server.requests = self.requests.as_ref().map(|_| count.unwrap_or_default());
            (server.routes, server.stalled) = (
                own.map(|requests| requests.routes.clone()),
                own.and_then(|requests| requests.stalled),
            );
            if let Some(method) = &self.layout.method {
                server.weighting =
                    Weighting::Ignored { algorithm: format!("{NGINX_ALGORITHM_PREFIX}{method}") };
            }
            Some((name.clone(), server))
        };
        Ok(self.loaded.iter().filter_map(server).collect_map())
    }
}
