//! Model of a load balancer beside one host. It uses its own health checks and each agent's last answer, and an
//! operator can put a server into maintenance. The daemon beside it reads its status. A steered balancer, such as nginx, learns
//! nothing by itself: it changes only by a reload, which that daemon causes, and during which there is no reading.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_protocol::node::Input;
use baton_rollout::agent::balancer::{
    AgentCheckState, BackendServer as Seen, BalancerStatus, Weighting,
};
use baton_rollout::agent::request_counts::{Details, RequestCount};
use baton_rollout::agent::routes::{RequestOutcome, RouteCount};
use baton_rollout::agent::upstream_selection::{AgentCheckResponse, UpstreamState, weights};
use baton_rollout::cluster::canary::Weight;
use baton_rollout::slot::Slot;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::service::{AgentAnswer, Service};
use crate::host::simulated_host::SimulatedHost;
use crate::host::users::{Load, Served};
use crate::run::mesh::group;
use crate::run::shape::Shape;

/// Tick of the balancer. Its intervals are multiples of this.
const TICK: Duration = Duration::from_millis(250);

/// Ticks between two readings by the daemon, as often as the real daemon reads.
const LOOK_TICKS: u64 = 2;

#[derive(Clone, Debug)]
pub(crate) struct Traits {
    /// Host beside which the balancer runs.
    pub(crate) host: Host,
    agent_ticks: u64,
    check_ticks: u64,
    rise: u32,
    fall: u32,
    /// Whether the daemon beside the balancer asks and checks the servers.
    pub(crate) is_steered: bool,
    /// Whether a cookie binds clients to their server.
    pub(crate) sticky: bool,
    /// Time until which the balancer ignores weights. An operator then corrects its configuration.
    pub(crate) unweighted_until: Instant,
    /// Requests of the users, if the balancer counts them. Its own check then only connects, as in a backend that baton writes.
    pub(crate) load: Option<Load>,
    rng: Rng,
}

impl Traits {
    /// Returns a balancer with the defaults of HAProxy: it checks, and asks the agents, every 2 s.
    pub(crate) fn haproxy(host: Host, load: Option<Load>, seed: u64) -> Self {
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

    /// Draws a balancer for half of the seeds. It has its own generator, so that the rest of the run stays the same
    /// with and without a balancer.
    pub(crate) fn drawn(seed: u64, shape: &Shape) -> Option<Self> {
        let mut rng = Rng::new(seed ^ 0x6261_6c61_6e63_6572);
        let host = match shape.witness {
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

pub(crate) struct Balancer {
    traits: Traits,
    ticks: u64,
    servers: BTreeMap<(Host, Slot), Server>,
    lanes: BTreeMap<(Host, Slot), UpstreamState>,
    /// Tick at which a steered balancer has loaded these weights.
    reload: Option<(u64, Weights)>,
}

#[derive(Default)]
struct Server {
    /// Weight that the agent named last. It stays as it is while the agent answers nothing.
    weight: Weight,
    agent_up: bool,
    up: bool,
    /// Consecutive checks that contradict `up`.
    against: u32,
    sessions: u32,
    requests: RequestCount,
    /// Requests since the last reading.
    routes: Vec<RouteCount>,
    /// Claim to the next request, for a weighted round robin.
    credit: i64,
    maintained_until: Option<Instant>,
}

impl Server {
    fn is_up(&self) -> bool {
        self.up && self.agent_up && self.maintained_until.is_none()
    }

    fn sends(&self) -> bool {
        self.is_up() && self.weight > Weight(0)
    }

    /// Returns whether any client gets to the server, if only one with a cookie.
    fn is_reached(&self, traits: &Traits) -> bool {
        self.sends() || (traits.sticky && self.is_up())
    }

    fn receive(&mut self, service: &Service) {
        match service.answer {
            AgentAnswer::Nothing => {}
            AgentAnswer::Up => (self.agent_up, self.weight) = (true, service.weight),
            AgentAnswer::Drain => (self.agent_up, self.weight) = (true, Weight(0)),
            AgentAnswer::Down => self.agent_up = false,
            AgentAnswer::Idle => (self.agent_up, self.weight) = (false, Weight(0)),
        }
    }

    fn check(&mut self, passes: bool, traits: &Traits) {
        self.against = if passes == self.up { 0 } else { self.against + 1 };
        let needed = if passes { traits.rise } else { traits.fall };
        if self.against >= needed {
            (self.up, self.against) = (passes, 0);
        }
    }

    fn seen(&self, now: Instant, traits: &Traits) -> Seen {
        let state = match (self.maintained_until, self.up && self.agent_up) {
            (Some(_), _) => "MAINT",
            (None, true) => "UP",
            (None, false) => "DOWN",
        };
        let weighting = match now < traits.unweighted_until {
            true => Weighting::Ignored { algorithm: "leastconn".to_owned() },
            false => Weighting::Exact(self.weight),
        };
        let (sends, sticky) = (self.sends(), traits.sticky && self.is_up());
        Seen {
            sends,
            sticky,
            fails_check: !self.up,
            weighting,
            sessions: self.sessions,
            requests: traits.load.as_ref().map(|_| self.requests),
            routes: traits
                .load
                .as_ref()
                .filter(|load| load.routes > 0)
                .map(|_| self.routes.clone()),
            state: state.to_owned(),
            ..Seen::up()
        }
    }
}

impl Balancer {
    pub(crate) fn new(traits: Traits) -> Self {
        Self { traits, ticks: 0, servers: BTreeMap::new(), lanes: BTreeMap::new(), reload: None }
    }

    fn tick(&mut self, now: Instant, hosts: &mut [SimulatedHost]) {
        self.ticks += 1;
        if self.traits.is_steered {
            self.steer(hosts);
        }
        for (host, machine) in (0..).zip(hosts) {
            let shares_socket = machine.shares_socket();
            for slot in machine.slots().filter(|slot| *slot == Slot::First || !shares_socket) {
                self.tick_server(now, (host, slot), machine);
            }
        }
    }

    /// Does what the daemon beside a steered balancer does, if it runs. A reload that has begun ends without it.
    fn steer(&mut self, hosts: &[SimulatedHost]) {
        if let Some((_, weights)) = self.reload.take_if(|(at, _)| *at <= self.ticks) {
            for (key, server) in &mut self.servers {
                (server.agent_up, server.weight) =
                    (weights.contains_key(key), weights.get(key).copied().unwrap_or(Weight(0)));
            }
            return;
        }
        let runs = |machine: &SimulatedHost| machine.daemon.is_some() && machine.stopped.is_none();
        if self.reload.is_some()
            || !self.ticks.is_multiple_of(LOOK_TICKS)
            || !runs(&hosts[self.traits.host])
        {
            return;
        }
        for &(host, slot) in self.servers.keys() {
            let machine = &hosts[host];
            let instance =
                machine.instance(if machine.shares_socket() { machine.service.slot } else { slot });
            let answer = match instance.answer {
                _ if !runs(machine) => AgentCheckResponse::Unknown(AgentCheckState::Unreachable),
                AgentAnswer::Nothing => AgentCheckResponse::Unknown(AgentCheckState::Works),
                AgentAnswer::Up => AgentCheckResponse::Up(instance.weight),
                AgentAnswer::Drain => AgentCheckResponse::Up(Weight(0)),
                AgentAnswer::Down | AgentAnswer::Idle => AgentCheckResponse::Down,
            };
            let accepts =
                instance.listens() || (machine.shares_socket() && machine.spare.listens());
            self.lanes
                .entry((host, slot))
                .or_insert_with(|| UpstreamState::new(slot))
                .observe(&answer, accepts);
        }
        let wanted = weights(self.lanes.iter().map(|(key, lane)| (*key, lane)));
        if self.servers.iter().any(|(key, it)| it.agent_up.then_some(&it.weight) != wanted.get(key))
        {
            self.reload = Some((self.ticks + 1 + self.traits.rng.below(6), wanted));
        }
    }

    fn tick_server(
        &mut self,
        now: Instant,
        (host, slot): (Host, Slot),
        machine: &mut SimulatedHost,
    ) {
        let asks = !self.traits.is_steered;
        let fresh = || Server { agent_up: asks, up: true, ..Server::default() };
        let server = self.servers.entry((host, slot)).or_insert_with(fresh);
        server.maintained_until = server.maintained_until.filter(|until| *until > now);
        let answers = machine.daemon.is_some() && machine.stopped.is_none();
        let spare_answers =
            machine.shares_socket() && machine.spare.is_ready() && !machine.spare.is_hidden;
        let instance =
            machine.instance_mut(if machine.shares_socket() { machine.service.slot } else { slot });
        if asks && answers && self.ticks.is_multiple_of(self.traits.agent_ticks) {
            server.receive(instance);
        }
        if asks && self.ticks.is_multiple_of(self.traits.check_ticks) {
            let connects = self.traits.load.is_some() && instance.listens();
            server.check(instance.is_ready() || spare_answers || connects, &self.traits);
        }
        if server.sends() {
            server.sessions = self.traits.rng.below(3) as u32;
            instance.sent_to();
        } else {
            server.sessions = server.sessions.saturating_sub(1);
        }
        server.sessions = server.sessions.max(instance.streams());
    }

    fn status(&self, now: Instant, hosts: &[SimulatedHost]) -> BalancerStatus {
        let named = |((host, slot), server): (&(Host, Slot), &Server)| {
            hosts.get(*host).map(|machine| {
                (slot.with_name(&machine.config.name), server.seen(now, &self.traits))
            })
        };
        BalancerStatus::Seen(self.servers.iter().filter_map(named).collect_map())
    }

    /// Chooses the server for the next request.
    fn choose(&mut self) -> Option<(Host, Slot)> {
        let mut all = 0;
        for server in self.servers.values_mut().filter(|it| it.sends()) {
            server.credit += i64::from(server.weight.0);
            all += i64::from(server.weight.0);
        }
        let (chosen, server) =
            self.servers.iter_mut().filter(|(_, it)| it.sends()).max_by_key(|(_, it)| it.credit)?;
        server.credit -= all;
        Some(*chosen)
    }

    /// Loads the configuration again, which resets the counters.
    pub(crate) fn reload(&mut self) {
        self.servers.values_mut().for_each(|it| it.requests = RequestCount::default());
    }

    /// Returns the instances to which the balancer sends.
    pub(super) fn targets(&self) -> impl Iterator<Item = (Host, Slot)> {
        self.servers.iter().filter(|(_, server)| server.sends()).map(|(instance, _)| *instance)
    }

    /// Returns whether the balancer sends any request to a server.
    pub(crate) fn reaches(&self, server: (Host, Slot)) -> bool {
        self.servers.get(&server).is_some_and(|it| it.is_reached(&self.traits))
    }

    /// Puts a server into maintenance, if the balancer knows it.
    fn maintain(&mut self, host: Host, until: Instant) -> bool {
        let Some(server) = self.servers.get_mut(&(host, Slot::First)) else { return false };
        server.maintained_until = server.maintained_until.max(Some(until));
        true
    }
}

impl World {
    /// Advances the balancer by one tick, and passes a reading to the daemon if one is due.
    pub(crate) fn balance(&mut self) {
        self.send_requests();
        crate::invariants::dead_balancer::follow(self);
        let Some(balancer) = &mut self.balancer else { return };
        balancer.tick(self.now, &mut self.hosts);
        for ((host, slot), server) in &balancer.servers {
            let is_reached = server.is_reached(&balancer.traits);
            self.judge.balanced(self.now, (*host, *slot), is_reached.then_some(server.weight));
            // nginx is lost with its machine, and nobody follows its last weights.
            if is_reached && !(balancer.traits.is_steered && self.hosts[balancer.traits.host].lost)
            {
                self.judge.reached(&self.hosts[*host], *host, *slot);
            }
            if server.sends() && server.weight < Weight::FULL {
                self.tally.happened("canary");
            }
        }
        if self.now < balancer.traits.unweighted_until {
            self.judge.ignores_weights();
        }
        let host = balancer.traits.host;
        let looks = balancer.ticks.is_multiple_of(LOOK_TICKS) && balancer.reload.is_none();
        let status = (looks && self.hosts[host].stopped.is_none())
            .then(|| balancer.status(self.now, &self.hosts));
        balancer.servers.values_mut().filter(|_| looks).for_each(|server| server.routes.clear());
        self.after(TICK, Event::Balancer);
        if let Some(status) = status {
            self.announce_site(host);
            self.feed(host, Input::Balancer(group(), status));
        }
    }

    /// Sends the requests of one tick.
    fn send_requests(&mut self) {
        if self.load().is_some_and(|load| load.is_late) {
            self.around.has_been_alone |= self.only_errs();
        }
        let Some(balancer) = &mut self.balancer else { return };
        let Some(load) = balancer.traits.load.clone() else { return };
        for _ in 0..load.rate {
            if !balancer.traits.rng.chance(TICK.as_millis() as u64, 1_000) {
                continue;
            }
            let Some((host, slot)) = balancer.choose() else {
                self.judge.users.note(self.now, Served::Failed);
                continue;
            };
            let machine = &self.hosts[host];
            // On a shared socket, whichever instance is ready takes the connection.
            let both = [&machine.service, &machine.spare].into_iter();
            let shared = both
                .filter(|it| machine.shares_socket() && !it.is_hidden)
                .min_by_key(|it| !it.is_ready());
            let service = shared.unwrap_or(machine.instance(slot));
            let route = if load.routes > 0 { balancer.traits.rng.below(load.routes) } else { 0 };
            let served = load.serve(
                self.now,
                (host, service, route),
                (self.around, &self.catalog),
                &mut balancer.traits.rng,
            );
            self.judge.users.note(self.now, served);
            let refused = u64::from(served == Served::FailedByRelease && load.refuses);
            let failed = u64::from(served != Served::Well) - refused;
            let count = match served == Served::FailedByRelease && load.hangs {
                true => Details { unanswered: 1, ..Details::default() }.into(),
                false => RequestCount { refused, ..RequestCount::new(1 - failed, failed) },
            };
            let server = balancer.servers.entry((host, slot)).or_default();
            server.requests += count;
            let outcome = match (count.total(), failed, refused) {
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
    pub(crate) fn maintain(&mut self, host: Host, wait: Duration) -> bool {
        let until = self.now.after(wait);
        self.balancer.as_mut().is_some_and(|balancer| balancer.maintain(host, until))
    }
}
