//! The node's event loop. It turns events into inputs of the [`Node`] state machine, and performs
//! the I/O that the node's outputs request. It makes no decisions itself.
//!
//! Each submodule handles one kind of input or output. The rest of the daemon talks to the loop
//! through [`NodeHandle`].

mod address_watch;
mod background;
mod connectivity;
mod error;
mod frames;
mod gates;
mod handle;
mod housekeeping;
mod identity;
mod local_addresses;
mod network;
mod pack_progress;
mod patches;
mod payload_cache;
mod pending_queries;
mod receiving;
mod recovery;
mod requests;
mod scrub;
mod seeding;
mod site_visit;
mod startup;
mod storage;
#[cfg(test)]
mod tests;
mod upgrade_time;
mod uploads;

pub use connectivity::Connectivity;
pub use error::NodeError;
pub(crate) use handle::LEADER_QUERY_TIMEOUT;
pub use handle::{NodeHandle, SeedError, SeedSpec, SeededRelease, SeededUpload, UploadedRelease};
pub use requests::{QueryHandler, QueryReply};
pub(crate) use scrub::ScrubHandle;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use baton_agent::releases::{CheckScope, StoreCommand, StoreEvent};
use baton_agent::service::ServiceEvent;
use baton_base::id::{GroupName, LogIndex};
use baton_base::machine::Machine as _;
use baton_base::slot::{InstanceName, Slot};
use baton_base::time::Instant;
use baton_mesh::membership::{ConnectionCommand, NodeAddress, Roster};
use baton_mesh::swarm::TransferCommand;
use baton_mesh::trust::credential::Signer;
use baton_protocol::node::{Input, Node, Output};
use baton_rollout::permit::state::Permit;
use baton_traffic::balancer::local::BalancerEvent;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};

use crate::state_db::{STATE_FILE, StateWriter, WriteResult};
use baton_balancer as balancer;
use baton_balancer::nginx::NginxController;
use baton_balancer::{BalancerObservation, HaProxyClient, haproxy, state_file};
use baton_host::config::{BalancerConfig, Config};
use baton_host::store::Store;
use baton_host::{clock, keys, memory};
use baton_net::{DEFAULT_OPEN_TIMEOUT, Net, NetConfig, NetEvent, NetHandle};
use baton_service::agent_check::AgentCheck;
use baton_service::boot;
use baton_service::container::ContainerEngines;
use baton_service::instance::Instance;
use baton_service::kind::InitSystem;
use baton_service::services::{Services, classify_groups, find_orphaned_slot, link_slots};
use baton_service::shim::client::ShimCommand;

use address_watch::AddressHistory;
use handle::DriverRequest;
use pack_progress::PackTracker;
use payload_cache::PayloadCache;
use pending_queries::PendingQueries;
use recovery::VotersFile;
use requests::PendingOperations;
use startup::StartedNode;
use storage::StoreResult;
use uploads::{Upload, Uploads};

/// Capacity of the queue of API requests.
const REQUESTS_MAX: usize = 64;

/// Capacity of the queue of service events.
const SERVICE_EVENTS_MAX: usize = 1024;

/// Capacity of the queue of balancer samples. A longer queue would only hold older samples.
const BALANCER_SAMPLES_MAX: usize = 4;

/// Capacity of the queue for results of gates (a rollout's metric checks) and visits (baton's own
/// test requests to a site).
const GATE_RESULTS_MAX: usize = 16;

/// Capacity of the queue for results of tasks and other background work.
const RESULTS_MAX: usize = 16;

/// Transfer events that are handled in a row before the loop polls its other sources again.
const EVENT_BATCH_MAX: usize = 32;

/// How often unused memory is returned to the system.
const MEMORY_TRIM_INTERVAL: Duration = Duration::from_secs(15);

/// Starts a node. Without systemd, `shim` runs its services.
///
/// Returns the node's handle and a future that must be polled. Dropping the future stops the node,
/// but its services keep running.
pub async fn start(
    config: Config,
    shim: ShimCommand,
    query_handler: QueryHandler,
) -> Result<(NodeHandle, impl Future<Output = Result<(), NodeError>>), NodeError> {
    let init_system = InitSystem::detect();
    let groups = classify_groups(&config, init_system).map_err(NodeError::NeedsSystemd)?;
    let mut identity = identity::load_or_join(&config)?;
    // The store's lock keeps a second daemon off this directory.
    let store = Arc::new(Store::open(&config.data_dir)?);
    let stored_state = recovery::load_state(&config.data_dir, &mut identity)?;
    if let Some(group) = find_orphaned_slot(&config, &store)? {
        return Err(NodeError::SlotInUse(group));
    }
    link_slots(&config, &store)?;
    let address_history = AddressHistory::load(&config.data_dir, identity.node).await?;
    let (state_writer, write_results) = StateWriter::start(&config.data_dir.join(STATE_FILE))?;
    let agent_check = listen_for_agent_checks(&config).await?;
    let listen = local_addresses::listen_addresses(config.listen);
    let net = Net::start(NetConfig {
        key_seed: identity.key.seed(),
        listen,
        open_timeout: DEFAULT_OPEN_TIMEOUT,
    })
    .await?;
    let StartedNode { node, is_founding: is_founder } =
        startup::start_node(&config, &identity, &net.handle, &stored_state)?;
    tracing::info!(
        mesh = %identity.mesh.name,
        node = %config.name,
        id = identity.node.short(),
        listen = ?net.handle.listen_addresses(),
        reached_at = node.config().addresses.iter().map(NodeAddress::as_str).collect::<Vec<_>>().join(" "),
        "running"
    );
    for (group, port) in
        config.groups.iter().filter_map(|(name, it)| Some((name, it.vars.get("port")?)))
    {
        if port.parse::<std::num::NonZeroU16>().is_err() {
            tracing::warn!(%group, "the variable port is {port:?}, and no number from 1 to 65535, so no balancer can send there");
        }
    }
    let signs_releases = |signer: &Signer| !signer.credential().rights.services.is_empty();
    let publisher = identity.signer.filter(signs_releases).map(Arc::new);
    let (packing, connectivity) = Default::default();
    let (requests, request_rx) = mpsc::channel(REQUESTS_MAX);
    let services =
        Services::new(&config, groups, Arc::clone(&store), shim, agent_check, identity.key.seed());
    let services = Arc::new(services);
    let (applied_tx, applied) = watch::channel(None);
    let (result_tx, results) = mpsc::channel(RESULTS_MAX);
    let handle = NodeHandle {
        scrub: ScrubHandle::start(&config.data_dir, &store, &services, result_tx.clone())?,
        applied,
        requests,
        data_dir: config.data_dir.clone(),
        services: Arc::clone(&services),
        packing: PackTracker::clone(&packing),
        connectivity: Connectivity::clone(&connectivity),
        can_publish: publisher.is_some(),
        passed_plan: Default::default(),
        store: Arc::clone(&store),
        gates: Arc::new(config.gates.clone()),
        balancer: Arc::new(config.balancer.clone()),
    };
    let Net { handle: net, events, bulk } = net;
    let (engines, payloads) =
        (ContainerEngines::from_config(&config), Arc::<PayloadCache>::default());
    let (store_commands, store_results) =
        storage::start(Arc::clone(&store), engines, bulk, Arc::clone(&payloads))?;
    let (service_tx, service_events) = mpsc::channel(SERVICE_EVENTS_MAX);
    let (gate_tx, gate_results) = mpsc::channel(GATE_RESULTS_MAX);
    let (uploads, failed_uploads) =
        Uploads::new(frames::FrameBuilder::new(Arc::clone(&store), payloads), net.clone());
    let poll_now = Arc::new(Notify::new());
    let samples =
        watch_balancer(&config.balancer, &config.data_dir, init_system, Arc::clone(&poll_now))
            .map_err(NodeError::Balancer)?;
    let (addresses, addresses_rx) = watch::channel(node.config().addresses.clone());
    let twin_watch = address_history.watch(addresses_rx, net.listen_addresses().to_vec());
    let driver = Driver {
        addresses,
        awaits_boot: init_system == InitSystem::Systemd && boot::is_waiting(),
        must_restart: false,
        is_reload_pending: false,
        poll_haproxy_now: poll_now,
        permits_checked_at: LogIndex::default(),
        applied_tx,
        voters_file: VotersFile::start(&config.data_dir, identity.mesh.mesh),
        fill_reserve_at: clock::now(),
        config,
        node,
        instances: BTreeMap::new(),
        resources: Resources { store, services, net, connectivity, publisher, query_handler },
        state_writer,
        store_commands,
        service_tx,
        result_tx,
        gate_tx,
        seeds: seeding::SeedTasks::new(packing),
        operations: PendingOperations::default(),
        uploads,
        reserved_roster: Arc::default(),
        queries: PendingQueries::default(),
        isolation_warn_at: clock::now().after(housekeeping::ISOLATION_WARNING_DELAY),
    };
    let input_channels = InputChannels {
        write_results,
        net_events: events,
        store_results,
        service_events,
        results,
        gate_results,
        balancer_samples: samples,
        failed_uploads,
        requests: request_rx,
    };
    let run = async move {
        tokio::select! {
            result = driver.run(input_channels, is_founder) => result,
            error = twin_watch => Err(error),
        }
    };
    Ok((handle, run))
}

async fn listen_for_agent_checks(config: &Config) -> Result<Option<Arc<AgentCheck>>, NodeError> {
    let Some(address) = config.agent_check else { return Ok(None) };
    let bound = AgentCheck::bind(address).await;
    let bound = bound.map_err(|cause| NodeError::AgentCheck { address, cause })?;
    Ok(Some(Arc::new(bound)))
}

/// Starts polling the balancer beside this node, if there is one.
fn watch_balancer(
    config: &BalancerConfig,
    data_dir: &std::path::Path,
    init: InitSystem,
    poll_now: Arc<Notify>,
) -> std::io::Result<mpsc::Receiver<BalancerObservation>> {
    let (sample_tx, samples) = mpsc::channel(BALANCER_SAMPLES_MAX);
    let haproxy =
        HaProxyClient { socket: config.haproxy.clone(), backends: config.backends.clone() };
    for group in haproxy.backends.keys().filter(|_| init == InitSystem::Systemd) {
        let file = state_file::path(&haproxy.socket, group);
        if let Err(error) = state_file::create_at_boot(&file, group) {
            tracing::warn!(%error, "with zero-warning, HAProxy may not start after a boot");
        }
    }
    if !haproxy.backends.is_empty() {
        balancer::watch(
            haproxy::HaProxyReader::new(haproxy, data_dir),
            sample_tx.clone(),
            poll_now,
        )?;
    }
    if !config.nginx.is_empty() {
        // Each poll of nginx is also a health check of its servers, so these polls are never sped
        // up.
        balancer::watch(NginxController::new(data_dir, &config.nginx), sample_tx, Arc::default())?;
    }
    Ok(samples)
}

struct InputChannels {
    write_results: mpsc::UnboundedReceiver<WriteResult>,
    net_events: mpsc::Receiver<NetEvent>,
    store_results: mpsc::Receiver<StoreResult>,
    service_events: mpsc::Receiver<(InstanceName, ServiceEvent)>,
    results: mpsc::Receiver<Input>,
    gate_results: mpsc::Receiver<Input>,
    balancer_samples: mpsc::Receiver<BalancerObservation>,
    failed_uploads: mpsc::UnboundedReceiver<u64>,
    requests: mpsc::Receiver<DriverRequest>,
}

/// What the loop needs to execute the node's outputs.
struct Resources {
    store: Arc<Store>,
    services: Arc<Services>,
    net: NetHandle,
    connectivity: Connectivity,
    publisher: Option<Arc<Signer>>,
    query_handler: QueryHandler,
}

/// State of the node's event loop.
struct Driver {
    config: Config,
    node: Node,
    resources: Resources,
    state_writer: StateWriter,
    store_commands: mpsc::UnboundedSender<StoreCommand>,
    /// The action queue of each instance. A group that was removed from the config has no entry:
    /// the node is about to leave it, and its service must not be touched.
    instances: BTreeMap<InstanceName, Instance>,
    service_tx: mpsc::Sender<(InstanceName, ServiceEvent)>,
    result_tx: mpsc::Sender<Input>,
    gate_tx: mpsc::Sender<Input>,
    seeds: seeding::SeedTasks,
    operations: PendingOperations,
    uploads: Uploads,
    /// The roster for whose addresses connection slots are reserved.
    reserved_roster: Arc<Roster>,
    queries: PendingQueries,
    /// When to warn next that this node reaches no other node.
    isolation_warn_at: Instant,
    voters_file: VotersFile,
    /// Earliest time at which the disk reserve is filled again.
    fill_reserve_at: Instant,
    /// Addresses at which others reach this node.
    addresses: watch::Sender<Vec<NodeAddress>>,
    /// Whether the machine is booting, and the services' units wait for this daemon.
    awaits_boot: bool,
    /// Whether the node has requested a restart of the daemon.
    must_restart: bool,
    /// Whether the daemon restarts with a new configuration as soon as no request is in progress.
    is_reload_pending: bool,
    /// Wakes the HAProxy poller early. The next field holds the last log entry for which that was
    /// considered.
    poll_haproxy_now: Arc<Notify>,
    permits_checked_at: LogIndex,
    /// Sender of [`NodeHandle::applied`].
    applied_tx: watch::Sender<Option<LogIndex>>,
}

impl Drop for Driver {
    fn drop(&mut self) {
        tracing::info!("ending");
        self.resources.net.shutdown();
    }
}

impl Driver {
    async fn run(mut self, mut inputs: InputChannels, is_founding: bool) -> Result<(), NodeError> {
        let mut second_timer = interval(Duration::from_secs(1));
        second_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut address_timer = interval(address_watch::POLL_INTERVAL);
        address_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut memory_trim = interval(MEMORY_TRIM_INTERVAL);
        memory_trim.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for group in self.config.groups.keys() {
            self.resources.services.set_mesh_settings(group, self.node.process_settings(group));
        }
        self.instances = self.resources.services.start(&self.service_tx);
        self.watch_leftovers();
        self.report_staged_releases();
        self.apply_outputs();
        if is_founding {
            self.record_founding(&mut inputs.write_results).await?;
        }
        let (mut timeout_at, mut node_timeout) = (None, pin!(tokio::time::sleep(Duration::ZERO)));
        while !self.must_restart {
            self.finish_boot();
            self.speed_up_haproxy_polls();
            self.publish_applied_index();
            // Setting a timer again would wake the thread that waits for the timers.
            if std::mem::replace(&mut timeout_at, self.node.poll_timeout()) != timeout_at
                || node_timeout.is_elapsed()
            {
                let delay = timeout_at.map(|at| at.since(clock::now())).unwrap_or_default();
                node_timeout.as_mut().reset(tokio::time::Instant::now() + delay);
            }
            tokio::select! {
                biased;
                result = inputs.write_results.recv() => match result {
                    Some(Ok(token)) => self.feed(Input::Persisted(token)),
                    Some(Err(fault)) => self.handle_write_failure(fault),
                    None => return Err(state_write_error()),
                },
                // The sources that feed reports come first. They have few events, while
                // a transfer has thousands a second.
                Some((instance, event)) = inputs.service_events.recv() => {
                    self.feed(Input::Service(instance, event));
                }
                Some(result) = inputs.results.recv() => self.handle_result(result),
                Some(result) = inputs.gate_results.recv() => self.feed(result),
                Some(BalancerObservation { group, status, warnings: balancer_warnings, site, closure }) = inputs.balancer_samples.recv() => {
                    self.report_site_closure(&group, closure);
                    if self.node.agent().balancer().warnings.get(&group).map_or(&[][..], Vec::as_slice) != balancer_warnings {
                        self.feed(Input::Balancer(group.clone(), BalancerEvent::Warnings(balancer_warnings)));
                    }
                    if self.node.agent().balancer().sites.get(&group) != site.as_ref() {
                        self.feed(Input::Balancer(group.clone(), BalancerEvent::Site(site)));
                    }
                    self.feed(Input::Balancer(group, BalancerEvent::Status(status)));
                }
                Some(seed_event) = self.seeds.next() => self.handle_seed_event(seed_event),
                Some(first) = inputs.net_events.recv() => {
                    batch_with_queued(first, &mut inputs.net_events).for_each(|it| self.handle_net_event(it));
                }
                Some(ticket) = inputs.failed_uploads.recv() => self.handle_upload_failure(ticket),
                Some(request) = inputs.requests.recv() => self.handle_request(request),
                _ = second_timer.tick() => {
                    if self.is_reload_pending && self.operations.is_idle() && self.seeds.is_idle() {
                        return Err(NodeError::RestartForReload);
                    }
                    self.warn_if_isolated();
                    self.voters_file.update(&self.node);
                    self.maintain_disk_reserve();
                    self.feed(Input::WallClock(clock::wall()));
                    self.reserve_connection_slots();
                }
                _ = memory_trim.tick() => self.trim_memory(),
                _ = address_timer.tick() => self.update_addresses(),
                Some(first) = inputs.store_results.recv() => {
                    batch_with_queued(first, &mut inputs.store_results).for_each(|it| self.handle_store_result(it));
                }
                () = &mut node_timeout, if timeout_at.is_some() => self.feed(Input::Timeout),
            }
        }
        Err(NodeError::RestartAfterRestore)
    }

    /// Returns the memory of finished transfers to the system, unless a transfer is in progress.
    fn trim_memory(&mut self) {
        if self.seeds.is_idle()
            && self.node.agent().release_manager().fetching().next().is_none()
            && self.uploads.clear_cache_if_idle()
        {
            tokio::task::spawn_blocking(memory::trim_heap);
        }
    }

    /// Wakes the tasks that wait for new entries of the log.
    fn publish_applied_index(&self) {
        let applied = self.node.agent().has_current_log().then(|| self.node.cluster().applied());
        self.applied_tx.send_if_modified(|current| std::mem::replace(current, applied) != applied);
    }

    /// Polls HAProxy early whenever the log grows while a permit (the leader's permission to take a
    /// server out of service) is in use, because a drain may be waiting for the samples.
    fn speed_up_haproxy_polls(&mut self) {
        let cluster = self.node.cluster();
        if std::mem::replace(&mut self.permits_checked_at, cluster.applied()) != cluster.applied()
            && cluster.permits().values().any(Permit::has_begun)
        {
            self.poll_haproxy_now.notify_one();
        }
    }

    /// Lets the services start after a boot, once the node knows which of them are stale.
    fn finish_boot(&mut self) {
        if !self.awaits_boot {
            return;
        }
        let has_no_groups = self.config.groups.is_empty();
        if let Some(stale_groups) =
            self.node.agent().stale_groups().or(has_no_groups.then(Default::default))
        {
            self.awaits_boot = false;
            for (name, config) in &self.config.groups {
                let group = self
                    .node
                    .cluster()
                    .groups()
                    .get(name)
                    .filter(|_| self.node.agent().has_current_log());
                if group.is_some_and(|group| group.maintenance().is_some()) {
                    boot::hold_workers(name, config);
                }
            }
            boot::resume(
                self.config.groups.iter().filter(|(name, _)| stale_groups.contains(*name)),
            );
        }
    }

    /// Records that the mesh is founded, before any other node hears of it.
    async fn record_founding(
        &mut self,
        write_results: &mut mpsc::UnboundedReceiver<WriteResult>,
    ) -> Result<(), NodeError> {
        let first_token = loop {
            match write_results.recv().await.ok_or_else(state_write_error)? {
                Ok(token) => break token,
                Err(fault) => self.feed(Input::WriteFailed(fault)),
            }
        };
        keys::mark_founded(&self.config.data_dir)?;
        self.feed(Input::Persisted(first_token));
        Ok(())
    }

    /// Tells the node which releases are staged (complete in the local store).
    fn report_staged_releases(&mut self) {
        let mut releases = Vec::new();
        for staged in self.resources.store.list() {
            match (
                self.resources.store.header(staged.id),
                storage::contents(&self.resources.store, staged.id),
            ) {
                (Ok(header), Ok(contents)) => releases.push((header, contents)),
                (Err(error), _) | (_, Err(error)) => {
                    // After the check, the store lets the release be fetched again.
                    let damage =
                        storage::find_damage(&self.resources.store, staged.id, CheckScope::All);
                    tracing::error!(%error, damage, "a staged release");
                }
            }
        }
        self.feed(Input::Store(StoreEvent::Loaded { staged: releases }));
    }

    fn feed(&mut self, input: Input) {
        self.node.handle(clock::now(), input);
        self.apply_outputs();
    }

    fn apply_outputs(&mut self) {
        while let Some(output) = self.node.poll_output() {
            self.execute(output);
        }
        if self.node.is_removed() {
            self.resources
                .services
                .agent_check
                .iter()
                .for_each(|agent_check| agent_check.set_removed());
        }
    }

    fn execute(&mut self, output: Output) {
        match output {
            Output::Connection(ConnectionCommand::Dial { address, expected_node: expect }) => {
                self.resources.connectivity.record_dial(address.as_str());
                self.resources.net.dial(address.to_string(), expect);
            }
            Output::Connection(ConnectionCommand::HangUp { node, reason }) => {
                self.resources.net.disconnect(node, reason);
            }
            Output::Admit(node) => self.resources.net.admit(node),
            Output::Send { to, frame } => self.resources.net.send_control(to, frame),
            Output::Transfer(TransferCommand::Upload { to, object, chunks, policy }) => {
                self.uploads.start(Upload { to, object, chunks }, policy);
            }
            Output::Transfer(TransferCommand::CancelUpload { to, object, chunks }) => {
                self.uploads.cancel(Upload { to, object, chunks });
            }
            Output::Persist(batch) => self.state_writer.write(batch),
            Output::Store(command) => drop(self.store_commands.send(command)),
            Output::Service(instance, action) => {
                self.instances.get(&instance).map(|service| service.actions.send(action).is_ok());
            }
            Output::Task(action) => self.run_task(action),
            Output::Job(action) => self.run_job(action),
            Output::LimitWorkers(group, command) => self.limit_workers(group, command),
            Output::Clear(group) => self.clear_group(group),
            Output::Settings(group, settings) => {
                self.resources.services.set_mesh_settings(&group, settings)
            }
            Output::VisitSite(group, command) => self.visit_site(group, command),
            Output::Measure(measurement) => self.measure(measurement),
            Output::SearchTwin(addresses) => self.start_twin_search(addresses),
            Output::Restart => self.must_restart = true,
            Output::Response(request, response) => self.operations.complete(request, response),
            Output::Query { from, number, query: query_bytes } => {
                self.handle_query(from, number, &query_bytes)
            }
            Output::QueryResponse { from, number, response: response_bytes } => {
                self.queries.complete(from, number, response_bytes);
            }
            Output::Diagnostic(diagnostic) => self.handle_diagnostic(&diagnostic),
        }
    }

    fn handle_store_result(&mut self, result: StoreResult) {
        match result {
            StoreResult::Event(event) => self.feed(Input::Store(event)),
            StoreResult::Transfer(event) => self.feed(Input::Transfer(event)),
        }
    }
}

/// Returns `first` and the events queued behind it, at most `EVENT_BATCH_MAX` in all.
fn batch_with_queued<T>(first: T, queue: &mut mpsc::Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok())).take(EVENT_BATCH_MAX)
}

/// Returns the slot whose instance receives a group's traffic.
fn active_slot(node: &Node, now: Instant, group: &GroupName) -> Slot {
    node.agent().report(now).services.get(group).map(|it| it.slot).unwrap_or_default()
}

fn state_write_error() -> NodeError {
    std::io::Error::other("the state cannot be written; see the log").into()
}
