//! The service definition of a release: how its service is started, probed and drained. It comes
//! from `baton.toml` at the root of the released tree.
//!
//! A visit is baton's own test requests to the pages of a new instance.

use core::time::Duration;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::container::ContainerSpec;
use super::http_probe::HttpProbeOptions;
use super::job::{JobSpec, JobSummary};
use super::site::SiteRules;
use super::task::{TaskSpec, TaskSummary};
pub use super::template::{LISTEN_IP_VARIABLE, TemplateError};
use crate::intended::IntendedResponses;
pub use crate::parser::{
    BuildRecipe, BuildSpec, EXAMPLE, ImageRecipe, InstallStep, MINIMAL_FILE, ServiceFile,
    SpecError, fill, http_port, parse, variables,
};
use baton_base::codec::{Field, Variant};
use baton_base::id::WorkerName;
use baton_base::path::SafePath;

const SIGTERM: i32 = 15;

/// Default of `drain.timeout`.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Service definition that a release carries. Strings may contain `${name}`, which each node
/// replaces by the variable in its local configuration of the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSpec {
    pub run: ProcessSpec,
    pub ready: Readiness,
    pub drain: DrainSpec,
    /// Commands that run once for each release and group, in order.
    pub tasks: Vec<TaskSpec>,
    /// Directories with static files. While two releases are in service, each release's directories
    /// contain the files of both.
    pub assets: Vec<SafePath>,
    /// Background processes, which get no requests. They inherit the variables of `run`.
    pub workers: BTreeMap<WorkerName, ProcessSpec>,
    /// Settings for all these processes, if the release is an image.
    pub container: Option<ContainerSpec>,
    /// Whether the release has no process of its own: a web server or PHP-FPM reads its files.
    #[serde(rename = "is_files", with = "Field::<3>")]
    pub is_files_only: bool,
    /// Commands that run at set times, each time on one server of the group.
    #[serde(with = "Field::<4>")]
    pub jobs: Vec<JobSpec>,
    /// Directories in which the release may write. Each server has its own copies, which start with
    /// the release's files and are deleted with the release.
    #[serde(with = "Field::<4>")]
    pub writable: Vec<SafePath>,
    /// Whether a files-only release has workers. The field raises the release's level, because
    /// daemons of a lower level would reject such a release.
    #[serde(with = "Field::<4>")]
    pub has_workers_beside_files: bool,
    /// Whether a build has put runtimes into the release. Its processes prefer them to the
    /// system's.
    #[serde(with = "Field::<5>")]
    pub has_runtime: bool,
    /// Workers that run on only one server of the group.
    #[serde(rename = "once", with = "Field::<6>")]
    pub once_workers: Vec<WorkerName>,
    /// Rules for the web server, if the release has no process.
    #[serde(with = "Field::<6>")]
    pub site: SiteRules,
}

impl ServiceSpec {
    /// Whether the release needs a process but has neither a command nor an image, so that only a
    /// custom systemd unit can start it.
    pub fn needs_custom_unit(&self) -> bool {
        self.run.command.is_empty() && self.container.is_none() && !self.is_files_only
    }

    /// Returns the settings of the main process and of each worker.
    pub fn processes(&self) -> impl Iterator<Item = &ProcessSpec> {
        [&self.run].into_iter().chain(self.workers.values())
    }

    pub fn task_summaries(&self) -> Vec<TaskSummary> {
        self.tasks.iter().map(|task| task.summary.clone()).collect()
    }

    pub fn job_summaries(&self) -> Vec<JobSummary> {
        self.jobs.iter().map(|job| job.summary.clone()).collect()
    }
}

/// Settings for starting and stopping a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSpec {
    /// Executable and its arguments. A relative path refers to a file of the release. Empty if a
    /// unit or an image provides the command.
    pub command: Vec<String>,
    /// Environment variables, added to a small fixed set.
    pub env: BTreeMap<String, String>,
    /// Number of the signal that asks the service to stop; `None` for that of the image, or
    /// SIGTERM.
    pub stop_signal: Option<i32>,
    /// Time that the service has to stop before it is killed.
    pub stop_timeout: Duration,
}

impl ProcessSpec {
    /// Settings of a release without a command, which a systemd unit of the server starts.
    pub fn for_custom_unit() -> Self {
        let (env, stop_timeout) = (BTreeMap::new(), Duration::from_secs(10));
        Self { command: Vec::new(), env, stop_signal: None, stop_timeout }
    }

    /// Returns the number of the signal that stops a process outside of a container.
    pub fn signal(&self) -> i32 {
        self.stop_signal.unwrap_or(SIGTERM)
    }
}

/// Settings of the readiness check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    pub probe: ReadinessProbe,
    /// Time between two probes.
    pub interval: Duration,
    /// Timeout of one probe.
    pub timeout: Duration,
    /// Time limit from the start of the service to the first successful probe.
    pub deadline: Duration,
    /// Options of an HTTP probe.
    #[serde(rename = "question", with = "Field::<3>")]
    pub http_options: HttpProbeOptions,
    /// Paths that must work, in addition to the front page that each visit requests. An empty list
    /// turns the visit off.
    #[serde(with = "Field::<5>")]
    pub pages: Option<Vec<String>>,
    /// Error responses that do not count as failures.
    #[serde(with = "Field::<6>")]
    pub intended: IntendedResponses,
}

impl Readiness {
    /// Returns the default settings for a probe.
    pub fn with_probe(probe: ReadinessProbe) -> Self {
        let [interval, timeout, deadline] = [1, 2, 60].map(Duration::from_secs);
        Self {
            probe,
            interval,
            timeout,
            deadline,
            http_options: HttpProbeOptions::default(),
            pages: None,
            intended: IntendedResponses::default(),
        }
    }

    /// Returns the pages that a visit requests; `None` if there is no visit. `has_site` says
    /// whether a balancer reaches the service by HTTP.
    pub fn pages_to_visit(&self, front_page: &str, has_site: bool) -> Option<Vec<String>> {
        let is_visit_enabled = match (&self.pages, &self.probe) {
            (Some(pages), _) => !pages.is_empty(),
            (None, ReadinessProbe::Http(_)) => true,
            (None, ReadinessProbe::Grpc(_)) => false,
            (
                None,
                ReadinessProbe::Tcp(_) | ReadinessProbe::Command(_) | ReadinessProbe::Nothing(()),
            ) => has_site,
        };
        // If the probe requests a login page, that may be the site's only page that loads its
        // styles.
        let login_page = || Vec::from_iter(self.probe.path().filter(|path| path.contains("login")));
        let other_pages =
            self.pages.clone().unwrap_or_else(login_page).into_iter().filter(|it| it != front_page);
        is_visit_enabled.then(|| [front_page.to_owned()].into_iter().chain(other_pages).collect())
    }

    /// Returns the probe's path if a balancer can use it for a plain request, without further
    /// options.
    pub fn path(&self) -> Option<String> {
        self.probe.path().filter(|_| self.http_options == HttpProbeOptions::default())
    }
}

/// Readiness probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadinessProbe {
    /// `GET` of an address.
    Http(String),
    /// TCP connection to `host:port`.
    Tcp(String),
    /// Command that must exit with 0, run in the release's directory.
    Command(Vec<String>),
    /// No probe: a files-only release is ready as soon as its files are in place.
    Nothing(#[serde(with = "Variant::<3>")] ()),
    /// gRPC's health service at `host:port`, which may be followed by `/` and the name of a
    /// service.
    Grpc(#[serde(with = "Variant::<4>")] String),
}

/// Maximum length of a probe path in a release's header. Longer paths are unlikely to be health
/// checks.
const PATH_BYTES_MAX: usize = 256;

impl ReadinessProbe {
    /// Returns the path of an HTTP probe, if it is the same on every node.
    pub fn path(&self) -> Option<String> {
        let Self::Http(url) = self else { return None };
        let (_, path) = url.strip_prefix("http://")?.split_once('/')?;
        let fits = !path.contains("${") && path.len() < PATH_BYTES_MAX;
        fits.then(|| format!("/{path}"))
    }
}

/// Settings for taking a service out of traffic before it is stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainSpec {
    /// `IP:port` on which the service listens. Drained means that no established connection to it
    /// is left. 0.0.0.0 stands for every address. Without this key, each node takes the group's
    /// port at every address.
    pub listen: Option<String>,
    /// Time that open connections have to end once the balancers have stopped sending. After that
    /// the service is stopped.
    pub timeout: Duration,
    /// Time that the balancer may take to notice that the node drains: its check interval times the
    /// number of checks it needs, plus a margin. Zero if there is no balancer.
    pub balancer_delay: Duration,
    /// Reaction to connections that are still open after `timeout`.
    #[serde(with = "Field::<3>")]
    pub on_timeout: OnTimeout,
    /// Time that the balancer may take to notice that the node is back, if that differs.
    #[serde(default, with = "Field::<5>")]
    pub return_delay: Option<Duration>,
}

/// Reaction to connections that outlast `drain.timeout`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnTimeout {
    /// The service gets its stop signal.
    #[default]
    Stop,
    /// The service goes on, and the rollout of a new release fails.
    Fail,
}
