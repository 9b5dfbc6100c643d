//! The plan of a drill: its setup and its steps. A plan is generated from a seed, or read from a
//! file with one line of JSON for the setup and for each step.

use baton_tests::lab::laptop::LAPTOP;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

/// Maximum number of servers in the group. They share this machine's CPUs, and slow servers fail
/// requests.
const SERVERS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillServiceKind {
    Process,
    Static,
    Php,
    Docker,
    /// A plain release with an activation command, behind a balancer that baton does not know.
    Plain,
}

/// Kind of balancer in front of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillFrontend {
    /// baton's nginx without a domain.
    Nginx,
    /// baton's nginx with HTTPS.
    Domain,
    Haproxy,
    /// An external balancer that baton does not manage, in front of each server's nginx.
    Behind,
}

/// State of the servers before the first step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrillSetup {
    pub kind: DrillServiceKind,
    /// Number of the group's servers, from `web1` on.
    pub servers: usize,
    pub front: DrillFrontend,
    /// Servers of the group, or the witnesses `lb1` and `lb2`.
    pub balancers: Vec<String>,
    /// Whether the last released version of baton sets up the mesh. The first step then upgrades
    /// it.
    pub released: bool,
    /// Whether the group keeps the default `min_healthy`. Otherwise it is 2 s, so that more steps
    /// fit into a run.
    pub default_pace: bool,
}

impl DrillSetup {
    /// Returns the group's servers, a spare one, and the witnesses.
    pub fn machines(&self) -> Vec<String> {
        let webs = (1..=self.servers + 1).map(|number| format!("web{number}"));
        webs.chain(self.balancers.iter().filter(|name| name.starts_with("lb")).cloned()).collect()
    }

    fn check(&self) -> Result<(), String> {
        if !(1..=SERVERS_MAX).contains(&self.servers) {
            return Err(format!("a setup has 1 to {SERVERS_MAX} servers"));
        }
        if self.kind == DrillServiceKind::Plain && self.front != DrillFrontend::Behind {
            return Err("the kind \"plain\" needs the front \"behind\"".to_owned());
        }
        let is_known = |name: &String| {
            ["lb1", "lb2"].contains(&name.as_str())
                || self.machines()[..self.servers].contains(name)
        };
        match self.balancers.is_empty() == (self.front == DrillFrontend::Behind) && self.balancers.iter().all(is_known) {
            true => Ok(()),
            false => Err("the balancers are lb1, lb2 or servers of the group, and only the front \"behind\" has none".to_owned()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseDefect {
    NeverStarts,
    FrontPage,
    Orders,
    CrashesLater,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillStrategy {
    Rolling,
    Canary,
    BlueGreen,
}

/// What the operator does in one step. A `usize` selects one of the servers that exist at that
/// time, modulo their number, so that a plan still runs after steps are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperatorAction {
    Deploy,
    DeployBad(ReleaseDefect),
    Rollback,
    /// A rollback that is aborted at once.
    AbortRollback,
    Restart,
    SetVariable,
    SetFatalVariable,
    UndoVariable,
    MovePort,
    ToggleSecondPort,
    SetStrategy(DrillStrategy),
    SetUploadLimit,
    ShowMaintenancePage,
    AddServer,
    Shrink(usize),
    Leave(usize),
    Reboot(usize),
    DrainAndReturn(usize),
    Upgrade,
    RaiseLevel,
}

impl OperatorAction {
    /// Whether the action makes sense without a process, variables and a known balancer.
    fn fits_plain_release(self) -> bool {
        use OperatorAction::*;
        matches!(
            self,
            DeployBad(_) | Rollback | AbortRollback | Restart | Reboot(_) | Upgrade | RaiseLevel
        )
    }
}

/// How the operator runs a command. Times are in milliseconds from its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CommandMode {
    /// The command runs to its end.
    Whole,
    /// Ctrl-C, and then the same command.
    Interrupted(u64),
    /// A lost connection, and then the same command.
    Disconnected(u64),
    /// Ctrl-C, and nothing more.
    Abandoned(u64),
    /// The same command once more after its end.
    Repeated,
    /// The next step begins at that time.
    Overlapping(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillFault {
    PowerCut,
    /// A power cut from which the machine does not return.
    Loss,
    CutNetwork,
    FullDisk,
    /// Writes of the state never end.
    HungDisk,
    /// Writes of the state fail.
    FailingDisk,
    /// The daemon restarts, and finds only half of its state's file.
    DamagedState,
    /// Stopped nginx or HAProxy. Only baton's advice starts it again.
    StoppedBalancer,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillStep {
    Do(OperatorAction, CommandMode),
    /// Injects a fault. The number selects the server.
    Break(DrillFault, usize),
    /// Ends all faults. A deployment follows, which must succeed.
    Mend,
    /// Runs a command line as root on the named machine, without informing the judge. Only plan
    /// files contain this step.
    Shell(String, String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrillPlan {
    pub setup: DrillSetup,
    pub steps: Vec<DrillStep>,
}

impl DrillPlan {
    /// Generates a setup and at least `length` steps.
    pub fn from_seed(seed: u64, length: usize) -> Self {
        let mut generator = PlanGenerator(ChaCha8Rng::seed_from_u64(seed));
        let (setup, mut steps) = (generator.setup(), Vec::new());
        if setup.released {
            // Bugs in a released binary cannot be fixed, so it only sets up the mesh.
            let manner = generator.manner();
            steps.push(DrillStep::Do(OperatorAction::Upgrade, manner));
            if let CommandMode::Overlapping(_) = manner {
                steps.extend(
                    [OperatorAction::Deploy, OperatorAction::Upgrade]
                        .map(|action| DrillStep::Do(action, CommandMode::Whole)),
                );
            }
        }
        let mut is_level_low = setup.released;
        while steps.len() < length {
            if is_level_low && generator.below(4) == 0 {
                is_level_low = false;
                steps.push(DrillStep::Do(OperatorAction::RaiseLevel, generator.manner()));
            }
            match generator.below(4) {
                0 => steps.extend(generator.incident()),
                _ => steps.push(DrillStep::Do(generator.action(), generator.manner())),
            }
        }
        if setup.kind == DrillServiceKind::Plain {
            for step in &mut steps {
                if let DrillStep::Do(action, _) = step
                    && !action.fits_plain_release()
                {
                    *action = OperatorAction::Deploy;
                }
            }
        }
        // A rollback or an undo needs an earlier change to revert.
        for (back, forth) in [
            (OperatorAction::Rollback, OperatorAction::Deploy),
            (OperatorAction::AbortRollback, OperatorAction::Deploy),
            (OperatorAction::UndoVariable, OperatorAction::SetVariable),
        ] {
            let first = steps.iter().position(
                |step| matches!(step, DrillStep::Do(action, _) if [back, forth].contains(action)),
            );
            if let Some(DrillStep::Do(action, _)) = first.map(|at| &mut steps[at]) {
                *action = forth;
            }
        }
        Self { setup, steps }
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        let mut lines = (1..)
            .zip(text.trim_start_matches('\u{feff}').lines())
            .filter(|(_, line)| !line.trim().is_empty());
        let setup: DrillSetup = parse_line(lines.next().ok_or("the file is empty")?)?;
        setup.check()?;
        let steps: Vec<DrillStep> = lines.map(parse_line).collect::<Result<_, _>>()?;
        for step in &steps {
            if let DrillStep::Shell(name, _) = step
                && name != LAPTOP
                && !setup.machines().contains(name)
            {
                return Err(format!("there is no machine {name}"));
            }
        }
        Ok(Self { setup, steps })
    }

    pub fn to_text(&self) -> String {
        [to_line(&self.setup)]
            .into_iter()
            .chain(self.steps.iter().map(to_line))
            .map(|line| line + "\n")
            .collect()
    }
}

fn parse_line<T: serde::de::DeserializeOwned>((number, line): (usize, &str)) -> Result<T, String> {
    serde_json::from_str(line).map_err(|error| format!("line {number} of the file: {error}"))
}

pub fn to_line(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap()
}

struct PlanGenerator(ChaCha8Rng);

impl PlanGenerator {
    fn below(&mut self, bound: usize) -> usize {
        self.0.next_u32() as usize % bound
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn setup(&mut self) -> DrillSetup {
        use {DrillFrontend::*, DrillServiceKind::*};
        let kind = self.one_of(&[Process, Process, Process, Static, Php, Docker, Plain]);
        let (servers, released) = (self.one_of(&[1, 2, 2, 2, 3, 4]), self.below(4) == 0);
        let front = match self.one_of(&[Nginx, Domain, Domain, Haproxy, Behind]) {
            _ if kind == Plain => Behind,
            Behind if matches!(kind, Static | Php) => Domain,
            front => front,
        };
        let balancers: &[&str] = match (front, servers, self.below(3)) {
            (Behind, ..) => &[],
            (_, 1, _) | (_, 3.., 0) => &["web1"],
            (Domain, _, 1) => &["web2", "lb1"],
            _ => &["lb1"],
        };
        let front = match (front, kind, balancers) {
            // The site's nginx would run beside HAProxy, and an admin has to choose the balancer.
            (Haproxy, Static | Php, ["web1"]) => Nginx,
            _ => front,
        };
        let balancers = balancers.iter().map(ToString::to_string).collect();
        DrillSetup { kind, servers, front, balancers, released, default_pace: self.below(4) == 0 }
    }

    fn action(&mut self) -> OperatorAction {
        use {DrillStrategy::*, OperatorAction::*, ReleaseDefect::*};
        let (bad, server) = (
            DeployBad(self.one_of(&[NeverStarts, FrontPage, Orders, CrashesLater])),
            self.below(12),
        );
        let strategy = SetStrategy(self.one_of(&[Rolling, Canary, BlueGreen]));
        #[rustfmt::skip]
        let all = [
            Deploy, Deploy, Deploy, Deploy, bad, bad, bad, Rollback, Rollback, AbortRollback, Restart, SetVariable, SetVariable, SetFatalVariable,
            UndoVariable, MovePort, ToggleSecondPort, strategy, strategy, SetUploadLimit, ShowMaintenancePage, AddServer, AddServer,
            Shrink(server), Leave(server), Reboot(server), DrainAndReturn(server),
        ];
        self.one_of(&all)
    }

    /// Returns a random time during a command, in milliseconds. Most are in the first seconds,
    /// while even a short command is still running.
    fn moment(&mut self) -> u64 {
        let bound = self.one_of(&[1_500, 4_000, 10_000]);
        200 + self.below(bound) as u64
    }

    fn manner(&mut self) -> CommandMode {
        use CommandMode::*;
        let at = self.moment();
        self.one_of(&[
            Whole,
            Whole,
            Whole,
            Interrupted(at),
            Disconnected(at),
            Abandoned(at),
            Repeated,
            Overlapping(at),
            Overlapping(at),
        ])
    }

    /// Returns the steps of an incident: a fault, usually in the middle of a command, possibly an
    /// action during the fault, and the end of the fault.
    fn incident(&mut self) -> Vec<DrillStep> {
        use DrillFault::*;
        let mut steps = Vec::new();
        if self.below(3) > 0 {
            steps.push(DrillStep::Do(self.action(), CommandMode::Overlapping(self.moment())));
        }
        steps.push(DrillStep::Break(
            self.one_of(&[
                PowerCut,
                PowerCut,
                Loss,
                CutNetwork,
                FullDisk,
                HungDisk,
                FailingDisk,
                DamagedState,
                StoppedBalancer,
            ]),
            self.below(12),
        ));
        if self.below(2) == 0 {
            steps.push(DrillStep::Do(self.action(), CommandMode::Whole));
        }
        steps.push(DrillStep::Mend);
        steps
    }
}

#[test]
fn plan_round_trips_and_invalid_lines_are_reported() {
    for seed in 0..50 {
        let plan = DrillPlan::from_seed(seed, 12);
        assert_eq!(DrillPlan::parse(&plan.to_text()), Ok(plan));
    }
    let text = DrillPlan::from_seed(1, 0).to_text() + "\n\"wait\"\n";
    assert!(DrillPlan::parse(&text).unwrap_err().contains("unknown variant `wait`"));
    let mut plan = DrillPlan::from_seed(1, 0);
    plan.setup.servers = 150;
    assert_eq!(DrillPlan::parse(&plan.to_text()).unwrap_err(), "a setup has 1 to 8 servers");
}
