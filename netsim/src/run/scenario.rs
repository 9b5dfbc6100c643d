//! Scenario files, which list releases, faults, and the required outcome. A scenario must pass with
//! every seed.

use core::fmt;
use core::time::Duration;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use baton_base::level::Level;
use baton_base::slot::SideBySide;
use baton_document::policy::RolloutStrategy;
use baton_document::policy::cap::Cap;
use baton_document::stored_v7::PolicyChange;
use baton_rollout::rollout::state::RolloutPhase;
use baton_spec::service::OnTimeout;
use serde::Deserialize;

use crate::engine::event::Host;
use crate::faults::fault::{Fault, seconds};
use crate::faults::triggered_actions::{Action, Trigger};
use crate::host::balancer::BalancerParams;
use crate::host::store::ReleaseBehavior;
use crate::host::users::UserLoad;
use crate::run::mesh::name;
use crate::run::shape::{MeshShape, policy_with_cap};
use crate::run::source::Push;

/// Maximum number of hosts, whose addresses start at 10.0.0.1.
const HOSTS_MAX: usize = 250;

/// Scenario from a file, as in `netsim/scenarios/`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Sentence that says what the scenario shows.
    pub about: String,
    /// Number of hosts. The first one founds the mesh.
    pub hosts: usize,
    /// Whether the last host is a voter without services.
    #[serde(default)]
    witness: bool,
    /// Whether the hosts begin with the oldest daemon, which has the lowest compatibility level.
    #[serde(default)]
    upgrades: bool,
    /// Host that runs a balancer with the defaults of HAProxy.
    balancer: Option<Host>,
    /// Host that joins after the first rollout, and whose front page always fails.
    broken_new_server: Option<Host>,
    /// Requests that reach this balancer.
    pub(crate) users: Option<UserLoad>,
    /// Time for which a rollout is watched after its last server.
    #[serde(default, with = "seconds")]
    watch: Duration,
    /// Time after which an unreachable server becomes absent, instead of the default.
    #[serde(default, with = "seconds")]
    absent_after: Duration,
    /// Highest number of servers that any release but the first may reach.
    #[serde(rename = "reaches")]
    pub(crate) reached_servers_max: Option<usize>,
    /// Whether hooks take the services out of use and put them back.
    #[serde(default)]
    hooks: bool,
    /// Whether each host has two slots on a shared socket.
    #[serde(default)]
    shared_socket: bool,
    /// Whether each host has two slots on ports of their own, and the group deploys blue-green
    /// without keeping blue.
    #[serde(default)]
    blue_green: bool,
    /// Hosts on which a client keeps a connection for as long as the process lives.
    #[serde(default)]
    streams: Vec<Host>,
    /// Value of `drain.on_timeout` in the releases.
    #[serde(default)]
    pub(crate) on_timeout: OnTimeout,
    /// Timeout of a job that is due each minute. Without it, the releases have no job.
    #[serde(default, with = "seconds")]
    job_timeout: Duration,
    /// Whether each run of that job must happen.
    #[serde(rename = "every_run", default)]
    pub(crate) requires_every_run: bool,
    /// Number of nodes that may be out of service at once.
    cap: u32,
    /// Host on which the releases are seeded; any one by default.
    #[serde(rename = "origin")]
    pub(crate) seed_host: Option<Host>,
    /// Whether that host has only the key of a CI system, and the first stage of a rollout awaits
    /// an approval.
    #[serde(default)]
    pub(crate) ci_key: bool,
    /// Percentage of the users with which each release is deployed as a canary.
    pub(crate) canary: Option<u8>,
    /// Releases after the first one, each rolled out when the one before is over.
    #[serde(default)]
    pub(crate) releases: Vec<ReleaseBehavior>,
    /// Time at which an operator changes a secret of the group. Without it, the group has none.
    #[serde(default, with = "seconds")]
    pub(crate) new_secret: Duration,
    /// Pushes to a branch, instead of `releases`.
    #[serde(default, rename = "push")]
    pub(crate) pushes: Vec<Push>,
    /// Hosts that follow that branch.
    #[serde(default)]
    pub(crate) followers: Vec<Host>,
    /// Time after each push from which a preceding group runs it. If set, the followers wait for
    /// that group.
    #[serde(rename = "after", default, with = "seconds")]
    pub(crate) predecessor_delay: Duration,
    /// Required outcome of the last rollout, if any.
    #[serde(rename = "ends")]
    pub(crate) required_outcome: Option<RolloutOutcome>,
    #[serde(default, rename = "fault")]
    pub(crate) faults: Vec<ScheduledFault>,
    #[serde(default, rename = "trap")]
    pub(crate) traps: Vec<Trap>,
    /// Path of the file.
    #[serde(skip)]
    file: PathBuf,
}

/// Fault, and its time after the first release of the file is seeded.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct ScheduledFault {
    #[serde(with = "seconds")]
    pub(crate) at: Duration,
    #[serde(flatten)]
    pub(crate) fault: Fault,
}

/// Fault that fires at a step of a rollout, whenever that step happens.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Trap {
    pub(crate) when: Trigger,
    /// Number of matching steps to ignore first.
    #[serde(default)]
    pub(crate) skip: u64,
    pub(crate) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RolloutOutcome {
    Done,
    #[serde(rename = "rolled back")]
    RolledBack,
    Aborted,
    /// The rollout has not ended. No scenario can require this, as operators continue until it has.
    #[serde(skip)]
    UnderWay,
}

impl RolloutOutcome {
    pub(crate) fn from_phase(phase: &RolloutPhase) -> Self {
        match phase {
            RolloutPhase::Done => Self::Done,
            RolloutPhase::RolledBack { .. } => Self::RolledBack,
            RolloutPhase::Aborted => Self::Aborted,
            _ => Self::UnderWay,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::RolledBack => "rolled back",
            Self::Aborted => "aborted",
            Self::UnderWay => "under way",
        }
    }
}

/// Reason why a text is not a valid scenario.
#[derive(Debug)]
pub enum ScenarioError {
    /// The text has the wrong format.
    Text(toml::de::Error),
    /// A simulated mesh cannot have this number of hosts.
    Hosts(usize),
    /// The cap allows no node to be out of service.
    Cap,
    /// The scenario rolls nothing out.
    NoReleases,
    /// The scenario has pushes but no followers, has both pushes and releases, or has a push
    /// without exactly one of `release` and `back_to`.
    Pushes,
    /// A fault or a setting names a host that does not exist. Holds the name of the fault or
    /// setting, the host, and the number of hosts.
    NoHost(&'static str, Host, usize),
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(error) => error.fmt(f),
            Self::Hosts(hosts) => write!(f, "hosts = {hosts}: a mesh here has 1 to {HOSTS_MAX}"),
            Self::Cap => f.write_str("cap = 0: nothing could ever be rolled out"),
            Self::NoReleases => f.write_str("releases = []: nothing would be rolled out"),
            Self::Pushes => {
                f.write_str("[[push]]: pushes need followers, take the place of releases, and have either release or back_to")
            }
            Self::NoHost(kind, host, hosts) => {
                write!(f, "{kind}: no host {host}; they are 0 to {}", hosts - 1)
            }
        }
    }
}

impl Error for ScenarioError {}

impl Scenario {
    /// Reads a scenario from a file.
    ///
    /// # Errors
    /// The file cannot be read, or is not a valid scenario.
    pub fn open(file: &Path) -> io::Result<Self> {
        let scenario = Self::parse(&std::fs::read_to_string(file)?).map_err(io::Error::other)?;
        Ok(Self { file: file.to_owned(), ..scenario })
    }

    /// Returns a scenario of `netsim/scenarios/` from its name and its text.
    #[allow(clippy::expect_used)]
    pub(crate) fn built_in(name: &str, text: &str) -> Self {
        let scenario =
            Self::parse(text).expect("Invariant: the simulator's own scenarios are valid");
        Self { file: Path::new("netsim/scenarios").join(name), ..scenario }
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// Reads a scenario.
    ///
    /// # Errors
    /// The text is not a valid scenario. The error says where, or what cannot be run.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let scenario: Self = toml::from_str(text).map_err(ScenarioError::Text)?;
        scenario.validate()?;
        Ok(scenario)
    }

    fn validate(&self) -> Result<(), ScenarioError> {
        if !(1..=HOSTS_MAX).contains(&self.hosts) {
            return Err(ScenarioError::Hosts(self.hosts));
        }
        if self.cap == 0 {
            return Err(ScenarioError::Cap);
        }
        if self.releases.is_empty() && self.pushes.is_empty() {
            return Err(ScenarioError::NoReleases);
        }
        let are_pushes_forbidden = self.followers.is_empty() || !self.releases.is_empty();
        if self.pushes.iter().any(|push| are_pushes_forbidden || !push.is_complete()) {
            return Err(ScenarioError::Pushes);
        }
        let followers = self.followers.iter().map(|host| ("followers", Some(*host)));
        let streams = self.streams.iter().map(|host| ("streams", Some(*host)));
        for (key, host) in followers
            .chain(streams)
            .chain([("origin", self.seed_host), ("balancer", self.balancer)])
            .chain([("broken_new_server", self.broken_new_server)])
        {
            if let Some(host) = host.filter(|host| *host >= self.hosts) {
                return Err(ScenarioError::NoHost(key, host, self.hosts));
            }
        }
        for ScheduledFault { fault, .. } in &self.faults {
            if let Some(host) = fault.hosts().into_iter().find(|host| *host >= self.hosts) {
                return Err(ScenarioError::NoHost(fault.kind(), host, self.hosts));
            }
        }
        Ok(())
    }

    /// Returns the parameters of the mesh that this scenario describes.
    pub(crate) fn shape(&self, seed: u64) -> MeshShape {
        let cap = Cap { count: Some(self.cap), ..Cap::default() };
        let watch_ms = Some(self.watch.as_millis() as u64).filter(|it| *it > 0);
        let absent_after_ms = Some(self.absent_after.as_millis() as u64).filter(|it| *it > 0);
        let strategy = self.blue_green.then_some(RolloutStrategy::BlueGreen);
        let keep = self.blue_green.then_some(Duration::ZERO);
        let (witness, mut policy) = (
            self.witness,
            PolicyChange { watch_ms, absent_after_ms, strategy, keep, ..policy_with_cap(cap) },
        );
        if self.ci_key {
            (policy.stages, policy.soak) = (Some(vec![25, 100]), Some(Duration::from_secs(40)));
            policy.gates = Some(vec![name("approval")]);
        }
        let level = if self.upgrades { Level::PREVIOUS } else { Level::HIGHEST };
        let (balancer, hooks) = (
            self.balancer.map(|host| BalancerParams::haproxy(host, self.users.clone(), seed)),
            self.hooks,
        );
        let side_by_side = match self.shared_socket {
            true => vec![Some(SideBySide::Socket); self.hosts],
            false if self.blue_green => vec![Some(SideBySide::Port(81)); self.hosts],
            false => Vec::new(),
        };
        let job_timeout = Some(self.job_timeout).filter(|it| !it.is_zero());
        let base_shape = MeshShape {
            job_timeout,
            hosts_with_stream: self.streams.clone(),
            broken_new_server: self.broken_new_server,
            ..MeshShape::calm(self.hosts)
        };
        MeshShape {
            has_witness: witness,
            policy,
            level,
            balancer,
            has_hooks: hooks,
            side_by_side,
            has_uniform_timing: false,
            ..base_shape
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "about = \"x\"\nhosts = 3\ncap = 1\nreleases = [\"good\"]\n\
                        ends = \"rolled back\"\n[[fault]]\nat = 1.0\nkind = \"partition\"\n\
                        ways = [[0, 2]]\nwait = 2.0\n";

    fn parse_error(from: &str, to: &str) -> String {
        Scenario::parse(&GOOD.replace(from, to)).unwrap_err().to_string()
    }

    #[test]
    fn invalid_scenario_is_rejected_with_the_reason() {
        assert_eq!(
            Scenario::parse(GOOD).unwrap().required_outcome,
            Some(RolloutOutcome::RolledBack)
        );
        let text = parse_error("[0, 2]", "[0, 3]");
        assert_eq!(text, "partition: no host 3; they are 0 to 2");
        assert!(parse_error("[\"good\"]", "[]").starts_with("releases = []"));
        let text = parse_error("cap = 1", "cap = 1\nfollowers = [3]");
        assert_eq!(text, "followers: no host 3; they are 0 to 2");
        let push = "[[push]]\nat = 0.0\nrelease = \"good\"\n[[fault]]";
        assert!(parse_error("[[fault]]", push).starts_with("[[push]]"));
        assert!(parse_error("hosts = 3", "hosts = 0").starts_with("hosts = 0"));
        assert!(parse_error("cap = 1", "cap = 0").starts_with("cap = 0"));
        assert!(parse_error("rolled back", "rolledback").contains("rolled back"));
        assert!(parse_error("rolled back", "under way").contains("rolled back"));
    }
}
