//! Entry point of the simulator: runs one random seed from its first event to its last, and returns
//! a summary or a failure.

use core::time::Duration;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::rng::Rng;

use crate::engine::event::Event;
use crate::engine::world::{World, panic_message};
use crate::faults::plan::{FaultPlan, PlanItemId};
use crate::host::balancer::BalancerParams;
use crate::network::topology::Topology;
use crate::report::picture::draw;
use crate::report::restarts::RestartTimes;
use crate::report::tally::SimulationTally;
use crate::report::timeline::Timeline;
use crate::run::driver::{RunDriver, RunStage};
use crate::run::scenario::Scenario;
use crate::run::shape::MeshShape;

/// Number of events after which a run is considered endless.
const EVENTS_MAX: u64 = 30_000_000;

/// Timeout of the job. It is over a minute, so that the next run can become due during a run.
const JOB_TIMEOUT: Duration = Duration::from_secs(70);

/// Options of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimulationOptions {
    /// Number of hosts. The first one founds the mesh.
    pub hosts: usize,
    /// Whether faults happen.
    pub faults: bool,
    /// Whether hosts run two instances side by side.
    pub two_slots: bool,
    /// Whether the mesh begins at the lowest compatibility level, and its daemons are upgraded and
    /// downgraded.
    pub upgrades: bool,
    /// Whether releases have a job that is due each minute.
    pub jobs: bool,
    /// Whether a site of files is deployed on the same hosts.
    pub site: bool,
    /// Whether operators change a secret of the group.
    pub settings: bool,
    /// Whether the ports and the servers of the group change.
    pub documents: bool,
    /// Whether an admin upgrades and patches all servers in turn.
    pub turns: bool,
    /// Whether releases have a worker with `once`.
    pub once: bool,
    /// Whether servers come and go. Odd seeds then have no operators.
    pub churn: bool,
    /// Whether seed servers send portions (early batches of chunks) before they announce a release.
    pub portions: bool,
    /// Whether some links are missing for good.
    pub topologies: bool,
    /// Whether disks hang or fail, and states are damaged.
    pub disks: bool,
    /// Deliberate bug to enable.
    pub mutant: Option<Mutant>,
    /// Items of the fault plan to leave out.
    pub omitted_items: BTreeSet<PlanItemId>,
    /// Scenario to run instead of what the seed would draw.
    pub scenario: Option<Arc<Scenario>>,
    /// Whether to draw a picture.
    pub picture: bool,
    /// Whether to print events as they happen.
    pub verbose: bool,
}

impl Default for SimulationOptions {
    fn default() -> Self {
        Self {
            hosts: 20,
            faults: true,
            two_slots: false,
            upgrades: false,
            jobs: false,
            site: false,
            settings: false,
            documents: false,
            turns: false,
            once: false,
            churn: false,
            portions: false,
            topologies: false,
            disks: false,
            mutant: None,
            omitted_items: BTreeSet::new(),
            scenario: None,
            picture: false,
            verbose: false,
        }
    }
}

impl SimulationOptions {
    pub fn for_scenario(scenario: Scenario) -> Self {
        let (hosts, settings) = (scenario.hosts, !scenario.new_secret.is_zero());
        Self { hosts, settings, scenario: Some(Arc::new(scenario)), ..Self::default() }
    }

    fn title(&self, seed: u64) -> String {
        let about = self.scenario.as_ref().map(|scenario| scenario.about.clone());
        about.unwrap_or_else(|| format!("seed {seed}"))
    }
}

/// Results of a run in which all properties held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimulationSummary {
    /// Hashes of everything that happened.
    pub trace: String,
    /// Virtual time until all nodes had joined.
    pub join_duration: Duration,
    /// Virtual time of the first rollout, and of all later ones together.
    pub rollout_durations: [Duration; 2],
    /// Times of the restarts, in the order in which they ended.
    pub restarts: Vec<RestartTimes>,
    /// Statistics of the run.
    pub tally: SimulationTally,
    /// Picture as SVG, if requested.
    pub picture: Option<String>,
}

/// Failure of a property, with the data to reproduce it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimulationFailure {
    /// Seed of the run.
    pub seed: u64,
    /// Options of the run.
    pub options: Box<SimulationOptions>,
    /// Property that did not hold, with details.
    pub reason: String,
    /// Last events of the affected hosts, and of all hosts.
    pub tail: Vec<String>,
    /// Plan of faults.
    pub plan: Vec<(PlanItemId, String)>,
    /// Picture as SVG, if requested.
    pub picture: Option<String>,
}

/// Runs one seed.
///
/// # Errors
/// A property did not hold, or the run did not end.
pub fn run(seed: u64, options: &SimulationOptions) -> Result<SimulationSummary, SimulationFailure> {
    mutant::set(options.mutant);
    let outcome = catch_unwind(AssertUnwindSafe(|| run_to_end(seed, options)));
    mutant::set(None);
    outcome.unwrap_or_else(|panic| {
        let reason = format!("the simulator panics: {}", panic_message(panic.as_ref()));
        let (options, tail, plan) = (Box::new(options.clone()), Vec::new(), Vec::new());
        Err(SimulationFailure { seed, options, reason, tail, plan, picture: None })
    })
}

fn run_to_end(
    seed: u64,
    options: &SimulationOptions,
) -> Result<SimulationSummary, SimulationFailure> {
    let mut rng = Rng::new(seed);
    let plan = FaultPlan::new(rng.fork(), options.hosts, options.omitted_items.clone());
    let mut shape = match &options.scenario {
        Some(scenario) => scenario.shape(seed),
        None if options.faults => MeshShape::random(options.hosts, &mut rng),
        None => MeshShape::calm(options.hosts),
    };
    if options.faults && options.scenario.is_none() {
        shape.balancer = BalancerParams::random(seed, &shape);
        shape.draw_options(seed);
    }
    if options.churn {
        shape.add_churn(seed);
    }
    if options.two_slots {
        shape.draw_slots(seed);
    }
    if options.upgrades {
        (shape.level, shape.has_quick_level_rise) = (Level::PREVIOUS, seed.is_multiple_of(2));
    }
    if options.jobs {
        shape.job_timeout = Some(JOB_TIMEOUT);
    }
    (shape.has_site, shape.has_activation) = (options.site, options.site && seed % 4 == 2);
    let mut world = World::new(rng, &shape, options.verbose);
    world.mesh.has_assets = shape.has_assets;
    world.mesh.job_timeout = shape.job_timeout;
    world.mesh.has_once = options.once;
    world.mesh.on_timeout = options.scenario.as_ref().map(|it| it.on_timeout).unwrap_or_default();
    world.timeline = options.picture.then(Timeline::default);
    world.note(&format!("seed {seed}: {shape:?}"));
    let mut driver = RunDriver::new(options.clone(), shape, plan);
    driver.site_owners.are_negligent = seed % 3 == 1;
    driver.topology = options.topologies.then(|| Topology::draw(seed, options.hosts));
    driver.start(&mut world);
    while driver.stage != RunStage::Over && world.checker.violation().is_none() {
        let Some(event) = world.pop() else { break };
        if matches!(event, Event::DriverPoll) {
            driver.poll(&mut world);
        } else {
            world.handle_event(event);
        }
        if world.trace.event_count() > EVENTS_MAX {
            world.checker.fail("progress: the run does not end");
        }
    }
    let picture = world.timeline.take().map(|it| draw(&it, &options.title(seed)));
    match world.checker.violation() {
        Some(reason) => {
            let (reason, tail) = (reason.to_owned(), world.trace.tail(reason));
            let (plan, options) = (driver.plan.items, Box::new(options.clone()));
            Err(SimulationFailure { seed, options, reason, tail, plan, picture })
        }
        None => Ok(SimulationSummary { picture, ..driver.summary(world) }),
    }
}
