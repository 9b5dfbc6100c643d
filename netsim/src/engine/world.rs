//! `World` holds the state of the whole simulation. This file has its event loop and virtual time,
//! and passes inputs to the daemons.

use core::any::Any;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId, NodeName, ReleaseId, VoterId};
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::rng::Rng;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::membership::NodeAddress;
use baton_protocol::node::{Input, Node};
use baton_protocol::state::ReplicatedState;

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::queue::EventQueue;
use crate::faults::liar::LiarBehavior;
use crate::faults::triggered_actions::TriggeredAction;
use crate::host::balancer::SimulatedBalancer;
use crate::host::follower::FollowerProcess;
use crate::host::simulated_host::SimulatedHost;
use crate::host::store::Catalog;
use crate::host::users::ExternalConditions;
use crate::invariants::InvariantChecker;
use crate::network::bulk::BulkTransfers;
use crate::network::link::SimulatedNetwork;
use crate::network::meter::TrafficMeter;
use crate::report::tally::SimulationTally;
use crate::report::timeline::Timeline;
use crate::report::trace::Trace;
use crate::run::mesh::{EPOCH, MeshFixture, TokenVoters, address};
use crate::run::shape::MeshShape;
use crate::run::source::SimulatedBranch;

pub(crate) struct World {
    pub(crate) now: Instant,
    pub(crate) rng: Rng,
    pub(crate) mesh: MeshFixture,
    pub(crate) hosts: Vec<SimulatedHost>,
    pub(crate) host_by_node: HashMap<NodeId, Host>,
    pub(crate) addresses: HashMap<NodeAddress, Host>,
    pub(crate) net: SimulatedNetwork,
    pub(crate) catalog: Catalog,
    /// Chunks of each portion (a part of a release that is sent ahead) that a publisher has signed.
    pub(crate) portions: BTreeMap<ReleaseId, Arc<[ChunkRef]>>,
    pub(crate) trace: Trace,
    pub(crate) checker: InvariantChecker,
    pub(crate) triggered_actions: Vec<TriggeredAction>,
    pub(crate) balancer: Option<SimulatedBalancer>,
    pub(crate) conditions: ExternalConditions,
    pub(crate) source: SimulatedBranch,
    pub(crate) followers: BTreeMap<Host, FollowerProcess>,
    /// Until this time, gates find no metrics.
    pub(crate) metrics_missing_until: Instant,
    /// Until this time, the site of files fails its probe on all hosts.
    pub(crate) site_down_until: Instant,
    pub(crate) queue: EventQueue,
    pub(crate) bulk: BulkTransfers,
    pub(crate) shape: MeshShape,
    /// Nodes that never return.
    pub(crate) lost_nodes: BTreeMap<NodeId, NodeName>,
    /// Voters whose state was damaged.
    pub(crate) lost_voters: BTreeSet<VoterId>,
    /// Releases of which a copy was lost or corrupted.
    pub(crate) damaged_releases: BTreeSet<ReleaseId>,
    pub(crate) tally: SimulationTally,
    /// Initial state of the log, if all hosts share one.
    pub(crate) shared_initial_state: Option<Arc<ReplicatedState>>,
    pub(crate) meter: TrafficMeter,
    pub(crate) timeline: Option<Timeline>,
    /// Last diagnostic of any host, so that a rollout change that several hosts report is traced
    /// only once.
    pub(crate) last_diagnostic: String,
    /// Number of times that a daemon asked to be woken in the past.
    past_wake_up_count: u32,
}

impl World {
    pub(crate) fn new(mut rng: Rng, shape: &MeshShape, verbose: bool) -> Self {
        let mesh = MeshFixture::new(&mut rng);
        let mut voters = TokenVoters::default();
        let machines: Vec<_> = (0..shape.hosts)
            .map(|host| {
                let config = mesh.config(host, &voters, shape, &mut rng);
                if host == 0 {
                    voters =
                        TokenVoters { as_of: LogIndex(1), hosts: [(config.node, host)].into() };
                }
                let mut machine = SimulatedHost::new(config, rng.below(1_000_000_000_000));
                machine.is_founder = host == 0;
                machine.service.has_stream = shape.hosts_with_stream.contains(&host);
                machine.spare.has_stream = machine.service.has_stream;
                machine.drift_ppm = shape.drift_ppm.get(host).copied().unwrap_or_default();
                machine.wall_clock_offset =
                    shape.wall_clock_offsets.get(host).copied().unwrap_or_default();
                machine
            })
            .collect();
        let host_by_node =
            (0..).zip(&machines).map(|(host, machine)| (machine.config.node, host)).collect();
        Self {
            now: Instant::ZERO,
            rng,
            mesh,
            hosts: machines,
            host_by_node,
            addresses: (0..shape.hosts).map(|host| (address(host), host)).collect(),
            net: SimulatedNetwork::new(shape.latency),
            catalog: Catalog::new(),
            portions: BTreeMap::new(),
            trace: Trace::new(verbose),
            checker: InvariantChecker::default(),
            triggered_actions: Vec::new(),
            balancer: shape.balancer.clone().map(SimulatedBalancer::new),
            conditions: ExternalConditions::default(),
            source: SimulatedBranch::default(),
            followers: BTreeMap::new(),
            metrics_missing_until: Instant::ZERO,
            site_down_until: Instant::ZERO,
            queue: EventQueue::default(),
            bulk: BulkTransfers::default(),
            shape: shape.clone(),
            lost_nodes: BTreeMap::new(),
            lost_voters: BTreeSet::new(),
            damaged_releases: BTreeSet::new(),
            tally: SimulationTally::default(),
            shared_initial_state: None,
            meter: TrafficMeter::default(),
            timeline: None,
            last_diagnostic: String::new(),
            past_wake_up_count: 0,
        }
    }

    pub(crate) fn schedule_at(&mut self, at: Instant, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    pub(crate) fn schedule_in(&mut self, delay: Duration, event: Event) {
        self.schedule_at(self.now.after(delay), event);
    }

    pub(crate) fn note(&mut self, text: &str) {
        self.trace.note(self.now, text);
    }

    /// Returns the next event, or `None` if nothing will ever happen again.
    pub(crate) fn pop(&mut self) -> Option<Event> {
        let next = self.queue.pop();
        self.advance_to_event(next)
    }

    /// Returns the next event, if it happens at `end` or before.
    pub(crate) fn pop_until(&mut self, end: Instant) -> Option<Event> {
        let next = self.queue.pop_until(end);
        self.advance_to_event(next)
    }

    fn advance_to_event(&mut self, next: Option<(Instant, Event)>) -> Option<Event> {
        let (at, event) = next?;
        self.set_time(at);
        Some(event)
    }

    pub(crate) fn set_time(&mut self, at: Instant) {
        self.now = at;
        self.checker.now = at;
    }

    /// Returns a random duration up to `max`.
    pub(crate) fn random_up_to(&mut self, max: Duration) -> Duration {
        let micros = u64::try_from(max.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(self.rng.below(micros.max(1)))
    }

    /// Returns how long a step of a service takes: `minimum`, plus a part of `spread`.
    pub(crate) fn step_duration(&mut self, minimum: Duration, spread: Duration) -> Duration {
        let spread = spread / self.shape.speedup;
        minimum + if self.shape.has_uniform_timing { spread / 2 } else { self.random_up_to(spread) }
    }

    pub(crate) fn alive(&self) -> Vec<Host> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].daemon.is_some()).collect()
    }

    /// Returns the host whose daemon considers itself the leader.
    pub(crate) fn leader(&self) -> Option<Host> {
        let leads = |host: &Host| self.hosts[*host].daemon.as_ref().is_some_and(Node::is_leader);
        (0..self.hosts.len()).find(leads)
    }

    /// Handles an event. The caller handles `Event::DriverPoll` itself.
    pub(crate) fn handle_event(&mut self, event: Event) {
        let may_change_network =
            matches!(event, Event::Fault(_) | Event::Unblock { .. } | Event::Block { .. });
        self.dispatch_event(event);
        if may_change_network {
            self.record_blocked_directions();
        }
    }

    fn dispatch_event(&mut self, event: Event) {
        match event {
            Event::Daemon(host, daemon_event) => {
                if let Some(input) = self.daemon_input(host, daemon_event) {
                    self.feed(host, input);
                }
            }
            Event::DialFinished { host, daemon_run, address } => {
                self.finish_dial(host, daemon_run, address)
            }
            Event::ReleaseRead { host, release } => self.finish_reading(host, release),
            Event::Cut { conn } => self.cut(conn),
            Event::KeepAlive { conn } if self.net.is_conn_blocked(conn) => self.cut(conn),
            Event::AdvanceTransfers { version } if self.bulk.is_current(version) => {
                self.advance_transfers()
            }
            Event::CorruptChunkArrives { conn, from, to, object, chunks } => {
                self.deliver_corrupt_chunk(conn, [from, to], object, chunks);
            }
            Event::HookEnded { host, slot, daemon_run, hook } => {
                self.hook_ended(host, slot, daemon_run, hook)
            }
            Event::Service { host, process, step } => self.service_step(host, process, step),
            Event::ShutdownStep { host, slot, daemon_run, input } => {
                self.end_shutdown_step(host, slot, daemon_run, input)
            }
            Event::Follower { host, follower_run: run, response: answer } => {
                self.wake_follower(host, run, *answer)
            }
            Event::TaskEnds { host, permit } => self.finish_task(host, permit),
            Event::TaskFound { host, permit } => self.report_found_task(host, permit),
            Event::JobEnds { host, id } => self.finish_job(host, id),
            Event::JobFound { host, id } => self.report_found_job(host, id),
            Event::Measured(progress) => self.finish_measurement(*progress),
            Event::Probe { host, daemon_run } => self.probe(host, daemon_run),
            Event::Fault(fault) => self.inject_fault(*fault),
            Event::Restart { host } => self.start(host),
            Event::RejoinAsNewNode { host } => self.rejoin_as_new_node(host),
            Event::Restore { host, disk } => self.restore(host, *disk),
            Event::CorrectClock { host, by_seconds } => {
                self.hosts[host].wall_clock_offset -= by_seconds
            }
            Event::EffectEnds { host, effect } => self.end_effect(host, effect),
            Event::Flap { host, crashes_left: left } => {
                self.flap(host, left);
            }
            Event::Flood { host, lie_number: lie } => self.send_next_burst(host, lie),
            Event::Unblock { directions: ways } => self.heal(&ways),
            Event::Block { direction: way } => self.partition(&[way]),
            Event::OperatorRequest { host, operation, tries } => {
                self.send_operator_request(host, *operation, tries)
            }
            Event::BalancerTick => self.tick_balancer(),
            Event::KeepAlive { .. } | Event::AdvanceTransfers { .. } | Event::DriverPoll => {}
        }
    }

    /// Passes an input to a daemon, unless the daemon has restarted since `daemon_run`.
    pub(crate) fn feed_if_current(&mut self, host: Host, daemon_run: u64, input: Input) {
        if self.hosts[host].daemon_run == daemon_run {
            self.feed(host, input);
        }
    }

    /// Passes an input to a daemon, and carries out its outputs. The only other code that drives
    /// daemons is `parallel`, for large meshes without faults.
    pub(crate) fn feed(&mut self, host: Host, input: Input) {
        if self.queue_if_suspended(host, &input) {
            return;
        }
        let machine = &mut self.hosts[host];
        let local_now = machine.local_time(self.now);
        let Some(daemon) = &mut machine.daemon else { return };
        // A member that forges commands also accepts those of others. A mutant (a deliberate bug)
        // simulates this, unless the run already tests another one.
        let forges_commands =
            machine.liar.as_ref().is_some_and(|liar| liar.behavior == LiarBehavior::Orders);
        let skips_author_checks = forges_commands && !mutant::is_any_active();
        if skips_author_checks {
            mutant::set(Some(Mutant::AuthorsUnchecked));
        }
        let result = catch_unwind(AssertUnwindSafe(|| daemon.handle(local_now, input)));
        if skips_author_checks {
            mutant::set(None);
        }
        if let Err(panic) = result {
            machine.daemon = None;
            let reason = panic_message(panic.as_ref());
            return self.checker.fail(&format!("host {host} panics: {reason}"));
        }
        self.checker.follow_log(self.now, &self.hosts, host);
        while let Some(output) = self.hosts[host].daemon.as_mut().and_then(Node::poll_output) {
            self.apply_output(host, output);
        }
        let wake_at = self.hosts[host].daemon.as_ref().and_then(Node::poll_timeout);
        self.schedule_wake(host, wake_at);
        let Self { checker, hosts, now, trace, .. } = self;
        checker.check_host(*now, hosts, host, trace);
        let trigger_events = self.checker.take_trigger_events();
        let has_trigger_events = !trigger_events.is_empty();
        for trigger_event in trigger_events {
            self.fire_triggers(trigger_event);
        }
        if has_trigger_events {
            self.record_blocked_directions();
        }
    }

    /// Reports the blocked directions to the checker. Call this after everything that may change
    /// them.
    fn record_blocked_directions(&mut self) {
        let all_hosts = 0..self.hosts.len();
        let directions =
            all_hosts.clone().flat_map(|from| all_hosts.clone().map(move |to| (from, to)));
        let blocked = directions.filter(|(from, to)| self.net.is_blocked(*from, *to)).collect_set();
        self.checker.set_blocked_directions(blocked);
    }

    /// Schedules the next wake-up of the daemon of `host`, by its own clock.
    pub(crate) fn schedule_wake(&mut self, host: Host, due: Option<Instant>) {
        let machine = &mut self.hosts[host];
        let Some(due) = due else { return };
        let mut due = machine.virtual_time(due);
        if due <= self.now {
            // The daemon has just handled what is due, and would spin.
            self.past_wake_up_count += 1;
            due = self.now.after(Duration::from_millis(1));
            if self.past_wake_up_count > 100_000 {
                self.checker.fail("a node wants to be woken in the past, for ever");
            }
        }
        let due = self.queue.effective_time(due);
        // An earlier wake-up is already pending.
        if machine.wake_at.is_some_and(|at| at <= due && at > self.now) {
            return;
        }
        machine.wake_at = Some(due);
        let daemon_run = machine.daemon_run;
        self.schedule_at(due, Event::Daemon(host, DaemonEvent::Wake { daemon_run }));
    }

    pub(crate) fn wall_clock(&self, host: Host) -> UnixTime {
        let true_seconds = EPOCH + self.now.as_micros() / 1_000_000;
        UnixTime(true_seconds.saturating_add_signed(self.hosts[host].wall_clock_offset))
    }
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_else(|| "without words".to_owned())
}
