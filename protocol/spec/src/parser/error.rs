//! Errors from parsing and validating `baton.toml`.

use super::MINIMAL_FILE;
use crate::container::ContainerError;
use crate::duration::DurationError;
use crate::http_probe::HttpProbeError;
use crate::template::TemplateError;
use crate::toml_reader::UnknownKey;
use baton_base::id::{IdError, WorkerName};
use baton_base::limits::{JOBS_MAX, SERVICE_FILE_BYTES_MAX, TASKS_MAX, WORKERS_MAX};

/// Why a `baton.toml` is rejected, or why its variables cannot be substituted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("{0} bytes: at most {SERVICE_FILE_BYTES_MAX} are read")]
    TooLarge(usize),
    /// The file is not TOML, or a value has the wrong type.
    #[error("{0}")]
    Toml(String),
    #[error(transparent)]
    UnknownKey(Box<UnknownKey>),
    /// `service` is not a valid name.
    #[error("service: {0}")]
    InvalidServiceName(IdError),
    /// A value is not a duration.
    #[error("{key}: {error}")]
    Duration {
        /// Key of the value, such as `ready.interval`.
        key: &'static str,
        error: DurationError,
    },
    /// A duration is zero but must not be.
    #[error("{0}: must be longer than 0")]
    ZeroDuration(&'static str),
    /// A duration is too long for a timer.
    #[error("{0}: must be at most 365d")]
    DurationTooLong(&'static str),
    /// `run.command` is empty.
    #[error("run.command: name a program, such as [\"bin/web\", \"--port\", \"8080\"]")]
    NoCommand,
    /// A required section is missing.
    #[error(
        "the section [{0}] is missing, and the service cannot be run without it. A minimal \
         file:\n\n{MINIMAL_FILE}"
    )]
    NoSection(&'static str),
    /// `[ready]` must have exactly one probe.
    #[error(
        "ready: give exactly one of http, tcp, grpc and command, by which the service proves \
         that it is ready"
    )]
    NotExactlyOneProbe,
    #[error(transparent)]
    HttpProbe(#[from] HttpProbeError),
    /// A files-only release has a section that needs a process.
    #[error("[files] is for releases without a process of their own: remove it, or {0}")]
    SectionNeedsProcess(&'static str),
    /// The value of a key is invalid. `wanted` describes a valid one.
    #[error("{key}: \"{value}\" is not {wanted}")]
    InvalidValue { key: &'static str, value: String, wanted: &'static str },
    /// The port in the address of a probe is not a valid number.
    #[error(
        "{key}: the port \"{port}\" in {address} is not a number from 1 to 65535. For the \
         group's port, write ${{port}}"
    )]
    Port {
        key: &'static str,
        address: String,
        /// Text in the place of the port.
        port: String,
    },
    /// The stop signal does not exist.
    #[error(
        "run.stop_signal: \"{0}\" is not a signal: write TERM, INT, QUIT, HUP, USR1, USR2, KILL, \
         WINCH or a number from 1 to 64"
    )]
    Signal(String),
    #[error("task {name}: {problem}")]
    Task {
        /// Name of the task, as written.
        name: String,
        problem: String,
    },
    #[error("job {name}: {problem}")]
    Job {
        /// Name of the job, as written.
        name: String,
        problem: String,
    },
    #[error("{0} jobs: at most {JOBS_MAX} are allowed in one release")]
    TooManyJobs(usize),
    /// `build.command` is empty.
    #[error(
        "build.command: name a program, such as [\"make\"]. Or write: dockerfile = \"Dockerfile\""
    )]
    NoBuildCommand,
    /// A key of `[runtime]` is wrong.
    #[error("runtime: {0}")]
    Runtime(String),
    /// The keys of `[build]` do not fit together.
    #[error("build: {0}")]
    Build(&'static str),
    /// `build.output` is not a path inside the repository.
    #[error(
        "build.output: \"{0}\" is not a directory inside the repository, such as dist. To \
         release all files, remove this line"
    )]
    BuildOutput(String),
    /// A path in `include` is not inside the project.
    #[error(
        "include: \"{0}\" is not a file or a directory inside the project, such as \
         config/database.yml"
    )]
    Include(String),
    /// A path in `assets` is not a directory inside the release.
    #[error("assets: \"{0}\" is not a directory inside the release, such as public/assets")]
    Assets(String),
    /// A path in `writable` is invalid.
    #[error("writable: \"{path}\" {problem}")]
    Writable { path: String, problem: &'static str },
    #[error(transparent)]
    Site(#[from] crate::site::SiteRuleError),
    #[error("{0} tasks: at most {TASKS_MAX} are allowed in one release")]
    TooManyTasks(usize),
    #[error(
        "worker {0}: each worker needs a name of its own, and a command such as [\"bin/jobs\"]"
    )]
    InvalidWorker(WorkerName),
    #[error("{0} workers: at most {WORKERS_MAX} are allowed in one release")]
    TooManyWorkers(usize),
    #[error(transparent)]
    Container(#[from] ContainerError),
    /// A key of `[container]` would grant privileges on the server, so only the server's
    /// `node.toml` may set it.
    #[error(
        "container.{0}: each server decides this itself, in [groups.NAME.container] of its \
         node.toml"
    )]
    ServerOnlySetting(&'static str),
    /// A `${name}` is malformed or has no value.
    #[error(transparent)]
    Template(#[from] TemplateError),
}

impl From<UnknownKey> for SpecError {
    fn from(error: UnknownKey) -> Self {
        Self::UnknownKey(Box::new(error))
    }
}
