//! Event loop and virtual time.

use core::any::Any;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId, NodeName, ReleaseId};
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::rng::Rng;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::membership::NodeAddress;
use baton_protocol::node::{Input, Node};
use baton_protocol::state::ReplicatedState;

use crate::engine::daemon_events::News;
use crate::engine::event::{Event, Host};
use crate::engine::queue::Queue;
use crate::faults::liar::Manner;
use crate::faults::triggered_actions::TriggeredAction;
use crate::host::balancer::Balancer;
use crate::host::follower::FollowerProcess;
use crate::host::simulated_host::SimulatedHost;
use crate::host::store::Catalog;
use crate::host::users::Surroundings;
use crate::invariants::Judge;
use crate::network::bulk::Bulk;
use crate::network::link::Net;
use crate::network::meter::Meter;
use crate::report::tally::Tally;
use crate::report::timeline::Timeline;
use crate::report::trace::Trace;
use crate::run::mesh::{EPOCH, Mesh, Voters, address};
use crate::run::shape::Shape;
use crate::run::source::Source;

/// State of the whole simulation.
pub(crate) struct World {
    pub(crate) now: Instant,
    pub(crate) rng: Rng,
    pub(crate) mesh: Mesh,
    pub(crate) hosts: Vec<SimulatedHost>,
    pub(crate) names: HashMap<NodeId, Host>,
    pub(crate) addresses: HashMap<NodeAddress, Host>,
    pub(crate) net: Net,
    pub(crate) catalog: Catalog,
    /// Chunks of each portion that a publisher has signed.
    pub(crate) portions: BTreeMap<ReleaseId, Arc<[ChunkRef]>>,
    pub(crate) trace: Trace,
    pub(crate) judge: Judge,
    pub(crate) triggered_actions: Vec<TriggeredAction>,
    pub(crate) balancer: Option<Balancer>,
    pub(crate) around: Surroundings,
    pub(crate) source: Source,
    pub(crate) followers: BTreeMap<Host, FollowerProcess>,
    /// Time until which the mesh's gates find no data.
    pub(crate) metrics_from: Instant,
    /// Time until which the site fails its probe on all hosts.
    pub(crate) site_up_from: Instant,
    pub(crate) queue: Queue,
    pub(crate) bulk: Bulk,
    pub(crate) shape: Shape,
    /// Nodes that never return.
    pub(crate) gone: BTreeMap<NodeId, NodeName>,
    /// Releases of which a copy was lost or has rotted.
    pub(crate) touched: BTreeSet<ReleaseId>,
    pub(crate) tally: Tally,
    /// Initial state of the log, if all hosts share one.
    pub(crate) state: Option<Arc<ReplicatedState>>,
    pub(crate) meter: Meter,
    pub(crate) timeline: Option<Timeline>,
    /// Last note of any host. News of a rollout that several hosts report is recorded once.
    pub(crate) said: String,
    spins: u32,
}

impl World {
    pub(crate) fn new(mut rng: Rng, shape: &Shape, loud: bool) -> Self {
        let mesh = Mesh::new(&mut rng);
        let mut voters = Voters::default();
        let machines: Vec<_> = (0..shape.hosts)
            .map(|host| {
                let config = mesh.config(host, &voters, shape, &mut rng);
                if host == 0 {
                    voters = Voters { as_of: LogIndex(1), hosts: [(config.node, host)].into() };
                }
                let mut machine = SimulatedHost::new(config, rng.below(1_000_000_000_000));
                machine.founds = host == 0;
                machine.service.has_stream = shape.streams.contains(&host);
                machine.spare.has_stream = machine.service.has_stream;
                machine.drift_ppm = shape.drift_ppm.get(host).copied().unwrap_or_default();
                machine.wall_ahead = shape.wall_ahead.get(host).copied().unwrap_or_default();
                machine
            })
            .collect();
        let names =
            (0..).zip(&machines).map(|(host, machine)| (machine.config.node, host)).collect();
        Self {
            now: Instant::ZERO,
            rng,
            mesh,
            hosts: machines,
            names,
            addresses: (0..shape.hosts).map(|host| (address(host), host)).collect(),
            net: Net::new(shape.latency),
            catalog: Catalog::new(),
            portions: BTreeMap::new(),
            trace: Trace::new(loud),
            judge: Judge::default(),
            triggered_actions: Vec::new(),
            balancer: shape.balancer.clone().map(Balancer::new),
            around: Surroundings::default(),
            source: Source::default(),
            followers: BTreeMap::new(),
            metrics_from: Instant::ZERO,
            site_up_from: Instant::ZERO,
            queue: Queue::default(),
            bulk: Bulk::default(),
            shape: shape.clone(),
            gone: BTreeMap::new(),
            touched: BTreeSet::new(),
            tally: Tally::default(),
            state: None,
            meter: Meter::default(),
            timeline: None,
            said: String::new(),
            spins: 0,
        }
    }

    pub(crate) fn at(&mut self, at: Instant, event: Event) {
        self.queue.put(at.max(self.now), event);
    }

    pub(crate) fn after(&mut self, delay: Duration, event: Event) {
        self.at(self.now.after(delay), event);
    }

    pub(crate) fn note(&mut self, text: &str) {
        self.trace.note(self.now, text);
    }

    /// Returns the next event, or `None` if nothing will ever happen again.
    pub(crate) fn pop(&mut self) -> Option<Event> {
        let next = self.queue.take();
        self.reach(next)
    }

    /// Returns the next event, if it happens at `end` or before.
    pub(crate) fn pop_until(&mut self, end: Instant) -> Option<Event> {
        let next = self.queue.take_until(end);
        self.reach(next)
    }

    fn reach(&mut self, next: Option<(Instant, Event)>) -> Option<Event> {
        let (at, event) = next?;
        self.go_to(at);
        Some(event)
    }

    pub(crate) fn go_to(&mut self, at: Instant) {
        self.now = at;
        self.judge.now = at;
    }

    /// Returns a random time up to `max`.
    pub(crate) fn within(&mut self, max: Duration) -> Duration {
        let micros = u64::try_from(max.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(self.rng.below(micros.max(1)))
    }

    /// Returns how long a step of a service takes, at least `least`.
    pub(crate) fn pace(&mut self, least: Duration, spread: Duration) -> Duration {
        let spread = spread / self.shape.brisk;
        least + if self.shape.even { spread / 2 } else { self.within(spread) }
    }

    pub(crate) fn alive(&self) -> Vec<Host> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].daemon.is_some()).collect()
    }

    /// Returns the host whose daemon considers itself the leader.
    pub(crate) fn leader(&self) -> Option<Host> {
        let leads = |host: &Host| self.hosts[*host].daemon.as_ref().is_some_and(Node::is_leader);
        (0..self.hosts.len()).find(leads)
    }

    /// Handles an event. The scenario handles `Director` itself.
    pub(crate) fn happen(&mut self, event: Event) {
        let of_network = matches!(event, Event::Fault(_) | Event::Heal { .. } | Event::Clog { .. });
        self.let_happen(event);
        if of_network {
            self.note_ways();
        }
    }

    fn let_happen(&mut self, event: Event) {
        match event {
            Event::News(host, news) => {
                if let Some(input) = self.heard(host, news) {
                    self.feed(host, input);
                }
            }
            Event::Dialled { host, daemon_run, address } => self.dialled(host, daemon_run, address),
            Event::Read { host, release } => self.read(host, release),
            Event::Cut { conn } => self.cut(conn),
            Event::KeepAlive { conn } if self.net.is_held(conn) => self.cut(conn),
            Event::Flow { version } if self.bulk.is_current(version) => self.flow(),
            Event::Corrupt { conn, from, to, object, index } => {
                self.corrupt(conn, [from, to], object, index);
            }
            Event::HookEnded { host, slot, daemon_run, hook } => {
                self.hook_ended(host, slot, daemon_run, hook)
            }
            Event::Service { host, process, step } => self.service_step(host, process, step),
            Event::ShutdownStep { host, slot, daemon_run, input } => {
                self.end_shutdown_step(host, slot, daemon_run, input)
            }
            Event::Follower { host, run, answer } => self.wake_follower(host, run, *answer),
            Event::TaskEnds { host, permit } => self.task_ends(host, permit),
            Event::TaskFound { host, permit } => self.task_found(host, permit),
            Event::JobEnds { host, id } => self.job_ends(host, id),
            Event::JobFound { host, id } => self.job_found(host, id),
            Event::Measured(progress) => self.measured(*progress),
            Event::Probe { host, daemon_run } => self.probe(host, daemon_run),
            Event::Fault(fault) => self.inflict(*fault),
            Event::Restart { host } => self.start(host),
            Event::Reborn { host } => self.reborn(host),
            Event::Restore { host, disk } => self.restore(host, *disk),
            Event::ClockRight { host, by_seconds } => self.hosts[host].wall_ahead -= by_seconds,
            Event::Over { host, effect } => self.over(host, effect),
            Event::Flap { host, left } => {
                self.flap(host, left);
            }
            Event::Flood { host, lie } => self.flood(host, lie),
            Event::Heal { ways } => self.heal(&ways),
            Event::Clog { way } => self.partition(&[way]),
            Event::Operate { host, operation, tries } => self.operate(host, *operation, tries),
            Event::Balancer => self.balance(),
            Event::KeepAlive { .. } | Event::Flow { .. } | Event::Director => {}
        }
    }

    /// Passes an input to a daemon, unless that has restarted since.
    pub(crate) fn tell(&mut self, host: Host, daemon_run: u64, input: Input) {
        if self.hosts[host].daemon_run == daemon_run {
            self.feed(host, input);
        }
    }

    /// Passes an input to a daemon, and carries out its outputs. Only `parallel` also drives daemons, in large meshes
    /// without faults.
    pub(crate) fn feed(&mut self, host: Host, input: Input) {
        if self.waits(host, &input) {
            return;
        }
        let machine = &mut self.hosts[host];
        let local = machine.local(self.now);
        let Some(daemon) = &mut machine.daemon else { return };
        let lies = machine.liar.as_ref().is_some_and(|liar| liar.manner == Manner::Orders);
        let lies = lies && !mutant::is_any_active();
        if lies {
            mutant::set(Some(Mutant::AuthorsUnchecked));
        }
        let handled = catch_unwind(AssertUnwindSafe(|| daemon.handle(local, input)));
        if lies {
            mutant::set(None);
        }
        if let Err(panic) = handled {
            machine.daemon = None;
            let reason = panic_text(panic.as_ref());
            return self.judge.fail(&format!("host {host} panics: {reason}"));
        }
        self.judge.follow(self.now, &self.hosts, host);
        while let Some(output) = self.hosts[host].daemon.as_mut().and_then(Node::poll_output) {
            self.perform(host, output);
        }
        let wake = self.hosts[host].daemon.as_ref().and_then(Node::poll_timeout);
        self.plan_wake(host, wake);
        let Self { judge, hosts, now, trace, .. } = self;
        judge.look(*now, hosts, host, trace);
        let moments = self.judge.moments();
        let sprung = !moments.is_empty();
        for moment in moments {
            self.spring(moment);
        }
        if sprung {
            self.note_ways();
        }
    }

    /// Tells the judge which directions are blocked. Call this after every possible change.
    fn note_ways(&mut self) {
        let all = 0..self.hosts.len();
        let ways = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
        let blocked = ways.filter(|(from, to)| self.net.is_blocked(*from, *to)).collect_set();
        self.judge.ways(blocked);
    }

    /// Schedules the next wake-up of the daemon of `host`, by its own clock.
    pub(crate) fn plan_wake(&mut self, host: Host, due: Option<Instant>) {
        let machine = &mut self.hosts[host];
        let Some(due) = due else { return };
        let mut due = machine.global(due);
        if due <= self.now {
            // The daemon has just handled what is due, and would spin.
            self.spins += 1;
            due = self.now.after(Duration::from_millis(1));
            if self.spins > 100_000 {
                self.judge.fail("a node wants to be woken in the past, for ever");
            }
        }
        let due = self.queue.when(due);
        if machine.wake_at.is_some_and(|at| at <= due && at > self.now) {
            return;
        }
        machine.wake_at = Some(due);
        let daemon_run = machine.daemon_run;
        self.at(due, Event::News(host, News::Wake { daemon_run }));
    }

    pub(crate) fn wall_clock(&self, host: Host) -> UnixTime {
        let right = EPOCH + self.now.as_micros() / 1_000_000;
        UnixTime(right.saturating_add_signed(self.hosts[host].wall_ahead))
    }
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_else(|| "without words".to_owned())
}
