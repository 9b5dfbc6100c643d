//! `RunDriver` leads a run through its stages: the mesh is founded, a first release is installed,
//! further releases are rolled out under faults, and then everything must settle. Each stage has a
//! time limit, which checks liveness.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::{PermitId, ReleaseId, RolloutId};
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_document::policy::RolloutStrategy;
use baton_protocol::node::{Node, Operation};
use baton_release::header::ReadHeader as _;
use baton_rollout::log::command::RolloutOperation;
use baton_rollout::rollout::state::RolloutPhase;
use baton_spec::task::{TaskSummary, TaskTime};

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::fault::Fault;
use crate::faults::plan::FaultPlan;
use crate::faults::triggered_actions::TriggeredAction;
use crate::host::store::ReleaseBehavior;
use crate::invariants::users;
use crate::network::topology::{HUB, Topology};
use crate::report::tally::SimulationTally;
use crate::run::mesh::{DRAIN_TIMEOUT, group, name};
use crate::run::operators::{change_policy, deploy_forward, submit};
use crate::run::scenario::{Scenario, Trap};
use crate::run::seed::{SimulationOptions, SimulationSummary};
use crate::run::settled::count_outcomes;
use crate::run::shape::MeshShape;
use crate::run::site::SiteOwners;

/// Time in which the triggered actions of a scenario must fire.
const TRAP_TIMEOUT: Duration = Duration::from_secs(300);

/// Time after the last fault from which the mesh must notice the errors that its users get.
const CALM_DELAY: Duration = Duration::from_secs(60);
/// Interval at which the driver checks the progress of the run.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for founding and joining after the last fault. Replacing a dead voter takes at least
/// 30 s, and up to three are replaced one after the other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(240);

/// Time limit for repairs after the last fault. This is [`JOIN_TIMEOUT`] and the time of a failed
/// restart: drain (31 s), stop, start (20 s) and proof of health (10 s).
const REPAIR_TIMEOUT: Duration = Duration::from_secs(300);

/// Time limit for one restart: drain 4 s, stop 2 s, start 5 s, proof of health 10 s, and a second
/// to get the leader's permit.
const RESTART_TIMEOUT: Duration = Duration::from_secs(22);

/// Time limit after the last rollout for all nodes to have the whole log and to serve.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

/// Minimum duration of a run with faults.
const RUN_DURATION_MIN: Duration = Duration::from_secs(600);

/// Time until which another round of faults may begin. A round takes some three minutes.
const LAST_ROUND_DEADLINE: Duration = Duration::from_secs(420);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunStage {
    Joining,
    /// The first release is rolled out.
    First,
    /// Further releases are rolled out, in rounds.
    Later,
    Settling,
    Over,
}

/// Leads a run through its stages, and plays the operators.
pub(crate) struct RunDriver {
    pub(crate) options: SimulationOptions,
    pub(crate) shape: MeshShape,
    pub(crate) plan: FaultPlan,
    pub(crate) stage: RunStage,
    stage_started_at: Instant,
    /// Releases to roll out, oldest first.
    pub(crate) releases: Vec<ReleaseId>,
    sequence: u64,
    /// Rollout that had paused by itself, and how often operators have resumed it.
    pub(crate) resume_count: (RolloutId, u32),
    join_duration: Duration,
    rollout_durations: [Duration; 2],
    pub(crate) repaired_at: Instant,
    /// Time at which the maintenance work under each permit ends.
    pub(crate) work_ends_at: BTreeMap<PermitId, Instant>,
    pub(super) site_owners: SiteOwners,
    pub(super) topology: Option<Topology>,
    pub(super) document_change: super::documents::DocumentChange,
    pub(super) turn_command: Option<super::turns::TurnCommand>,
}

/// Describes running nodes that know no leader, with their position in the log.
fn describe_leaderless(world: &World) -> String {
    let daemons =
        world.hosts.iter().enumerate().filter_map(|(host, it)| Some((host, it.daemon.as_ref()?)));
    let descriptions =
        daemons.filter(|(_, daemon)| daemon.leader().is_none()).map(|(host, daemon)| {
            let voter =
                daemon.voter().map(|voter| (voter.id(), voter.role(), voter.membership().clone()));
            format!("host {host} at {:?}, voter {voter:?}; ", daemon.cluster().applied())
        });
    descriptions.collect()
}

/// Draws the tasks of a release. One in three releases has any.
fn draw_tasks(rng: &mut Rng) -> Vec<TaskSummary> {
    let possible_tasks = [("migrate", TaskTime::Before), ("clean", TaskTime::After)];
    let has_any = rng.chance(1, 3);
    let drawn_tasks = possible_tasks.into_iter().filter(|_| has_any && rng.chance(3, 4));
    drawn_tasks
        .map(|(title, when)| TaskSummary { name: name(title), when, each_server: false })
        .collect()
}

impl RunDriver {
    pub(crate) fn new(options: SimulationOptions, shape: MeshShape, plan: FaultPlan) -> Self {
        Self {
            options,
            plan,
            shape,
            stage: RunStage::Joining,
            stage_started_at: Instant::ZERO,
            releases: Vec::new(),
            sequence: 0,
            resume_count: (RolloutId::default(), 0),
            join_duration: Duration::ZERO,
            rollout_durations: [Duration::ZERO; 2],
            repaired_at: Instant::ZERO,
            work_ends_at: BTreeMap::new(),
            site_owners: SiteOwners::default(),
            topology: None,
            document_change: Default::default(),
            turn_command: None,
        }
    }

    pub(crate) fn summary(self, world: World) -> SimulationSummary {
        let tally = SimulationTally {
            seeds: 1,
            events: world.trace.event_count(),
            time: world.now.since(Instant::ZERO),
            permits: world.checker.restarts.granted_count(),
            elections: world.checker.election_count(),
            runs_started: world.checker.job_runs().0 as u64,
            runs_left_out: world.checker.job_runs().1.len() as u64,
            rollouts: count_outcomes(world.checker.newest_state()),
            ..world.tally
        };
        let (trace, restarts) = (world.trace.hash(), world.checker.restarts.into_closed());
        let (joined, rollouts) = (self.join_duration, self.rollout_durations);
        SimulationSummary {
            trace,
            join_duration: joined,
            rollout_durations: rollouts,
            restarts,
            tally,
            picture: None,
        }
    }

    pub(crate) fn start(&mut self, world: &mut World) {
        self.hand_out_keys(world);
        self.topology.iter().filter(|it| it.is_from_start).for_each(|it| it.impose(world));
        for host in 0..self.options.hosts {
            let delay = world.random_up_to(Duration::from_secs(3));
            let delay = if host == 0 { Duration::ZERO } else { delay };
            world.schedule_in(delay, Event::Restart { host });
        }
        if self.shape.has_early_faults {
            self.plan.draw_early_faults(world, Duration::from_secs(25));
        }
        world.schedule_in(POLL_INTERVAL, Event::DriverPoll);
        world.tick_balancer();
    }

    pub(crate) fn poll(&mut self, world: &mut World) {
        world.schedule_in(POLL_INTERVAL, Event::DriverPoll);
        if let Some(mut timeline) = world.timeline.take() {
            timeline.sample(world);
            world.timeline = Some(timeline);
        }
        world.trigger_hangs();
        // Under a random fault, baton may be unable to observe or act. The faults of a scenario are
        // chosen so that it can.
        let is_calm = !self.has_random_faults() || world.now.since(self.plan.ends_at) > CALM_DELAY;
        users::check(world, is_calm && self.stage != RunStage::Joining);
        self.advance_maintenance(world);
        self.advance_site(world);
        self.edit_document(world);
        self.advance_turns(world);
        self.free_singleton_lease(world);
        if world.now > self.plan.ends_at {
            self.lift_hopeless_topology(world);
            self.repair(world);
        }
        match self.stage {
            RunStage::Joining => self.poll_joining(world),
            RunStage::First => self.poll_first_rollout(world),
            RunStage::Later => self.poll_later_rollouts(world),
            RunStage::Settling => self.poll_settling(world),
            RunStage::Over => {}
        }
    }

    /// Plays an admin who opens the firewalls. The time limits of the stages hold on missing links only
    /// while one voter reaches all members (rule Links), and a fault may have taken the hub's vote.
    fn lift_hopeless_topology(&mut self, world: &mut World) {
        let hub = &world.hosts[HUB];
        // A removed voter is cut off before the log has it.
        let is_active = |daemon: &Node| daemon.voter().is_some() && daemon.connected().count() > 0;
        let votes = hub.daemon.as_ref().is_some_and(is_active)
            && world.checker.newest_state().voters().has_vote(hub.config.node);
        let is_hopeless = !votes && world.now.since(self.plan.ends_at) > CALM_DELAY / 2;
        let is_imposed = |it: &Topology| it.is_from_start || self.stage != RunStage::Joining;
        if is_hopeless && self.topology.as_ref().is_some_and(is_imposed) {
            self.topology.take().inspect(|topology| topology.lift(world));
        }
    }

    fn enter_stage(&mut self, world: &World, stage: RunStage) {
        self.stage = stage;
        self.stage_started_at = world.now;
    }

    /// Checks liveness: this stage ends within a time limit, from its start or from the last fault.
    fn check_deadline(&self, world: &mut World, timeout: Duration) {
        if world.now.since(self.plan.ends_at.max(self.stage_started_at)) <= timeout {
            return;
        }
        let cluster = world.checker.newest_state();
        let group = cluster.groups().get(&group());
        let text = format!(
            "progress: {:?} is not over after {timeout:?}: {} members, {} in the group, {} counted, {} \
             voters, permits {:?}, rollout {:?}, without a leader: {}",
            self.stage,
            cluster.members().len(),
            group.map_or(0, |it| it.members.len()),
            group.map_or(0, |it| it.counted_members().count()),
            cluster.voters().voters.len(),
            cluster.permits().values().collect::<Vec<_>>(),
            group.and_then(|it| it.rollouts.last()),
            describe_leaderless(world),
        );
        world.checker.fail(&text);
    }

    /// Returns the time limit for `count` rollouts: in each of them each member restarts twice,
    /// forward and back, as many at once as may be down. A host with a long-lived connection waits
    /// for the whole timeout of its drain each time.
    fn rollout_timeout(&self, world: &World, count: usize) -> Duration {
        let rounds =
            self.options.hosts.div_ceil(world.checker.current_cap().max(1) as usize) * count;
        let twice = |times: usize| 2 * u32::try_from(times).unwrap_or(u32::MAX);
        REPAIR_TIMEOUT
            + RESTART_TIMEOUT * twice(rounds)
            + Duration::from_millis(self.shape.policy.watch_ms.unwrap_or(0))
            + DRAIN_TIMEOUT * twice(self.shape.hosts_with_stream.len() * count)
    }

    fn poll_joining(&mut self, world: &mut World) {
        self.check_deadline(world, JOIN_TIMEOUT);
        let cluster = world.checker.newest_state();
        let group_size = cluster.groups().get(&group()).map_or(0, |it| it.members.len());
        let desired_voters = if self.shape.hosts >= 7 { 5 } else { 3.min(self.shape.hosts) };
        let voters = cluster.voters();
        let are_voters_settled = voters.voters.len() >= desired_voters && !voters.is_joint();
        let have_all_joined = cluster.members().len() >= self.shape.first_host_count()
            && group_size >= self.shape.server_count();
        if !have_all_joined || !are_voters_settled {
            return;
        }
        self.join_duration = world.now.since(Instant::ZERO);
        world.note("all are in");
        self.topology.iter().filter(|it| !it.is_from_start).for_each(|it| it.impose(world));
        submit(world, 0, change_policy(world, &group(), self.shape.policy.clone()));
        self.set_first_secret(world);
        self.deploy(world, ReleaseBehavior::Good);
        self.enter_stage(world, RunStage::First);
        if self.shape.has_early_faults {
            self.plan.draw_early_faults(world, Duration::from_secs(20));
        }
        if self.shape.replaces_first_release {
            self.replace_first_release(world);
        }
    }

    /// Replaces the first release by another one halfway through its rollout.
    fn replace_first_release(&mut self, world: &mut World) {
        let abort_delay = Duration::from_secs(3) + world.random_up_to(Duration::from_secs(14));
        let (host, group, person) = (self.random_operator_host(world), group(), "ann".to_owned());
        let operation =
            Box::new(Operation::Steer { group, operation: RolloutOperation::Abort, person });
        world.schedule_in(abort_delay, Event::OperatorRequest { host, operation, tries: 0 });
        let release = self.deploy(world, ReleaseBehavior::Good);
        let deploy_delay = abort_delay + world.random_up_to(Duration::from_secs(2));
        let operation = Box::new(deploy_forward(release));
        world.schedule_in(deploy_delay, Event::OperatorRequest { host, operation, tries: 0 });
        self.releases.remove(0);
    }

    pub(crate) fn random_operator_host(&self, world: &mut World) -> Host {
        let hosts = world.operator_hosts();
        world.rng.pick(&hosts).copied().unwrap_or_default()
    }

    /// Seeds the next release somewhere, and orders its rollout a little later.
    fn deploy(&mut self, world: &mut World, behavior: ReleaseBehavior) -> ReleaseId {
        let origin = self.options.scenario.as_ref().and_then(|scenario| scenario.seed_host);
        let host = origin.unwrap_or_else(|| self.random_operator_host(world));
        let mut rng = world.rng.fork();
        self.sequence += 1;
        let tasks = if self.has_random_faults() && !self.shape.is_unattended() {
            draw_tasks(&mut rng)
        } else if self.stage != RunStage::First
            && world.load().is_some_and(|it| it.migration_errors > 0)
            && self.options.scenario.is_some()
        {
            vec![TaskSummary { name: name("migrate"), when: TaskTime::Before, each_server: false }]
        } else {
            Vec::new()
        };
        let simulated_release = world.mesh.release(self.sequence, behavior, tasks, &mut rng);
        let (release, header) = (simulated_release.signed.id(), simulated_release.signed.clone());
        if self.options.portions {
            world.seed_slowly(host, simulated_release);
        } else {
            world.seed(host, simulated_release);
            submit(world, host, Operation::Register { header });
        }
        let mut operation = Box::new(deploy_forward(release));
        if let Operation::Deploy { canary, .. } = &mut *operation {
            *canary = self.options.scenario.as_ref().and_then(|scenario| scenario.canary);
        }
        world.schedule_in(
            Duration::from_secs(3),
            Event::OperatorRequest { host, operation, tries: 0 },
        );
        self.releases.push(release);
        release
    }

    fn poll_first_rollout(&mut self, world: &mut World) {
        self.check_deadline(world, self.rollout_timeout(world, 1));
        let desired_release = self.releases.last().copied();
        let cluster = world.checker.newest_state();
        let Some(group) = cluster.groups().get(&group()) else { return };
        let is_done = group.rollouts.last().is_some_and(|it| it.phase == RolloutPhase::Done)
            && group.stable == desired_release;
        if !is_done {
            return self.drive_newest_release(world);
        }
        let serving_time_min =
            self.options.scenario.as_ref().and_then(|it| it.users.as_ref()).map(|it| it.before);
        if group.counted_members().count() < self.shape.server_count()
            || Some(world.now.since(self.stage_started_at)) < serving_time_min
        {
            return;
        }
        self.rollout_durations[0] = world.now.since(self.stage_started_at);
        world.note("the first release runs everywhere");
        self.plan.ends_at = self.plan.ends_at.max(world.now);
        self.start_round(world);
    }

    /// Begins a round: one or two releases, with faults while they are rolled out.
    fn start_round(&mut self, world: &mut World) {
        let is_first_round = self.stage == RunStage::First;
        self.releases.clear();
        self.enter_stage(world, RunStage::Later);
        if let Some(scenario) = self.options.scenario.clone() {
            return self.start_scenario(world, &scenario);
        }
        let good_release_only = || vec![ReleaseBehavior::Good];
        let releases =
            if self.options.faults { self.plan.draw_releases() } else { good_release_only() };
        // Errors on the last servers pause a rollout until an admin decides.
        let pauses_rollout = |it| it == ReleaseBehavior::Errs;
        for behavior in releases {
            let is_replaced = self.shape.is_unattended() && pauses_rollout(behavior);
            self.deploy(world, if is_replaced { ReleaseBehavior::Dies } else { behavior });
        }
        self.change_secrets(world);
        if self.shape.churn.is_some() && self.options.faults {
            self.plan.draw_churn(world, is_first_round);
        }
        if self.options.faults && !self.shape.is_unattended() {
            let deploys = self.releases.iter().map(|release| Fault::Deploy { release: *release });
            let deploys: Vec<_> = deploys.collect();
            self.plan.draw_rollout_faults(world, &deploys);
            if self.shape.policy.strategy == Some(RolloutStrategy::BlueGreen) {
                self.plan.draw_switch_faults(world);
            }
            self.add_traffic_faults(world);
            if self.options.disks {
                self.plan.draw_disk_faults(world);
            }
            if self.options.jobs {
                self.plan.draw_job_faults(world);
            }
            if self.options.upgrades {
                self.plan.draw_upgrades(world);
            }
        }
    }

    /// Adds each fault that concerns the users or a rollback to one round in four.
    fn add_traffic_faults(&mut self, world: &mut World) {
        let wait = world.random_up_to(Duration::from_secs(40));
        let (permille, count) = (world.rng.below(1_000), 1 + world.rng.below(4) as u32);
        for fault in [
            Fault::DatabaseDown { wait },
            Fault::Burst { permille, wait },
            Fault::Reload,
            Fault::Hurry { count },
        ] {
            if world.rng.chance(1, 4) {
                let delay = world.random_up_to(Duration::from_secs(90));
                self.plan.add(world, delay, fault);
            }
        }
    }

    fn start_scenario(&mut self, world: &mut World, scenario: &Scenario) {
        for behavior in &scenario.releases {
            self.deploy(world, *behavior);
        }
        self.start_source(world, scenario);
        self.change_secret_after(world, scenario.new_secret);
        for planned in &scenario.faults {
            self.plan.add(world, planned.at, planned.fault.clone());
        }
        let until = world.now.after(TRAP_TIMEOUT);
        for Trap { when: trigger, skip, action } in scenario.traps.iter().cloned() {
            self.plan.add_triggered(world, TriggeredAction { trigger, skip, action, until });
        }
    }

    fn poll_later_rollouts(&mut self, world: &mut World) {
        // Allow time for one more rollout, because operators may restart all services.
        let push_count = self.options.scenario.as_ref().map_or(0, |scenario| scenario.pushes.len());
        self.check_deadline(
            world,
            self.rollout_timeout(world, self.releases.len() + push_count + 1),
        );
        if world.now <= self.plan.ends_at || !self.is_repaired(world) {
            return world.source.record_blocked(world.now);
        }
        if let Some(release) = self.outstanding_release(world) {
            world.source.record_blocked(world.now);
            return self.drive_rollout(world, release);
        }
        if world.awaits_push() {
            return;
        }
        self.rollout_durations[1] += world.now.since(self.stage_started_at);
        world.note("all rollouts are over");
        world.repair_disks(true);
        if self.has_random_faults() && world.now.since(Instant::ZERO) < LAST_ROUND_DEADLINE {
            return self.start_round(world);
        }
        self.enter_stage(world, RunStage::Settling);
    }

    /// Returns the release of the active rollout, or else the oldest release that was neither
    /// rolled out nor superseded by a newer one.
    pub(crate) fn outstanding_release(&self, world: &World) -> Option<ReleaseId> {
        let group = world.checker.newest_state().groups().get(&group())?;
        if let Some(rollout) = group.active_rollout() {
            return Some(rollout.release);
        }
        let is_finished = |id: &ReleaseId| {
            let had_rollout = group.rollouts.iter().any(|it| it.release == *id);
            let header = world.catalog.get(id).and_then(|built| built.signed.header().ok());
            had_rollout
                || header.is_none_or(|header| {
                    group.sequence.is_some_and(|last_sequence| header.sequence <= last_sequence)
                })
        };
        self.releases.iter().copied().find(|id| !is_finished(id))
    }

    /// Returns whether the seed decides what fails.
    fn has_random_faults(&self) -> bool {
        self.options.faults && self.options.scenario.is_none()
    }

    fn poll_settling(&mut self, world: &mut World) {
        let Some(reason) = self.unsettled_reason(world) else {
            // A mesh that has settled must also stay so until the end of the run.
            if self.has_random_faults() && world.now.since(Instant::ZERO) < RUN_DURATION_MIN {
                return self.enter_stage(world, RunStage::Settling);
            }
            self.stage = RunStage::Over;
            return self.check_scenario_outcome(world);
        };
        // A run of the job may have just begun.
        let timeout = SETTLE_TIMEOUT + self.shape.job_timeout.unwrap_or_default();
        // The time for which a blue instance is kept starts after its drain, and a long-lived
        // connection prolongs the drain.
        let timeout = timeout + if self.options.two_slots { DRAIN_TIMEOUT } else { Duration::ZERO };
        // A rollout of the site may also have just begun, with its task on each server.
        let timeout = timeout
            + if self.shape.has_site { self.rollout_timeout(world, 1) } else { Duration::ZERO };
        // A disk has just been repaired, and its server has yet to catch up.
        let timeout = timeout
            + if self.options.disks { self.rollout_timeout(world, 1) } else { Duration::ZERO };
        if world.now.since(self.stage_started_at) > timeout {
            let text = format!("progress: not settled after {timeout:?}: {reason}");
            world.checker.fail(&text);
        }
    }
}
