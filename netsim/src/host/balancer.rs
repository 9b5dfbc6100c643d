//! Model of a load balancer that runs on one host, whose daemon polls its status.
//!
//! A balancer like HAProxy runs its own health checks and uses the last response of each agent. An
//! operator can also put a server into maintenance there. A steered balancer, such as nginx, learns
//! nothing by itself: it changes only when the local daemon reloads it, and reports no status
//! during the reload.
//!
//! A third of the seeds get a steered balancer.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::rng::Rng;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_guard::request_counts::{Details, RequestCount};
use baton_guard::routes::counts::{RequestOutcome, RouteCount};
use baton_protocol::node::Input;
use baton_traffic::balancer::local::BalancerEvent;
use baton_traffic::balancer::reading::{
    AgentCheckState, BackendServer as Seen, BalancerStatus, Weighting,
};
use baton_traffic::balancer::upstream_selection::{AgentCheckResponse, UpstreamState, weights};
use baton_traffic::balancer::weight::Weight;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::service::{AgentResponse, ServiceInstance};
use crate::host::simulated_host::SimulatedHost;
use crate::host::users::{RequestResult, UserLoad};
use crate::run::mesh::group;
use crate::run::shape::MeshShape;

/// Tick of the balancer. Its intervals are multiples of this.
const TICK: Duration = Duration::from_millis(250);

/// Ticks between two status polls. The real daemon polls at the same rate.
const POLL_TICKS: u64 = 2;

#[derive(Clone, Debug)]
pub(crate) struct BalancerParams {
    /// Host beside which the balancer runs.
    pub(crate) host: Host,
    /// Ticks between two agent checks.
    agent_ticks: u64,
    /// Ticks between two health checks.
    check_ticks: u64,
    /// Consecutive successful checks after which a server is up.
    rise: u32,
    /// Consecutive failed checks after which a server is down.
    fall: u32,
    /// Whether the local daemon, and not the balancer, polls the agents and checks the servers.
    pub(crate) is_steered: bool,
    /// Whether a cookie binds clients to their server.
    pub(crate) sticky: bool,
    /// Time until which the balancer ignores weights. An operator then corrects its configuration.
    pub(crate) unweighted_until: Instant,
    /// User traffic, if the balancer counts requests. Its health check then only opens a
    /// connection, as in a backend that baton generates.
    pub(crate) load: Option<UserLoad>,
    rng: Rng,
}

impl BalancerParams {
    /// Returns a balancer with the defaults of HAProxy: health checks and agent checks every 2 s.
    pub(crate) fn haproxy(host: Host, load: Option<UserLoad>, seed: u64) -> Self {
        Self {
            host,
            agent_ticks: 8,
            check_ticks: 8,
            rise: 2,
            fall: 3,
            is_steered: false,
            sticky: false,
            unweighted_until: Instant::ZERO,
            load,
            rng: Rng::new(seed),
        }
    }

    /// Draws a balancer for half of the seeds. It has its own generator, so that the rest of the
    /// run stays the same with and without a balancer.
    pub(crate) fn random(seed: u64, shape: &MeshShape) -> Option<Self> {
        let mut rng = Rng::new(seed ^ 0x6261_6c61_6e63_6572);
        let host = match shape.has_witness {
            true => shape.hosts.checked_sub(1)?,
            false => rng.below(shape.hosts as u64) as usize,
        };
        rng.chance(1, 2).then(|| Self {
            host,
            agent_ticks: 1 + rng.below(4),
            check_ticks: 2 + rng.below(7),
            rise: 1 + u32::try_from(rng.below(3)).unwrap_or_default(),
            fall: 2 + u32::try_from(rng.below(2)).unwrap_or_default(),
            is_steered: seed % 3 == 2,
            sticky: false,
            unweighted_until: Instant::ZERO,
            load: None,
            rng,
        })
    }
}

type Weights = BTreeMap<(Host, Slot), Weight>;

pub(crate) struct SimulatedBalancer {
    params: BalancerParams,
    ticks: u64,
    servers: BTreeMap<(Host, Slot), BackendState>,
    upstreams: BTreeMap<(Host, Slot), UpstreamState>,
    /// Pending reload of a steered balancer: the tick at which it finishes, and the new weights.
    reload: Option<(u64, Weights)>,
}

#[derive(Default)]
struct BackendState {
    /// Weight that the agent reported last. It is kept while the agent does not respond.
    weight: Weight,
    agent_up: bool,
    up: bool,
    /// Consecutive checks that contradict `up`.
    contrary_checks: u32,
    sessions: u32,
    requests: RequestCount,
    /// Requests since the last status poll.
    routes: Vec<RouteCount>,
    /// Current weight in the smooth weighted round robin. The server with the most credit gets the
    /// next request.
    credit: i64,
    maintained_until: Option<Instant>,
}

impl BackendState {
    fn is_up(&self) -> bool {
        self.up && self.agent_up && self.maintained_until.is_none()
    }

    fn gets_traffic(&self) -> bool {
        self.is_up() && self.weight > Weight(0)
    }

    /// Returns whether any client reaches the server, including clients with a sticky cookie.
    fn is_reached(&self, params: &BalancerParams) -> bool {
        self.gets_traffic() || (params.sticky && self.is_up())
    }

    fn apply_agent_response(&mut self, service: &ServiceInstance) {
        match service.agent_response {
            AgentResponse::Nothing => {}
            AgentResponse::Up => (self.agent_up, self.weight) = (true, service.weight),
            AgentResponse::Drain => (self.agent_up, self.weight) = (true, Weight(0)),
            AgentResponse::Down => self.agent_up = false,
            AgentResponse::Idle => (self.agent_up, self.weight) = (false, Weight(0)),
        }
    }

    fn check(&mut self, passes: bool, params: &BalancerParams) {
        self.contrary_checks = if passes == self.up { 0 } else { self.contrary_checks + 1 };
        let needed = if passes { params.rise } else { params.fall };
        if self.contrary_checks >= needed {
            (self.up, self.contrary_checks) = (passes, 0);
        }
    }

    fn observation(&self, now: Instant, params: &BalancerParams) -> Seen {
        let state = match (self.maintained_until, self.up && self.agent_up) {
            (Some(_), _) => "MAINT",
            (None, true) => "UP",
            (None, false) => "DOWN",
        };
        let weighting = match now < params.unweighted_until {
            true => Weighting::Ignored { algorithm: "leastconn".to_owned() },
            false => Weighting::Exact(self.weight),
        };
        let (sends, sticky) = (self.gets_traffic(), params.sticky && self.is_up());
        Seen {
            gets_requests: sends,
            sticky,
            fails_check: !self.up,
            weighting,
            sessions: self.sessions,
            requests: params.load.as_ref().map(|_| self.requests),
            routes: params
                .load
                .as_ref()
                .filter(|load| load.routes > 0)
                .map(|_| self.routes.clone()),
            state: state.to_owned(),
            ..Seen::up()
        }
    }
}

impl SimulatedBalancer {
    pub(crate) fn new(params: BalancerParams) -> Self {
        Self {
            params,
            ticks: 0,
            servers: BTreeMap::new(),
            upstreams: BTreeMap::new(),
            reload: None,
        }
    }

    fn tick(&mut self, now: Instant, hosts: &mut [SimulatedHost]) {
        self.ticks += 1;
        if self.params.is_steered {
            self.steer(hosts);
        }
        for (host, machine) in (0..).zip(hosts) {
            let shares_socket = machine.shares_socket();
            for slot in machine.slots().filter(|slot| *slot == Slot::First || !shares_socket) {
                self.tick_server(now, (host, slot), machine);
            }
        }
    }

    /// Simulates the daemon that steers the balancer, if that daemon runs. A reload in progress
    /// finishes even without the daemon.
    fn steer(&mut self, hosts: &[SimulatedHost]) {
        if let Some((_, weights)) = self.reload.take_if(|(at, _)| *at <= self.ticks) {
            for (key, server) in &mut self.servers {
                (server.agent_up, server.weight) =
                    (weights.contains_key(key), weights.get(key).copied().unwrap_or(Weight(0)));
            }
            return;
        }
        let is_daemon_running =
            |machine: &SimulatedHost| machine.daemon.is_some() && machine.suspended.is_none();
        if self.reload.is_some()
            || !self.ticks.is_multiple_of(POLL_TICKS)
            || !is_daemon_running(&hosts[self.params.host])
        {
            return;
        }
        for &(host, slot) in self.servers.keys() {
            let machine = &hosts[host];
            let instance =
                machine.instance(if machine.shares_socket() { machine.service.slot } else { slot });
            let response = match instance.agent_response {
                _ if !is_daemon_running(machine) => {
                    AgentCheckResponse::Unknown(AgentCheckState::Unreachable)
                }
                AgentResponse::Nothing => AgentCheckResponse::Unknown(AgentCheckState::Works),
                AgentResponse::Up => AgentCheckResponse::Up(instance.weight),
                AgentResponse::Drain => AgentCheckResponse::Up(Weight(0)),
                AgentResponse::Down | AgentResponse::Idle => AgentCheckResponse::Down,
            };
            let accepts_connections =
                instance.listens() || (machine.shares_socket() && machine.spare.listens());
            self.upstreams
                .entry((host, slot))
                .or_insert_with(|| UpstreamState::new(slot))
                .observe(&response, accepts_connections);
        }
        let desired_weights =
            weights(self.upstreams.iter().map(|(key, upstream)| (*key, upstream)));
        if self.servers.iter().any(|(key, server)| {
            server.agent_up.then_some(&server.weight) != desired_weights.get(key)
        }) {
            self.reload = Some((self.ticks + 1 + self.params.rng.below(6), desired_weights));
        }
    }

    fn tick_server(
        &mut self,
        now: Instant,
        (host, slot): (Host, Slot),
        machine: &mut SimulatedHost,
    ) {
        let runs_own_checks = !self.params.is_steered;
        let initial_state =
            || BackendState { agent_up: runs_own_checks, up: true, ..BackendState::default() };
        let server = self.servers.entry((host, slot)).or_insert_with(initial_state);
        server.maintained_until = server.maintained_until.filter(|until| *until > now);
        let daemon_responds = machine.daemon.is_some() && machine.suspended.is_none();
        let spare_responds =
            machine.shares_socket() && machine.spare.is_ready() && !machine.spare.is_hidden;
        let instance =
            machine.instance_mut(if machine.shares_socket() { machine.service.slot } else { slot });
        if runs_own_checks && daemon_responds && self.ticks.is_multiple_of(self.params.agent_ticks)
        {
            server.apply_agent_response(instance);
        }
        if runs_own_checks && self.ticks.is_multiple_of(self.params.check_ticks) {
            let passes_tcp_check = self.params.load.is_some() && instance.listens();
            server.check(instance.is_ready() || spare_responds || passes_tcp_check, &self.params);
        }
        if server.gets_traffic() {
            server.sessions = self.params.rng.below(3) as u32;
            instance.record_traffic();
        } else {
            server.sessions = server.sessions.saturating_sub(1);
        }
        server.sessions = server.sessions.max(instance.endless_connections());
    }

    fn status(&self, now: Instant, hosts: &[SimulatedHost]) -> BalancerStatus {
        let named_observation = |((host, slot), server): (&(Host, Slot), &BackendState)| {
            hosts.get(*host).map(|machine| {
                (slot.with_name(&machine.config.name), server.observation(now, &self.params))
            })
        };
        BalancerStatus::Seen(self.servers.iter().filter_map(named_observation).collect_map())
    }

    /// Chooses the server for the next request.
    fn choose(&mut self) -> Option<(Host, Slot)> {
        let mut total_weight = 0;
        for server in self.servers.values_mut().filter(|it| it.gets_traffic()) {
            server.credit += i64::from(server.weight.0);
            total_weight += i64::from(server.weight.0);
        }
        let (chosen, server) = self
            .servers
            .iter_mut()
            .filter(|(_, it)| it.gets_traffic())
            .max_by_key(|(_, it)| it.credit)?;
        server.credit -= total_weight;
        Some(*chosen)
    }

    /// Loads the configuration again, which resets the counters.
    pub(crate) fn reload(&mut self) {
        self.servers.values_mut().for_each(|it| it.requests = RequestCount::default());
    }

    /// Returns the instances to which the balancer sends.
    pub(super) fn targets(&self) -> impl Iterator<Item = (Host, Slot)> {
        self.servers
            .iter()
            .filter(|(_, server)| server.gets_traffic())
            .map(|(instance, _)| *instance)
    }

    /// Returns whether the balancer sends any request to a server.
    pub(crate) fn reaches(&self, server: (Host, Slot)) -> bool {
        self.servers.get(&server).is_some_and(|it| it.is_reached(&self.params))
    }

    /// Puts a server into maintenance, if the balancer knows it.
    fn maintain(&mut self, host: Host, until: Instant) -> bool {
        let Some(server) = self.servers.get_mut(&(host, Slot::First)) else { return false };
        server.maintained_until = server.maintained_until.max(Some(until));
        true
    }
}

impl World {
    /// Advances the balancer by one tick, and passes its status to the daemon if a poll is due.
    pub(crate) fn tick_balancer(&mut self) {
        self.send_requests();
        crate::invariants::dead_balancer::track_outage(self);
        let Some(balancer) = &mut self.balancer else { return };
        balancer.tick(self.now, &mut self.hosts);
        for ((host, slot), server) in &balancer.servers {
            let is_reached = server.is_reached(&balancer.params);
            self.checker.record_balancer_weight(
                self.now,
                (*host, *slot),
                is_reached.then_some(server.weight),
            );
            // nginx is lost with its machine, so its last weights no longer route any traffic.
            if is_reached
                && !(balancer.params.is_steered && self.hosts[balancer.params.host].is_lost)
            {
                self.checker.check_traffic_target(&self.hosts[*host], *host, *slot);
            }
            if server.gets_traffic() && server.weight < Weight::FULL {
                self.tally.record("canary");
            }
        }
        if self.now < balancer.params.unweighted_until {
            self.checker.check_no_canary();
        }
        let host = balancer.params.host;
        let is_poll_due = balancer.ticks.is_multiple_of(POLL_TICKS) && balancer.reload.is_none();
        let status = (is_poll_due && self.hosts[host].suspended.is_none())
            .then(|| balancer.status(self.now, &self.hosts));
        balancer
            .servers
            .values_mut()
            .filter(|_| is_poll_due)
            .for_each(|server| server.routes.clear());
        self.schedule_in(TICK, Event::BalancerTick);
        if let Some(status) = status {
            self.announce_site(host);
            self.feed(host, Input::Balancer(group(), BalancerEvent::Status(status)));
        }
    }

    /// Sends the requests of one tick.
    fn send_requests(&mut self) {
        if self.load().is_some_and(|load| load.is_late) {
            self.conditions.failing_release_had_all_traffic |= self.serves_only_failing_release();
        }
        let Some(balancer) = &mut self.balancer else { return };
        let Some(load) = balancer.params.load.clone() else { return };
        for _ in 0..load.rate {
            if !balancer.params.rng.chance(TICK.as_millis() as u64, 1_000) {
                continue;
            }
            let Some((host, slot)) = balancer.choose() else {
                self.checker.users.record(self.now, RequestResult::Failed);
                continue;
            };
            let machine = &self.hosts[host];
            // On a shared socket, whichever instance is ready takes the connection.
            let instances = [&machine.service, &machine.spare].into_iter();
            let accepting_instance = instances
                .filter(|it| machine.shares_socket() && !it.is_hidden)
                .min_by_key(|it| !it.is_ready());
            let service = accepting_instance.unwrap_or(machine.instance(slot));
            let route = if load.routes > 0 { balancer.params.rng.below(load.routes) } else { 0 };
            let result = load.serve(
                self.now,
                (host, service, route),
                (self.conditions, &self.catalog),
                &mut balancer.params.rng,
            );
            self.checker.users.record(self.now, result);
            let refused_count = u64::from(result == RequestResult::FailedByRelease && load.refuses);
            let failed_count = u64::from(result != RequestResult::Succeeded) - refused_count;
            let count = match result == RequestResult::FailedByRelease && load.hangs {
                true => Details { unanswered: 1, ..Details::default() }.into(),
                false => RequestCount {
                    refused: refused_count,
                    ..RequestCount::new(1 - failed_count, failed_count)
                },
            };
            let server = balancer.servers.entry((host, slot)).or_default();
            server.requests += count;
            let outcome = match (count.total(), failed_count, refused_count) {
                (0, ..) => RequestOutcome::Hung,
                (_, 1, _) => RequestOutcome::Error(500),
                (.., 1) => RequestOutcome::Error(404),
                _ => RequestOutcome::Served,
            };
            server.routes.extend((load.routes > 0).then(|| RouteCount {
                route: format!("POST /r{route}"),
                outcome,
                count: 1,
            }));
        }
    }

    /// Puts a server into maintenance. Returns whether a balancer knows it.
    pub(crate) fn start_balancer_maintenance(&mut self, host: Host, wait: Duration) -> bool {
        let until = self.now.after(wait);
        self.balancer.as_mut().is_some_and(|balancer| balancer.maintain(host, until))
    }
}
