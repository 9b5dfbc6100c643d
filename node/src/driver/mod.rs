//! Loop of a node. Turns events into inputs of the [`Node`] and its outputs into I/O. Decides nothing.
//!
//! * `identity`, `beginning`, `own_addresses`: keys, first state and addresses of a node that starts; `whereabouts`: its later ones, and its copies
//! * `network`, `uploads`, `storage`, `seeding`: events of the network, outgoing chunks, releases on the disk, and new ones; `scrub`: finds corruption
//! * `requests`, `queries`: requests from the rest of the daemon, and questions between nodes
//! * `work`: tasks, jobs, and the end of a removed group
//! * [`NodeHandle`]: interface for the rest of the daemon

mod beginning;
mod contact;
mod error;
mod gates;
mod handle;
mod identity;
mod network;
mod notes;
mod own_addresses;
mod packing;
mod queries;
mod real_site;
mod recent_chunks;
mod requests;
mod scrub;
mod seeding;
mod storage;
#[cfg(test)]
mod tests;
mod upgraded;
mod uploads;
mod whereabouts;
mod work;

pub use contact::Contact;
pub use error::NodeError;
pub(crate) use handle::LEADER_ANSWERS_WITHIN;
pub use handle::{NodeHandle, Seed, SeedError, Seeded};
pub use requests::{AnswerQuery, QueryReply};
pub(crate) use scrub::Scrub;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use baton_base::disk::{WriteBatch, WriteToken};
use baton_base::id::{GroupName, LogIndex};
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_mesh::membership::{ConnectionCommand, NodeAddress, Roster};
use baton_mesh::swarm::{TransferCommand, TransferEvent};
use baton_mesh::trust::credential::Signer;
use baton_protocol::node::{Input, Node, Output};
use baton_rollout::agent::releases::{CheckScope, StoreCommand, StoreEvent};
use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::cluster::permit::Permit;
use baton_rollout::slot::{InstanceName, Slot};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};

use crate::disk;
use crate::disk::STATE_FILE;
use baton_balancer as balancer;
use baton_balancer::Sight;
use baton_balancer::nginx::Steering;
use baton_balancer::{HaProxy, haproxy, state_file};
use baton_host::config::{BalancerConfig, Config};
use baton_host::store::Store;
use baton_host::{clock, keys, memory};
use baton_net::{Net, NetConfig, NetEvent, NetHandle, OPEN_WITHIN};
use baton_service::agent_check::AgentCheck;
use baton_service::boot;
use baton_service::container::Engines;
use baton_service::instance::Instance;
use baton_service::kind::Init;
use baton_service::services::{Services, groups_of, link_slots, lost_slot};
use baton_service::shim::exec::ShimProgram;

use beginning::Begun;
use handle::Request;
use packing::Packing;
use queries::Queries;
use requests::Operations;
use storage::Stored;
use uploads::{Upload, Uploads};
use whereabouts::Home;

/// Requests from the API that may wait.
const REQUESTS_MAX: usize = 64;

/// Events of services that may wait.
const SERVICE_EVENTS_MAX: usize = 1024;

/// Balancer readings that may wait. More would only be older.
const READINGS_MAX: usize = 4;

/// Results of gates and visits that may wait.
const GATES_MAX: usize = 16;

/// Results of tasks and other work that may wait.
const RESULTS_MAX: usize = 16;

/// Events of a transfer that are handled before the loop looks at its other sources again.
const EVENTS_AT_ONCE: usize = 32;

/// Pause between two returns of unused memory to the system.
const TIDY_EVERY: Duration = Duration::from_secs(15);

/// Starts a node. Without systemd, `shim` runs its services. Returns its handle, and a future that must be polled. When
/// that is dropped the node ends, and its services go on.
///
/// # Errors
/// The node cannot start; see [`NodeError`].
pub async fn start(
    config: Config,
    shim: ShimProgram,
    answer_query: AnswerQuery,
) -> Result<(NodeHandle, impl Future<Output = Result<(), NodeError>>), NodeError> {
    let init = Init::here();
    let groups = groups_of(&config, init).map_err(NodeError::NeedsSystemd)?;
    let identity = identity::establish(&config)?;
    // The store's lock keeps a second daemon off this directory.
    let store = Arc::new(Store::open(&config.data_dir)?);
    if let Some(group) = lost_slot(&config, &store)? {
        return Err(NodeError::SlotInUse(group));
    }
    link_slots(&config, &store)?;
    beginning::check_state(&config.data_dir.join(STATE_FILE))?;
    let home = Home::check(&config.data_dir, identity.node).await?;
    let disk = disk::open(&config.data_dir.join(STATE_FILE))?;
    let agent_check = listen_for_agent_checks(&config).await?;
    let listen = own_addresses::listen_on(config.listen);
    let net =
        Net::start(NetConfig { key_seed: identity.key.seed(), listen, open_within: OPEN_WITHIN })
            .await?;
    let Begun { node, founds } = beginning::begin(&config, &identity, &net.handle, &disk)?;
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
    let signs_releases = |it: &Signer| !it.credential().rights.services.is_empty();
    let publisher = identity.signer.filter(signs_releases).map(Arc::new);
    let (packing, contact) = Default::default();
    let (requests, requested) = mpsc::channel(REQUESTS_MAX);
    let services =
        Services::new(&config, groups, Arc::clone(&store), shim, agent_check, identity.key.seed());
    let services = Arc::new(services);
    let (tell_applied, applied) = watch::channel(None);
    let (tell_result, results) = mpsc::channel(RESULTS_MAX);
    let handle = NodeHandle {
        scrub: Scrub::start(&config.data_dir, &store, &services, tell_result.clone())?,
        applied,
        requests,
        data_dir: config.data_dir.clone(),
        services: Arc::clone(&services),
        packing: Packing::clone(&packing),
        contact: Contact::clone(&contact),
        room: disk.room.clone(),
        publishes: publisher.is_some(),
        store: Arc::clone(&store),
        gates: Arc::new(config.gates.clone()),
        balancer: Arc::new(config.balancer.clone()),
    };
    let Net { handle: net, events, bulk } = net;
    let (store_commands, stored) = storage::start(Arc::clone(&store), Engines::of(&config), bulk)?;
    let (tell_service, instances) = mpsc::channel(SERVICE_EVENTS_MAX);
    let (tell_gate, gates) = mpsc::channel(GATES_MAX);
    let (uploads, failed_uploads) = Uploads::new(Arc::clone(&store), net.clone());
    let hurry = Arc::new(Notify::new());
    let readings = read_balancer(&config.balancer, &config.data_dir, init, Arc::clone(&hurry))
        .map_err(NodeError::Balancer)?;
    let (addresses, own) = watch::channel(node.config().addresses.clone());
    let original = home.watch(own, net.listen_addresses().to_vec());
    let driver = Driver {
        addresses,
        awaits_boot: init == Init::Systemd && boot::is_waiting(),
        must_restart: false,
        reloads: false,
        hurry,
        hurried_at: LogIndex::default(),
        tell_applied,
        disk_warn_at: clock::now(),
        reserve_at: clock::now(),
        config,
        node,
        instances: BTreeMap::new(),
        means: Means { store, services, net, contact, room: disk.room, publisher, answer_query },
        batches: disk.batches,
        store_commands,
        tell_service,
        tell_result,
        tell_gate,
        seeded: seeding::Inbox::new(packing),
        operations: Operations::default(),
        uploads,
        reserved: Arc::default(),
        queries: Queries::default(),
        warn_at: clock::now().after(notes::ALONE_FOR),
    };
    let synced = disk.synced;
    let sources = Sources {
        synced,
        events,
        stored,
        services: instances,
        results,
        gates,
        readings,
        failed_uploads,
        requested,
    };
    let run = async move {
        tokio::select! {
            result = driver.run(sources, founds) => result,
            error = original => Err(error),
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

/// Starts to read the balancer beside this node, if there is one.
fn read_balancer(
    config: &BalancerConfig,
    data_dir: &std::path::Path,
    init: Init,
    hurry: Arc<Notify>,
) -> std::io::Result<mpsc::Receiver<Sight>> {
    let (tell, readings) = mpsc::channel(READINGS_MAX);
    let haproxy = HaProxy { socket: config.haproxy.clone(), backends: config.backends.clone() };
    for group in haproxy.backends.keys().filter(|_| init == Init::Systemd) {
        let file = state_file::path(&haproxy.socket, group);
        if let Err(error) = state_file::create_at_boot(&file, group) {
            tracing::warn!(%error, "with zero-warning, HAProxy may not start after a boot");
        }
    }
    if !haproxy.backends.is_empty() {
        balancer::watch(haproxy::Reader::new(haproxy, data_dir), tell.clone(), hurry)?;
    }
    if !config.nginx.is_empty() {
        // Each look at nginx is also a health check of its servers, so these keep their pace.
        balancer::watch(Steering::new(data_dir, &config.nginx), tell, Arc::default())?;
    }
    Ok(readings)
}

/// Sources of inputs.
struct Sources {
    synced: mpsc::UnboundedReceiver<WriteToken>,
    events: mpsc::Receiver<NetEvent>,
    stored: mpsc::Receiver<Stored>,
    services: mpsc::Receiver<(InstanceName, ServiceEvent)>,
    results: mpsc::Receiver<Input>,
    gates: mpsc::Receiver<Input>,
    readings: mpsc::Receiver<Sight>,
    failed_uploads: mpsc::UnboundedReceiver<u64>,
    requested: mpsc::Receiver<Request>,
}

/// Resources for carrying out outputs.
struct Means {
    store: Arc<Store>,
    services: Arc<Services>,
    net: NetHandle,
    contact: Contact,
    room: disk::Room,
    publisher: Option<Arc<Signer>>,
    answer_query: AnswerQuery,
}

/// State of the node's loop.
struct Driver {
    config: Config,
    node: Node,
    means: Means,
    batches: mpsc::UnboundedSender<WriteBatch>,
    store_commands: mpsc::UnboundedSender<StoreCommand>,
    /// Queues of actions. A group that the config no longer has is missing: the node is about to leave it, and nothing may
    /// happen to its service.
    instances: BTreeMap<InstanceName, Instance>,
    tell_service: mpsc::Sender<(InstanceName, ServiceEvent)>,
    tell_result: mpsc::Sender<Input>,
    tell_gate: mpsc::Sender<Input>,
    seeded: seeding::Inbox,
    operations: Operations,
    uploads: Uploads,
    /// Roster for whose addresses connection slots are reserved.
    reserved: Arc<Roster>,
    queries: Queries,
    /// Time of the next warning that this node reaches no other node.
    warn_at: Instant,
    /// Time of the next warning that the disk is full.
    disk_warn_at: Instant,
    /// Time from which the reserve is filled again.
    reserve_at: Instant,
    /// Addresses at which others reach this node.
    addresses: watch::Sender<Vec<NodeAddress>>,
    /// Whether the machine boots, and the units of the services wait for this daemon.
    awaits_boot: bool,
    /// Whether the node has asked for a new daemon.
    must_restart: bool,
    /// Whether the daemon starts again for a new configuration, as soon as nobody waits for it.
    reloads: bool,
    /// Signal for the reader of HAProxy, and the last entry of the log for which it was considered.
    hurry: Arc<Notify>,
    hurried_at: LogIndex,
    /// Sender of [`NodeHandle::applied`].
    tell_applied: watch::Sender<Option<LogIndex>>,
}

impl Drop for Driver {
    fn drop(&mut self) {
        tracing::info!("ending");
        self.means.net.shutdown();
    }
}

impl Driver {
    async fn run(mut self, mut from: Sources, founds: bool) -> Result<(), NodeError> {
        let mut wall = interval(Duration::from_secs(1));
        wall.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut addresses = interval(whereabouts::LOOK_EVERY);
        addresses.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut tidying = interval(TIDY_EVERY);
        tidying.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for group in self.config.groups.keys() {
            self.means.services.take_offer(group, self.node.process_settings(group));
        }
        self.instances = self.means.services.start(&self.tell_service);
        self.watch_leftovers();
        self.present();
        self.apply_outputs();
        if founds {
            self.found(&mut from.synced).await?;
        }
        while !self.must_restart {
            self.follow_boot();
            self.follow_permits();
            self.follow_log();
            let wake = self.sleep();
            tokio::select! {
                            biased;
                            token = from.synced.recv() => match token {
                                Some(token) => self.feed(Input::Persisted(token)),
                                None => return Err(unwritable()),
                            },
                            // The sources of reports come first. They have few events, and a transfer has thousands a second.
                            Some((instance, event)) = from.services.recv() => {
                                self.feed(Input::Service(instance, event));
                            }
                            Some(result) = from.results.recv() => self.take_result(result),
                            Some(result) = from.gates.recv() => self.feed(result),
                            Some(Sight { group, status, remarks, site, closure }) = from.readings.recv() => {
                                self.take_closure(&group, closure);
                                if self.node.agent().remarks().get(&group).map_or(&[][..], Vec::as_slice) != remarks {
                                    self.feed(Input::BalancerWarnings(group.clone(), remarks));
                                }
                                if self.node.agent().site(&group) != site.as_ref() {
                                    self.feed(Input::Site(group.clone(), site));
                                }
                                self.feed(Input::Balancer(group, status));
                            }
                            Some(news) = self.seeded.next() => self.take_seed_news(news),
                            Some(first) = from.events.recv() => {
                                with_waiting(first, &mut from.events).for_each(|it| self.take_net_event(it));
                            }
                            Some(ticket) = from.failed_uploads.recv() => self.upload_failed(ticket),
                            Some(request) = from.requested.recv() => self.take_request(request),
                            _ = wall.tick() => {
                                if self.reloads && self.operations.is_idle() && self.seeded.is_idle() {
                                    return Err(NodeError::Reloads);
                                }
                                self.warn_if_alone();
                                self.tend_full_disk();
            self.tend_reserve();
                                self.feed(Input::WallClock(clock::wall()));
                                self.reserve_places();
                            }
                            _ = tidying.tick() => self.give_back_memory(),
                            _ = addresses.tick() => self.follow_addresses(),
                            Some(first) = from.stored.recv() => {
                                with_waiting(first, &mut from.stored).for_each(|it| self.take_stored(it));
                            }
                            () = wake => self.feed(Input::Timeout),
                        }
        }
        Err(NodeError::StartsAgain)
    }

    /// Returns the memory that the last transfers have used, unless one is under way.
    fn give_back_memory(&mut self) {
        if self.seeded.is_idle()
            && self.node.agent().release_manager().fetching().next().is_none()
            && self.uploads.rest()
        {
            tokio::task::spawn_blocking(memory::give_back);
        }
    }

    /// Wakes the tasks that wait for new entries of the log.
    fn follow_log(&self) {
        let applied = self.node.agent().has_current_log().then(|| self.node.cluster().applied());
        self.tell_applied.send_if_modified(|it| std::mem::replace(it, applied) != applied);
    }

    /// Has HAProxy read more often when the log grows while a permit has begun, because a drain may wait for the readings.
    fn follow_permits(&mut self) {
        let cluster = self.node.cluster();
        if std::mem::replace(&mut self.hurried_at, cluster.applied()) != cluster.applied()
            && cluster.permits().values().any(Permit::has_begun)
        {
            self.hurry.notify_one();
        }
    }

    /// Lets the services start after a boot, once the node knows which of them are stale.
    fn follow_boot(&mut self) {
        if !self.awaits_boot {
            return;
        }
        let has_none = self.config.groups.is_empty();
        if let Some(stale) = self.node.agent().stale_groups().or(has_none.then(Default::default)) {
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
            boot::go_on(self.config.groups.iter().filter(|(name, _)| stale.contains(*name)));
        }
    }

    /// Records that the mesh is founded, before any other node hears of it.
    async fn found(
        &mut self,
        synced: &mut mpsc::UnboundedReceiver<WriteToken>,
    ) -> Result<(), NodeError> {
        let first = synced.recv().await.ok_or_else(unwritable)?;
        keys::mark_founded(&self.config.data_dir)?;
        self.feed(Input::Persisted(first));
        Ok(())
    }

    /// Tells the node which releases are already staged.
    fn present(&mut self) {
        let mut found = Vec::new();
        for staged in self.means.store.list() {
            match (
                self.means.store.header(staged.id),
                storage::contents(&self.means.store, staged.id),
            ) {
                (Ok(header), Ok(contents)) => found.push((header, contents)),
                (Err(error), _) | (_, Err(error)) => {
                    // After the check, the store lets the release be fetched again.
                    let damage = storage::damage(&self.means.store, staged.id, CheckScope::All);
                    tracing::error!(%error, damage, "a staged release");
                }
            }
        }
        self.feed(Input::Store(StoreEvent::Loaded { staged: found }));
    }

    /// Sleeps until the next timeout of the node.
    fn sleep(&self) -> impl Future<Output = ()> + use<> {
        let at = self.node.poll_timeout();
        let now = clock::now();
        async move {
            match at {
                Some(at) => tokio::time::sleep(at.since(now)).await,
                None => std::future::pending().await,
            }
        }
    }

    fn feed(&mut self, input: Input) {
        self.node.handle(clock::now(), input);
        self.apply_outputs();
    }

    fn apply_outputs(&mut self) {
        while let Some(output) = self.node.poll_output() {
            self.carry_out(output);
        }
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            Output::Connection(ConnectionCommand::Dial { address, expect }) => {
                self.means.contact.dialed(address.as_str());
                self.means.net.dial(address.to_string(), expect);
            }
            Output::Connection(ConnectionCommand::HangUp { node, reason }) => {
                self.means.net.disconnect(node, reason);
            }
            Output::Admit(node) => self.means.net.admit(node),
            Output::Send { to, frame } => self.means.net.send_control(to, frame),
            Output::Transfer(TransferCommand::Upload { to, object, index }) => {
                self.uploads.start(Upload { to, object, index });
            }
            Output::Transfer(TransferCommand::CancelUpload { to, object, index }) => {
                self.uploads.cancel(Upload { to, object, index });
            }
            Output::Persist(batch) => drop(self.batches.send(batch)),
            Output::Store(command) => drop(self.store_commands.send(command)),
            Output::Service(instance, action) => {
                self.instances.get(&instance).map(|service| service.actions.send(action).is_ok());
            }
            Output::Task(action) => self.run_task(action),
            Output::Job(action) => self.run_job(action),
            Output::LimitWorkers(group, order) => self.limit_workers(group, order),
            Output::Clear(group) => self.clear(group),
            Output::Settings(group, offer) => self.means.services.take_offer(&group, offer),
            Output::VisitSite(group, order) => self.visit_site(group, order),
            Output::Measure(measurement) => self.measure(measurement),
            Output::SearchTwin(addresses) => self.seek_twin(addresses),
            Output::Restart => self.must_restart = true,
            Output::Response(request, answer) => self.operations.answered(request, answer),
            Output::Query { from, number, query: question } => {
                self.answer_query(from, number, &question)
            }
            Output::QueryResponse { from, number, response: answer } => {
                self.queries.answered(from, number, answer);
            }
            Output::Diagnostic(note) => self.take_note(&note),
        }
    }

    fn take_stored(&mut self, stored: Stored) {
        match stored {
            Stored::Event(event) => self.feed(Input::Store(event)),
            Stored::Corrupt { from, object, index } => {
                self.feed(Input::Transfer(TransferEvent::Corrupt { from, object, index }));
            }
            Stored::Chunk { from, object, index } => {
                self.feed(Input::Transfer(TransferEvent::Verified { from, object, index }));
            }
        }
    }
}

/// Returns an event, and some that wait behind it.
fn with_waiting<T>(first: T, queue: &mut mpsc::Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok())).take(EVENTS_AT_ONCE)
}

/// Returns the slot whose instance gets the users of a group.
fn active_slot(node: &Node, now: Instant, group: &GroupName) -> Slot {
    node.agent().report(now).services.get(group).map(|it| it.slot).unwrap_or_default()
}

fn unwritable() -> NodeError {
    std::io::Error::other("the state cannot be written; see the log").into()
}
