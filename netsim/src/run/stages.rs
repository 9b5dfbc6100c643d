//! Stages of a run: a mesh is founded, a first release installed, others rolled out under faults, and then everything
//! must settle.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::{PermitId, ReleaseId, RolloutId};
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_protocol::node::Operation;
use baton_release::header::ReadHeader as _;
use baton_rollout::cluster::command::RolloutOperation;
use baton_rollout::cluster::policy::RolloutStrategy;
use baton_rollout::cluster::rollout::RolloutPhase;
use baton_spec::task::{TaskSummary, TaskTime};

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::fault::Fault;
use crate::faults::plan::Plan;
use crate::faults::triggered_actions::TriggeredAction;
use crate::host::store::ReleaseBehavior;
use crate::invariants::users;
use crate::report::tally::Tally;
use crate::run::mesh::{DRAIN_TIMEOUT, group, name};
use crate::run::operators::{ask, deploy_of, set_group};
use crate::run::seed::{Options, Summary};
use crate::run::settled::ends;
use crate::run::shape::Shape;
use crate::run::site::SiteOwners;
use crate::run::story::{Story, Trap};

/// Time in which the traps of a scenario must spring.
const TRAPS_WITHIN: Duration = Duration::from_secs(300);

/// Time after the last fault from which the mesh must notice what its users get.
const CALM_AFTER: Duration = Duration::from_secs(60);
/// Interval at which the scenario checks its world.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Time limit for founding and joining after the last fault: a dead voter is replaced after 30 s, and three may be,
/// each 30 s and more after the one before.
const JOIN_WITHIN: Duration = Duration::from_secs(240);

/// Time limit for repairs after the last fault. This is [`JOIN_WITHIN`] and the time of a failed permit: drain (31 s),
/// stop, start (20 s) and proof (10 s).
const MEND_WITHIN: Duration = Duration::from_secs(300);

/// Time limit for one restart: drain 4 s, stop 2 s, start 5 s, proof 10 s, and a second for its permit and its `Begin`.
const RESTART_WITHIN: Duration = Duration::from_secs(22);

/// Time limit after the last rollout for all nodes to have the whole log and to serve.
const SETTLE_WITHIN: Duration = Duration::from_secs(90);

/// Minimum duration of a run with faults.
const LENGTH: Duration = Duration::from_secs(600);

/// Time until which another round of faults may begin. A round takes some three minutes.
const ROUNDS_UNTIL: Duration = Duration::from_secs(420);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Joining,
    First,
    Later,
    Settling,
    Over,
}

/// Leads a run through its stages.
pub(crate) struct Director {
    pub(crate) options: Options,
    pub(crate) shape: Shape,
    pub(crate) plan: Plan,
    pub(crate) stage: Stage,
    since: Instant,
    /// Releases to roll out, oldest first.
    pub(crate) releases: Vec<ReleaseId>,
    sequence: u64,
    /// Rollout that had paused by itself, and how often operators have resumed it.
    pub(crate) resumed: (RolloutId, u32),
    /// Hosts that returned from quarantine since the last rollouts began. Below the fourth level, they may keep an older release.
    pub(crate) returned: BTreeSet<Host>,
    joined: Duration,
    rollouts: [Duration; 2],
    pub(crate) mended_at: Instant,
    /// Ends of the work that people do on servers in maintenance.
    pub(crate) works: BTreeMap<PermitId, Instant>,
    pub(super) owners: SiteOwners,
}

/// Describes running nodes that know no leader, with their position in the log.
fn leaderless(world: &World) -> String {
    let daemons =
        world.hosts.iter().enumerate().filter_map(|(host, it)| Some((host, it.daemon.as_ref()?)));
    let alone = daemons.filter(|(_, daemon)| daemon.leader().is_none()).map(|(host, daemon)| {
        let voter = daemon.voter().map(|it| (it.id(), it.role(), it.membership().clone()));
        format!("host {host} at {:?}, voter {voter:?}; ", daemon.cluster().applied())
    });
    alone.collect()
}

/// Draws the tasks of a release. One in three releases has any.
fn tasks(rng: &mut Rng) -> Vec<TaskSummary> {
    let all = [("migrate", TaskTime::Before), ("clean", TaskTime::After)];
    let has_any = rng.chance(1, 3);
    let drawn = all.into_iter().filter(|_| has_any && rng.chance(3, 4));
    drawn.map(|(title, when)| TaskSummary { name: name(title), when, each_server: false }).collect()
}

impl Director {
    pub(crate) fn new(options: Options, shape: Shape, plan: Plan) -> Self {
        Self {
            options,
            plan,
            shape,
            stage: Stage::Joining,
            since: Instant::ZERO,
            releases: Vec::new(),
            sequence: 0,
            resumed: (RolloutId::default(), 0),
            returned: BTreeSet::new(),
            joined: Duration::ZERO,
            rollouts: [Duration::ZERO; 2],
            mended_at: Instant::ZERO,
            works: BTreeMap::new(),
            owners: SiteOwners::default(),
        }
    }

    pub(crate) fn summary(self, world: World) -> Summary {
        let tally = Tally {
            seeds: 1,
            events: world.trace.events(),
            time: world.now.since(Instant::ZERO),
            permits: world.judge.restarts.granted(),
            runs_started: world.judge.job_runs().0 as u64,
            runs_left_out: world.judge.job_runs().1.len() as u64,
            rollouts: ends(world.judge.newest()),
            ..world.tally
        };
        let (trace, restarts) = (world.trace.hash(), world.judge.restarts.into_closed());
        let (joined, rollouts) = (self.joined, self.rollouts);
        Summary { trace, joined, rollouts, restarts, tally, picture: None }
    }

    pub(crate) fn open(&mut self, world: &mut World) {
        self.hand_out_keys(world);
        for host in 0..self.options.hosts {
            let delay = world.within(Duration::from_secs(3));
            let delay = if host == 0 { Duration::ZERO } else { delay };
            world.after(delay, Event::Restart { host });
        }
        if self.shape.early_faults {
            self.plan.early(world, Duration::from_secs(25));
        }
        world.after(LOOK_EVERY, Event::Director);
        world.balance();
    }

    pub(crate) fn look(&mut self, world: &mut World) {
        world.after(LOOK_EVERY, Event::Director);
        if let Some(mut timeline) = world.timeline.take() {
            timeline.look(world);
            world.timeline = Some(timeline);
        }
        world.hang();
        // Under any fault, baton may be unable to see or to act. The faults of a scenario are chosen so that it can.
        let is_calm = !self.is_drawn() || world.now.since(self.plan.last) > CALM_AFTER;
        users::check(world, is_calm && self.stage != Stage::Joining);
        self.work(world);
        self.tend_site(world);
        self.edit_document(world);
        self.free_seat(world);
        if world.now > self.plan.last {
            self.mend(world);
        }
        match self.stage {
            Stage::Joining => self.joining(world),
            Stage::First => self.first(world),
            Stage::Later => self.later(world),
            Stage::Settling => self.settling(world),
            Stage::Over => {}
        }
    }

    fn go_on(&mut self, world: &World, stage: Stage) {
        self.stage = stage;
        self.since = world.now;
    }

    /// Checks liveness: this stage ends within a time limit, from its start or from the last fault.
    fn overdue(&self, world: &mut World, within: Duration) {
        if world.now.since(self.plan.last.max(self.since)) <= within {
            return;
        }
        let cluster = world.judge.newest();
        let group = cluster.groups().get(&group());
        let text = format!(
            "progress: {:?} is not over after {within:?}: {} members, {} in the group, {} counted, {} \
             voters, permits {:?}, rollout {:?}, without a leader: {}",
            self.stage,
            cluster.members().len(),
            group.map_or(0, |it| it.members.len()),
            group.map_or(0, |it| it.counted().count()),
            cluster.voters().voters.len(),
            cluster.permits().values().collect::<Vec<_>>(),
            group.and_then(|it| it.rollouts.last()),
            leaderless(world),
        );
        world.judge.fail(&text);
    }

    /// Returns the time limit for `count` rollouts: in each of them each member restarts twice, forward and back, as
    /// many at once as the cap allows. A host with a stream waits for the whole timeout of its drain each time.
    fn rollouts_within(&self, world: &World, count: usize) -> Duration {
        let rounds = self.options.hosts.div_ceil(world.judge.limit().max(1) as usize) * count;
        let twice = |times: usize| 2 * u32::try_from(times).unwrap_or(u32::MAX);
        MEND_WITHIN
            + RESTART_WITHIN * twice(rounds)
            + Duration::from_millis(self.shape.policy.watch_ms.unwrap_or(0))
            + DRAIN_TIMEOUT * twice(self.shape.streams.len() * count)
    }

    fn joining(&mut self, world: &mut World) {
        self.overdue(world, JOIN_WITHIN);
        let cluster = world.judge.newest();
        let in_group = cluster.groups().get(&group()).map_or(0, |it| it.members.len());
        let wanted = if self.shape.hosts >= 7 { 5 } else { 3.min(self.shape.hosts) };
        let voters = cluster.voters();
        let settled = voters.voters.len() >= wanted && !voters.is_joint();
        let all = cluster.members().len() >= self.shape.hosts && in_group >= self.shape.servers();
        if !all || !settled {
            return;
        }
        self.joined = world.now.since(Instant::ZERO);
        world.note("all are in");
        ask(world, 0, set_group(self.shape.policy.clone()));
        self.set_first_secret(world);
        self.deploy(world, ReleaseBehavior::Good);
        self.go_on(world, Stage::First);
        if self.shape.early_faults {
            self.plan.early(world, Duration::from_secs(20));
        }
        if self.shape.restarted_first {
            self.restart_first(world);
        }
    }

    /// Replaces the first release by another one halfway through its rollout.
    fn restart_first(&mut self, world: &mut World) {
        let at = Duration::from_secs(3) + world.within(Duration::from_secs(14));
        let (host, group, person) = (self.anybody(world), group(), "ann".to_owned());
        let operation =
            Box::new(Operation::Steer { group, order: RolloutOperation::Abort, person });
        world.after(at, Event::Operate { host, operation, tries: 0 });
        let release = self.deploy(world, ReleaseBehavior::Good);
        let at = at + world.within(Duration::from_secs(2));
        let operation = Box::new(deploy_of(release));
        world.after(at, Event::Operate { host, operation, tries: 0 });
        self.releases.remove(0);
    }

    pub(crate) fn anybody(&self, world: &mut World) -> Host {
        let hosts = world.with_operator();
        world.rng.pick(&hosts).copied().unwrap_or_default()
    }

    /// Seeds the next release somewhere, and orders its rollout a little later.
    fn deploy(&mut self, world: &mut World, behavior: ReleaseBehavior) -> ReleaseId {
        let origin = self.options.story.as_ref().and_then(|story| story.origin);
        let host = origin.unwrap_or_else(|| self.anybody(world));
        let mut rng = world.rng.fork();
        self.sequence += 1;
        let tasks = if self.is_drawn() && !self.shape.is_unattended() {
            tasks(&mut rng)
        } else {
            Vec::new()
        };
        let made = world.mesh.release(self.sequence, behavior, tasks, &mut rng);
        let (release, header) = (made.signed.id(), made.signed.clone());
        if self.options.portions {
            world.seed_slowly(host, made);
        } else {
            world.seed(host, made);
            ask(world, host, Operation::Register { header });
        }
        let operation = Box::new(deploy_of(release));
        world.after(Duration::from_secs(3), Event::Operate { host, operation, tries: 0 });
        self.releases.push(release);
        release
    }

    fn first(&mut self, world: &mut World) {
        self.overdue(world, self.rollouts_within(world, 1));
        let wanted = self.releases.last().copied();
        let cluster = world.judge.newest();
        let Some(group) = cluster.groups().get(&group()) else { return };
        let done = group.rollouts.last().is_some_and(|it| it.phase == RolloutPhase::Done)
            && group.stable == wanted;
        if !done {
            return self.press(world);
        }
        let before =
            self.options.story.as_ref().and_then(|it| it.users.as_ref()).map(|it| it.before);
        if group.counted().count() < self.shape.servers()
            || Some(world.now.since(self.since)) < before
        {
            return;
        }
        self.rollouts[0] = world.now.since(self.since);
        world.note("the first release runs everywhere");
        self.plan.last = self.plan.last.max(world.now);
        self.round(world);
    }

    /// Begins a round: one or two releases, with faults while they are rolled out.
    fn round(&mut self, world: &mut World) {
        let is_first = self.stage == Stage::First;
        self.releases.clear();
        self.returned.clear();
        self.go_on(world, Stage::Later);
        if let Some(story) = self.options.story.clone() {
            return self.follow(world, &story);
        }
        let calm = || vec![ReleaseBehavior::Good];
        let releases = if self.options.faults { self.plan.releases() } else { calm() };
        // Errors of the last servers pause a rollout, until a person decides.
        let pauses = |it| it == ReleaseBehavior::Errs;
        for behavior in releases {
            let is_replaced = self.shape.is_unattended() && pauses(behavior);
            self.deploy(world, if is_replaced { ReleaseBehavior::Dies } else { behavior });
        }
        self.change_secrets(world);
        if self.shape.churn.is_some() && self.options.faults {
            self.plan.churn(world, is_first);
        }
        if self.options.faults && !self.shape.is_unattended() {
            let deploys = self.releases.iter().map(|release| Fault::Deploy { release: *release });
            let deploys: Vec<_> = deploys.collect();
            self.plan.rollout(world, &deploys);
            if self.shape.policy.strategy == Some(RolloutStrategy::BlueGreen) {
                self.plan.switches(world);
            }
            self.trouble_users(world);
            if self.options.jobs {
                self.plan.jobs(world);
            }
            if self.options.upgrades {
                self.plan.packages(world);
            }
        }
    }

    /// Adds each fault that concerns the users or a rollback to one round in four.
    fn trouble_users(&mut self, world: &mut World) {
        let wait = world.within(Duration::from_secs(40));
        let (permille, count) = (world.rng.below(1_000), 1 + world.rng.below(4) as u32);
        for fault in [
            Fault::DatabaseDown { wait },
            Fault::Burst { permille, wait },
            Fault::Reload,
            Fault::Hurry { count },
        ] {
            if world.rng.chance(1, 4) {
                let at = world.within(Duration::from_secs(90));
                self.plan.add(world, at, fault);
            }
        }
    }

    fn follow(&mut self, world: &mut World, story: &Story) {
        for behavior in &story.releases {
            self.deploy(world, *behavior);
        }
        self.open_source(world, story);
        self.change_secret_after(world, story.new_secret);
        for planned in &story.faults {
            self.plan.add(world, planned.at, planned.fault.clone());
        }
        let until = world.now.after(TRAPS_WITHIN);
        for Trap { when: trigger, skip, action } in story.traps.iter().cloned() {
            self.plan.set(world, TriggeredAction { trigger, skip, action, until });
        }
    }

    fn later(&mut self, world: &mut World) {
        // Allow time for one more rollout, because operators may restart all services.
        let pushes = self.options.story.as_ref().map_or(0, |story| story.pushes.len());
        self.overdue(world, self.rollouts_within(world, self.releases.len() + pushes + 1));
        if world.now <= self.plan.last || !self.is_mended(world) {
            return world.source.note_hindrance(world.now);
        }
        if let Some(wanted) = self.outstanding(world) {
            world.source.note_hindrance(world.now);
            return self.press_for(world, wanted);
        }
        if world.awaits_push() {
            return;
        }
        self.rollouts[1] += world.now.since(self.since);
        world.note("all rollouts are over");
        if self.is_drawn() && world.now.since(Instant::ZERO) < ROUNDS_UNTIL {
            return self.round(world);
        }
        self.go_on(world, Stage::Settling);
    }

    /// Returns the release of the active rollout, or else the oldest release that was neither rolled out nor superseded
    /// by a newer one.
    pub(crate) fn outstanding(&self, world: &World) -> Option<ReleaseId> {
        let group = world.judge.newest().groups().get(&group())?;
        if let Some(active) = group.active() {
            return Some(active.release);
        }
        let over = |id: &ReleaseId| {
            let tried = group.rollouts.iter().any(|it| it.release == *id);
            let header = world.catalog.get(id).and_then(|made| made.signed.header().ok());
            tried || header.is_none_or(|it| group.sequence.is_some_and(|last| it.sequence <= last))
        };
        self.releases.iter().copied().find(|id| !over(id))
    }

    /// Returns whether the seed decides what fails.
    fn is_drawn(&self) -> bool {
        self.options.faults && self.options.story.is_none()
    }

    fn settling(&mut self, world: &mut World) {
        let Some(reason) = self.unsettled(world) else {
            // A mesh that has settled must also stay so until the end of the run.
            if self.is_drawn() && world.now.since(Instant::ZERO) < LENGTH {
                return self.go_on(world, Stage::Settling);
            }
            self.stage = Stage::Over;
            return self.compare(world);
        };
        // A run of the job may have just begun.
        let within = SETTLE_WITHIN + self.shape.job_timeout.unwrap_or_default();
        // The time for which a blue instance is kept begins after its drain, which a stream draws out.
        let within = within + if self.options.two_slots { DRAIN_TIMEOUT } else { Duration::ZERO };
        // So may a rollout of the site, with its task on each server.
        let within = within
            + if self.shape.has_site { self.rollouts_within(world, 1) } else { Duration::ZERO };
        if world.now.since(self.since) > within {
            let text = format!("progress: not settled after {within:?}: {reason}");
            world.judge.fail(&text);
        }
    }
}
