//! State of one group in the node's nginx loop: the desired, loaded and on-disk server lists, and
//! the request counts.
//!
//! The loaded list may have no server that gets traffic. The list on disk always has one, so that
//! nginx still serves if it restarts without the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::slot::ServerName;
use baton_guard::request_counts::{Details, RequestCount};
use baton_guard::routes::counts::{RouteCount, RouteTable};
use baton_traffic::balancer::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_traffic::balancer::reading::{BackendServer, NGINX_ALGORITHM_PREFIX, Weighting};
use baton_traffic::site::closure::{ClosureReport, SiteClosure};
use baton_traffic::visit::BalancerSite;

use super::access_log::AccessLogReader;
use super::binary::{self, NginxBinary};
use super::cookie::{Binding, CookieNeed};
use super::files::{GroupFiles, GroupPaths, UpstreamServers, first_agent_address, parse_servers};
use super::journal::JournalWriter;
use super::layout::GroupLayout;
use super::lint::ConfigLinter;
use super::probe::UpstreamStates;
use super::site_template::FileSources;
use super::syntax::{self, ConfigFiles};
use super::workers::WorkerConnections;
use crate::backlog::Backlog;
use crate::connections::ConnectionCounts;
use crate::domains::own_lines;
use crate::haproxy_config::managed_upstream::ManagedUpstream;
use crate::haproxy_config::resolver;
use baton_files::file;
use baton_host::config::BalancerKind;
use baton_host::nginx::custom_directives::CustomDirectives;

pub(super) struct NginxGroup {
    pub(super) name: GroupName,
    paths: GroupPaths,
    managed: Result<ManagedUpstream, String>,
    states: UpstreamStates,
    /// Whether the last server was drained, and none has had traffic since.
    is_drained: bool,
    /// How far the sites are closed, during a maintenance.
    pub(super) closure: Option<ClosureReport>,
    /// Servers that nginx loaded last.
    loaded_servers: UpstreamServers,
    /// Servers in the group's file. They differ from `loaded_servers` while no loaded server gets
    /// traffic.
    servers_on_disk: UpstreamServers,
    /// Instances that serve the static files missing from another release: the desired ones, and
    /// those that nginx loaded last.
    file_sources: FileSources,
    loaded_file_sources: FileSources,
    cookie_need: CookieNeed,
    layout: GroupLayout,
    snippets: CustomDirectives,
    pub(super) warnings: Vec<BalancerConfigWarning>,
    log: AccessLogReader,
    failures: JournalWriter,
    routes: RouteTable<()>,
    requests: Option<BTreeMap<ServerName, ServerRequests>>,
}

#[derive(Default)]
struct ServerRequests {
    finished: RequestCount,
    /// Requests seen in the last poll, by route.
    routes: Vec<RouteCount>,
    stalled: Option<u32>,
    open_requests: Backlog,
}

/// Whether nginx may load a list in which no server gets traffic. Such a list is on disk only
/// during the reload.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EmptyList {
    Allowed,
    /// nginx is stopped, or the machine is shutting down, so the empty list could remain on disk.
    Forbidden,
}

impl NginxGroup {
    pub(super) fn new(name: &GroupName) -> Self {
        let paths = GroupPaths::for_group(name);
        let on_disk =
            parse_servers(&binary::read(&paths.servers).ok().flatten().unwrap_or_default());
        Self {
            name: name.clone(),
            paths,
            managed: Err(String::new()),
            states: UpstreamStates::from_servers(&on_disk),
            is_drained: false,
            closure: None,
            loaded_servers: on_disk.clone(),
            servers_on_disk: on_disk,
            file_sources: FileSources::new(),
            loaded_file_sources: FileSources::new(),
            cookie_need: CookieNeed::None,
            layout: GroupLayout::default(),
            snippets: CustomDirectives::default(),
            warnings: Vec::new(),
            log: AccessLogReader::default(),
            failures: JournalWriter::new(name, "failed requests"),
            routes: RouteTable::default(),
            requests: None,
        }
    }

    fn load_managed_upstream(&self, data_dir: &Path) -> Result<ManagedUpstream, String> {
        let managed = ManagedUpstream::load(data_dir, &self.name)
            .map_err(|error| format!("its record of --apply: {error}"))?;
        managed
            .filter(|it| it.balancer == BalancerKind::Nginx)
            .ok_or_else(|| self.no_upstream_message())
    }

    fn no_upstream_message(&self) -> String {
        format!(
            "nginx has no upstream for {0}; on its machine, run: {fix}",
            self.name,
            fix = suggest(Fix::apply_nginx(&self.name))
        )
    }

    /// Reloads the group's record, and queries the agents of its servers.
    pub(super) async fn probe_servers(&mut self, data_dir: &Path) {
        self.managed = self.load_managed_upstream(data_dir);
        if let Ok(managed) = &self.managed {
            self.states.probe_all(&self.name, &managed.list, managed.is_shared).await;
            self.is_drained = (self.is_drained
                || self.states.0.values().any(|(_, state)| state.is_draining()))
                && self.states.desired().values().all(|(_, weight)| weight.is_none());
            self.cookie_need = match managed.no_cookie {
                true => CookieNeed::None,
                false => self.cookie_need.next(managed.has_affinity, &self.states.serving()),
            };
        }
        self.file_sources =
            if self.uses_site_template() { self.states.file_sources() } else { FileSources::new() };
    }

    /// Returns whether baton generates a site for the group.
    fn uses_site_template(&self) -> bool {
        let site = self.managed.as_ref().ok().and_then(|managed| managed.site.as_ref());
        site.is_some_and(|site| site.serves_requests())
    }

    /// Returns the directory with the admin's config snippets for the generated site.
    pub(super) fn snippets_directory(&self) -> PathBuf {
        own_lines(&self.name)
    }

    fn read_snippets(&self) -> CustomDirectives {
        if self.uses_site_template() {
            CustomDirectives::read(&self.snippets_directory())
        } else {
            CustomDirectives::default()
        }
    }

    /// Counts the finished requests. `connections` has the connections to each address, if they
    /// were counted in this poll.
    pub(super) fn count_requests(&mut self, connections: Option<&ConnectionCounts>) {
        let upstream = self.layout.upstream.as_deref().unwrap_or_default();
        let Some(mut finished_by_address) =
            self.log.read(&self.paths.log, upstream).ok().filter(|_| self.layout.is_logged)
        else {
            self.requests = None;
            return;
        };
        let (mut previous_requests, now) =
            (self.requests.take().unwrap_or_default(), Instant::now());
        let (mut lines, mut count) = (Vec::new(), 0);
        for (at, finished) in &finished_by_address {
            let name = self.loaded_servers.iter().find(|(_, (address, _))| address == at);
            let server = name.map_or_else(|| at.to_string(), |(name, _)| name.name.to_string());
            lines.extend(finished.failures.iter().map(|it| format!("failed on {server}: {it}")));
            count += finished.failure_count;
        }
        self.failures.write(now, lines, count);
        let server_count = finished_by_address.len();
        let updated_requests = |(name, (at, _)): (&ServerName, &(SocketAddr, _))| {
            let (mut requests, just_finished) = (
                previous_requests.remove(name).unwrap_or_default(),
                finished_by_address.remove(at).unwrap_or_default(),
            );
            requests.finished += just_finished.count;
            requests.routes = self.routes.summarize(just_finished.routes, server_count);
            if let Some(ConnectionCounts { open, stalled }) = connections {
                requests.open_requests.observe(now, open.get(at).copied().unwrap_or(0));
                requests.stalled =
                    stalled.as_ref().map(|counts| counts.get(at).copied().unwrap_or(0));
            }
            (name.clone(), requests)
        };
        self.requests = Some(self.loaded_servers.iter().map(updated_requests).collect_map());
    }

    pub(super) fn read_layout(&mut self, binary: &NginxBinary, texts: &ConfigFiles) {
        let (config, paths, default_log) =
            (&syntax::parse(texts), &self.paths, binary.default_log());
        (self.layout, self.snippets) =
            (GroupLayout::from_config(config, paths, default_log), self.read_snippets());
        let (layout, lookup) = (&self.layout, &resolver());
        let warnings = |ManagedUpstream { list, no_cookie, .. }: &ManagedUpstream| {
            let has_cookie = !no_cookie;
            ConfigLinter { config, paths, layout, list, lookup, default_log, has_cookie }.warnings()
        };
        self.warnings = self.managed.as_ref().map(warnings).unwrap_or_default();
        if let Some(managed) = self.managed.as_ref().ok().filter(|it| it.has_affinity) {
            self.warnings.extend(super::cookie::affinity_warning(
                &self.name,
                managed.no_cookie,
                layout,
            ));
        }
    }

    pub(super) fn site(&self) -> Option<BalancerSite> {
        self.layout.frontend.as_ref().map(|it| it.site.clone())
    }

    /// Returns the servers to which nginx sends.
    pub(super) fn targets(&self) -> impl Iterator<Item = SocketAddr> {
        self.loaded_servers.values().filter(|(_, weight)| weight.is_some()).map(|(at, _)| *at)
    }

    /// Returns the inputs for rendering the files; `None` if nginx should not have the group.
    fn files<'a>(
        &'a self,
        binary: &NginxBinary,
        layout: &'a GroupLayout,
        servers: &'a UpstreamServers,
    ) -> Option<GroupFiles<'a>> {
        let managed = self.managed.as_ref().ok().filter(|_| !servers.is_empty())?;
        Some(GroupFiles {
            group: &self.name,
            upstream: layout.upstream.as_ref()?,
            server_options: &managed.server_options,
            hash_weights: &managed.hash_weights,
            in_maintenance: managed.maintenance.is_some(),
            binding: Binding::choose(self.cookie_need, layout, binary.has_userid()),
            layout,
            servers,
            site: managed.site.as_ref(),
            health: super::HealthSource {
                agent: first_agent_address(&managed.list),
                is_drained: self.is_drained,
            },
            snippets: &self.snippets,
            file_sources: &self.file_sources,
        })
    }

    /// Renders the files without knowledge of the configuration. This is for when nginx rejects the
    /// configuration, and so does not print it.
    pub(super) fn fallback_files(&self, binary: &NginxBinary) -> Vec<(PathBuf, String)> {
        let upstream = self.managed.as_ref().ok().map(|it| it.backend.clone());
        let has_hash = self.managed.as_ref().is_ok_and(|it| !it.hash_weights.is_empty());
        let method = has_hash.then(|| "hash".to_owned());
        let layout =
            GroupLayout { upstream, method, rejects_cookie: true, ..GroupLayout::default() };
        let (servers, custom) =
            (self.states.for_disk(&self.servers_on_disk), &self.read_snippets());
        self.files(binary, &layout, &servers)
            .map(|files| GroupFiles { snippets: custom, ..files }.render_all())
            .unwrap_or_default()
    }

    fn servers_to_load(&self, empty_list: EmptyList) -> UpstreamServers {
        match empty_list {
            EmptyList::Allowed if !self.has_external_balancer() => self.states.desired(),
            _ => self.states.for_disk(&self.servers_on_disk),
        }
    }

    /// Returns whether nginx serves only the local server. It then keeps sending to the last slot
    /// while the external balancer takes the server out.
    fn has_external_balancer(&self) -> bool {
        self.managed.as_ref().is_ok_and(|managed| {
            managed.site.as_ref().is_some_and(|it| it.external_balancer.is_some())
        })
    }

    /// Returns whether nginx should load a different list than the one that stays on disk.
    pub(super) fn differs_from_disk(&self) -> bool {
        self.servers_to_load(EmptyList::Allowed) != self.servers_to_load(EmptyList::Forbidden)
    }

    /// Records that something else has reloaded nginx.
    pub(super) fn on_external_reload(&mut self) {
        self.loaded_servers.clone_from(&self.servers_on_disk);
        // If the files still list other sources, they are outdated, and the next reload comes
        // before the next report.
        self.loaded_file_sources.clone_from(&self.file_sources);
    }

    /// Returns whether the files or the loaded servers differ from the desired ones.
    pub(super) fn is_outdated(&self, binary: &NginxBinary, empty_list: EmptyList) -> bool {
        let differs = |(path, text): &(PathBuf, String)| {
            binary::read(path).ok().flatten().as_ref() != Some(text)
        };
        let servers = self.servers_to_load(EmptyList::Forbidden);
        self.files(binary, &self.layout, &servers).is_some_and(|files| {
            files.render_all().iter().any(differs)
                || self.loaded_servers != self.servers_to_load(empty_list)
        })
    }

    /// Writes the files that nginx should load next. Call [`Self::write_fallback_list`] after the
    /// reload.
    pub(super) fn write(
        &mut self,
        binary: &NginxBinary,
        data_dir: &Path,
        empty_list: EmptyList,
    ) -> Result<(), String> {
        // An admin may have run `--apply` or edited a site since the last poll.
        self.managed = self.load_managed_upstream(data_dir);
        self.read_layout(binary, &binary.test()?);
        let servers = self.servers_to_load(empty_list);
        let Some(files) = self.files(binary, &self.layout, &servers) else { return Ok(()) };
        let old_http_text = binary::read(&self.paths.http).ok().flatten().unwrap_or_default();
        let texts = binary.apply(&files.write_steps(&old_http_text), |_| Ok(()))?;
        // baton's generated site may have become the preferred frontend.
        self.read_layout(binary, &texts);
        (self.servers_on_disk, self.loaded_servers) =
            (self.servers_to_load(EmptyList::Forbidden), servers);
        self.loaded_file_sources.clone_from(&self.file_sources);
        Ok(())
    }

    /// Leaves a list on disk with which nginx can serve if it starts without this node.
    pub(super) fn write_fallback_list(&self, binary: &NginxBinary) -> Result<(), String> {
        let files = self.files(binary, &self.layout, &self.servers_on_disk);
        let Some(files) = files.filter(|_| self.servers_on_disk != self.loaded_servers) else {
            return Ok(());
        };
        let path = &self.paths.servers;
        file::replace(path, &files.render_servers())
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Updates how far a maintenance has closed the sites. Call it once nginx has loaded the
    /// current files: only old workers can then still forward requests.
    pub(super) fn update_closure(&mut self, old_workers: &BTreeMap<u32, WorkerConnections>) {
        let has_open_requests = |worker: &WorkerConnections| {
            worker.waiting_clients > 0
                || self
                    .loaded_servers
                    .values()
                    .any(|(at, _)| worker.servers.get(at).is_some_and(|count| *count > 0))
        };
        let is_bypassed = self
            .warnings
            .iter()
            .any(|warning| matches!(warning.impact, ConfigImpact::Around | ConfigImpact::Unused));
        let closure_for = |maintenance_id| match self.closure {
            _ if !self.layout.can_close || is_bypassed => (maintenance_id, SiteClosure::Incomplete),
            Some((reported_id, SiteClosure::Closed)) if reported_id == maintenance_id => {
                (maintenance_id, SiteClosure::Closed)
            }
            _ if old_workers.values().any(has_open_requests) => {
                (maintenance_id, SiteClosure::Draining)
            }
            _ => (maintenance_id, SiteClosure::Closed),
        };
        self.closure =
            self.managed.as_ref().ok().and_then(|managed| managed.maintenance).map(closure_for);
    }

    /// Returns the state of each loaded server, for the report to the leader.
    pub(super) fn server_states(
        &self,
        old_workers: &BTreeMap<u32, WorkerConnections>,
        targets: &BTreeMap<u32, BTreeSet<SocketAddr>>,
    ) -> Result<BTreeMap<ServerName, BackendServer>, String> {
        self.managed.as_ref().map_err(Clone::clone)?;
        self.layout.upstream.as_ref().ok_or_else(|| self.no_upstream_message())?;
        let in_use = self.targets().collect_set();
        // If this server stops, nginx sends a waiting client to the next one, unless the client's
        // worker knows no other server in use.
        let depends_on = |worker: u32, at: SocketAddr| {
            targets.get(&worker).is_some_and(|worker_targets| {
                worker_targets.contains(&at) && worker_targets.is_disjoint(&in_use)
            })
        };
        // Behind an external balancer, nginx keeps its last slot loaded even if that slot should
        // get no traffic. Report it without a weight.
        let is_last_resort = self.has_external_balancer()
            && self.states.desired().values().all(|(_, weight)| weight.is_none());
        let server = |(name, (at, weight)): (&ServerName, &(SocketAddr, Option<_>))| {
            let mut server = self
                .states
                .0
                .get(name)?
                .1
                .to_backend_server(*at, weight.filter(|_| !is_last_resort));
            if !server.gets_requests
                && self.loaded_file_sources.values().any(|instances| instances.contains(at))
            {
                (server.gets_requests, server.state) =
                    (true, "UP, for the files of its pages".to_owned());
            }
            server.sessions = old_workers.values().filter_map(|it| it.servers.get(at)).sum();
            server.waiting_requests = old_workers
                .iter()
                .filter(|(worker, _)| depends_on(**worker, *at))
                .map(|(_, it)| it.waiting_clients)
                .sum();
            let server_requests = self.requests.as_ref().and_then(|it| it.get(name));
            let count = server_requests.map(|requests| {
                requests.finished
                    + Details { lingering: requests.open_requests.growth, ..Details::default() }
                        .into()
            });
            server.requests = self.requests.as_ref().map(|_| count.unwrap_or_default());
            (server.routes, server.stalled_requests) = (
                server_requests.map(|requests| requests.routes.clone()),
                server_requests.and_then(|requests| requests.stalled),
            );
            if let Some(method) = &self.layout.method {
                server.weighting =
                    Weighting::Ignored { algorithm: format!("{NGINX_ALGORITHM_PREFIX}{method}") };
            }
            Some((name.clone(), server))
        };
        Ok(self.loaded_servers.iter().filter_map(server).collect_map())
    }
}
