//! Parser for `baton.toml`, the service definition.

use core::net::SocketAddr;
use core::num::NonZeroU16;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::container::{ContainerError, ContainerSpec, check_variable};
use super::duration::{self, DurationError};
use super::keys::{self, UnknownKey};
use super::path::SafePath;
use super::question::{HttpQuestion, QuestionError};
use super::service::{DRAIN_TIMEOUT, Drain, OnTimeout, Probe, Readiness, Run, ServiceSpec};
use super::task::{TaskSpec, TaskTime, TaskTitle};
use super::template::{self, TemplateError};
use crate::id::{IdError, ServiceName, WorkerName};
use crate::limits::{SERVICE_FILE_BYTES_MAX, TASKS_MAX, WORKERS_MAX};

/// Example of a `baton.toml` that explains every key.
pub const EXAMPLE: &str = include_str!("example.toml");

/// Smallest `baton.toml` that can run a service.
pub const LEAST_FILE: &str = "\
service = \"shop\"
[run]
command = [\"./server\", \"--port\", \"8080\"]
[ready]
http = \"http://127.0.0.1:8080/ready\"
";

/// Why a `baton.toml` is refused or cannot be filled in.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The file is too large.
    #[error("{0} bytes: at most {SERVICE_FILE_BYTES_MAX} are read")]
    TooLarge(usize),
    /// The file is not TOML, or a value has the wrong type.
    #[error("{0}")]
    Toml(String),
    /// The file has an unknown key.
    #[error(transparent)]
    UnknownKey(Box<UnknownKey>),
    /// `service` is not a valid name.
    #[error("service: {0}")]
    Service(IdError),
    /// A value is not a duration.
    #[error("{key}: {error}")]
    Duration {
        /// Key of the value, such as `ready.interval`.
        key: &'static str,
        /// Parsing error.
        error: DurationError,
    },
    /// A duration is zero but must not be.
    #[error("{0}: must be longer than 0")]
    Zero(&'static str),
    /// A duration is too long for a timer.
    #[error("{0}: must be at most 365d")]
    TooLong(&'static str),
    /// `run.command` names no program.
    #[error("run.command: name a program, such as [\"bin/web\", \"--port\", \"8080\"]")]
    NoCommand,
    /// A required section is missing.
    #[error(
        "the section [{0}] is missing, and the service cannot be run without it. A minimal file:\n\n{LEAST_FILE}"
    )]
    NoSection(&'static str),
    /// The file must have exactly one of the three probes.
    #[error(
        "ready: give exactly one of http, tcp and command, by which the service proves that it is ready"
    )]
    OneProbe,
    /// The details of a probe by HTTP are refused.
    #[error(transparent)]
    Question(#[from] QuestionError),
    /// A release of files has a section that needs a process.
    #[error("[files] is for releases without a process of their own: remove it, or {0}")]
    NoProcess(&'static str),
    /// A probe or a drain cannot use the address.
    #[error("{key}: \"{value}\" is not {wanted}")]
    Address {
        /// Key of the address.
        key: &'static str,
        /// Value of the key.
        value: String,
        /// Description of a valid value.
        wanted: &'static str,
    },
    /// The port in the address of a probe is no port.
    #[error(
        "{key}: the port \"{port}\" in {address} is not a number from 1 to 65535. For the group's port, write ${{port}}"
    )]
    Port {
        /// Key of the address.
        key: &'static str,
        /// Value of the key.
        address: String,
        /// Text in the place of the port.
        port: String,
    },
    /// The stop signal does not exist.
    #[error(
        "run.stop_signal: \"{0}\" is not a signal: write TERM, INT, QUIT, HUP, USR1, USR2, KILL, WINCH or a number from 1 to 64"
    )]
    Signal(String),
    /// A task is not valid.
    #[error("task {name}: {problem}")]
    Task {
        /// Name of the task, as written.
        name: String,
        /// Description of the problem.
        problem: String,
    },
    /// `build.command` names no program.
    #[error("build.command: name a program, such as [\"make\"]")]
    NoBuildCommand,
    /// `build.output` is not a path inside the repository.
    #[error(
        "build.output: \"{0}\" is not a directory inside the repository, such as dist. To release all files, remove this line"
    )]
    BuildOutput(String),
    /// A path in `assets` is not one inside the release.
    #[error("assets: \"{0}\" is not a directory inside the release, such as public/assets")]
    Assets(String),
    /// There are too many tasks.
    #[error("{0} tasks: at most {TASKS_MAX} are allowed in one release")]
    TooManyTasks(usize),
    /// A worker is not valid.
    #[error(
        "worker {0}: each worker needs a name of its own, and a command such as [\"bin/jobs\"]"
    )]
    Worker(WorkerName),
    /// There are too many workers.
    #[error("{0} workers: at most {WORKERS_MAX} are allowed in one release")]
    TooManyWorkers(usize),
    /// The release cannot run in a container.
    #[error(transparent)]
    Container(#[from] ContainerError),
    /// A key of `[container]` would give rights on the server.
    #[error(
        "container.{0}: each server decides this itself, in [groups.NAME.container] of its node.toml"
    )]
    ServerKey(&'static str),
    /// A `${name}` is malformed or has no value.
    #[error(transparent)]
    Template(#[from] TemplateError),
}

impl From<UnknownKey> for SpecError {
    fn from(error: UnknownKey) -> Self {
        Self::UnknownKey(Box::new(error))
    }
}

/// Longest duration in a service definition: longer than anyone waits, and no timer overflows.
const SPAN_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Content of a `baton.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceFile {
    /// Service of the release. A command-line flag may name it instead.
    pub service: Option<ServiceName>,
    /// Service definition; `None` if the file has none of its sections.
    pub spec: Option<ServiceSpec>,
    /// Build of the files. Only a command that fetches a repository uses it.
    pub build: Option<BuildSpec>,
    /// Patterns, as in `.gitignore`, of the paths that stay out of the release.
    pub exclude: Vec<String>,
}

/// Command that makes the files of a release from those of a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildSpec {
    /// Program and its arguments.
    pub command: Vec<String>,
    /// Directory to release; `None` for all files.
    pub output: Option<SafePath>,
    /// Time that the command may take. After that it is killed.
    pub timeout: Duration,
}

#[derive(Deserialize)]
struct RawFile {
    service: Option<String>,
    #[serde(default)]
    assets: Vec<String>,
    #[serde(default)]
    exclude: Vec<String>,
    run: Option<RawRun>,
    files: Option<RawFiles>,
    ready: Option<RawReady>,
    drain: Option<RawDrain>,
    #[serde(default)]
    task: Vec<RawTask>,
    #[serde(default)]
    worker: Vec<RawWorker>,
    container: Option<ContainerSpec>,
    build: Option<RawBuild>,
}

#[derive(Deserialize)]
struct RawFiles {
    #[serde(default)]
    env: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct RawWorker {
    name: WorkerName,
    #[serde(flatten)]
    run: RawRun,
}

#[derive(Deserialize)]
struct RawRun {
    #[serde(default)]
    command: Vec<String>,
    #[serde(default)]
    env: BTreeMap<String, String>,
    stop_signal: Option<RawSignal>,
    stop_timeout: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum RawSignal {
    Number(i64),
    Name(String),
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "invalid type: write a number, or a list such as [200, 302]")]
enum RawStatus {
    One(u16),
    Several(Vec<u16>),
}

#[derive(Deserialize)]
struct RawReady {
    http: Option<String>,
    host: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    status: Option<RawStatus>,
    socket: Option<String>,
    tcp: Option<String>,
    command: Option<Vec<String>>,
    interval: Option<String>,
    timeout: Option<String>,
    deadline: Option<String>,
}

#[derive(Default, Deserialize)]
struct RawDrain {
    listen: Option<String>,
    timeout: Option<String>,
    balancer_delay: Option<String>,
    #[serde(default)]
    on_timeout: OnTimeout,
}

#[derive(Deserialize)]
struct RawTask {
    name: String,
    command: Vec<String>,
    when: Option<TaskTime>,
    timeout: Option<String>,
}

#[derive(Deserialize)]
struct RawBuild {
    command: Vec<String>,
    output: Option<String>,
    timeout: Option<String>,
}

/// Time that a build may take by default.
const BUILD_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Time that a task may take by default.
const TASK_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Time that files may take to get ready by default. Nothing has to start, and without a balancer users get their errors meanwhile.
const FILES_DEADLINE: Duration = Duration::from_secs(10);

/// Variable that holds the service's port. Balancers are configured with it as well.
const PORT: &str = "port";

/// Sections of the file and their keys. The first one is the top level.
const SECTIONS: [(&str, &[&str]); 9] = [
    (
        "",
        &[
            "service",
            "assets",
            "exclude",
            "run",
            "files",
            "ready",
            "drain",
            "task",
            "build",
            "worker",
            "container",
        ],
    ),
    ("run", &["command", "env", "stop_signal", "stop_timeout"]),
    ("files", &["env"]),
    (
        "ready",
        &[
            "http", "tcp", "command", "host", "headers", "status", "socket", "interval", "timeout",
            "deadline",
        ],
    ),
    ("drain", &["listen", "timeout", "on_timeout", "balancer_delay"]),
    ("task", &["name", "command", "when", "timeout"]),
    ("build", &["command", "output", "timeout"]),
    ("worker", &["name", "command", "env", "stop_signal", "stop_timeout"]),
    ("container", &["port", "entrypoint", "user", "memory", "cpus", "arguments"]),
];

/// Keys of a container that only a server's configuration may have.
const SERVER_KEYS: [&str; 4] = ["engine", "network", "ports", "volumes"];

/// Parses a `baton.toml`.
///
/// # Errors
/// See [`SpecError`]; each error names the key that caused it.
pub fn parse(text: &str) -> Result<ServiceFile, SpecError> {
    if text.len() > SERVICE_FILE_BYTES_MAX {
        return Err(SpecError::TooLarge(text.len()));
    }
    let malformed = |error: toml::de::Error| SpecError::Toml(error.to_string());
    check_keys(&text.parse().map_err(malformed)?)?;
    let mut raw: RawFile = toml::from_str(text).map_err(malformed)?;
    let service =
        raw.service.take().map(|name| name.parse().map_err(SpecError::Service)).transpose()?;
    let build = raw.build.take().map(build_of).transpose()?;
    let exclude = core::mem::take(&mut raw.exclude);
    let spec = raw.has_service().then(|| spec_of(raw)).transpose()?;
    Ok(ServiceFile { service, spec, build, exclude })
}

impl RawFile {
    fn has_service(&self) -> bool {
        let sections = [
            self.run.is_some(),
            self.files.is_some(),
            self.ready.is_some(),
            self.drain.is_some(),
            self.container.is_some(),
        ];
        sections.contains(&true) || self.task.len() + self.worker.len() + self.assets.len() > 0
    }
}

fn check_keys(file: &toml::Table) -> Result<(), SpecError> {
    let is_given = |key: &&str| file.get("container").is_some_and(|it| it.get(key).is_some());
    if let Some(key) = SERVER_KEYS.into_iter().find(is_given) {
        return Err(SpecError::ServerKey(key));
    }
    for (section, known) in SECTIONS {
        let tables = match file.get(section) {
            _ if section.is_empty() => vec![file],
            Some(toml::Value::Table(table)) => vec![table],
            Some(toml::Value::Array(all)) => all.iter().filter_map(toml::Value::as_table).collect(),
            _ => Vec::new(),
        };
        tables.into_iter().try_for_each(|table| keys::check(table, section, known))?;
    }
    Ok(())
}

fn tasks_of(raw: Vec<RawTask>) -> Result<Vec<TaskSpec>, SpecError> {
    let mut tasks: Vec<TaskSpec> = Vec::new();
    for RawTask { name, command, when, timeout } in raw {
        let refused = |problem: String| SpecError::Task { name: name.clone(), problem };
        let title = TaskTitle {
            name: name.parse().map_err(|error: IdError| refused(error.to_string()))?,
            when: when.unwrap_or(TaskTime::Before),
        };
        if tasks.iter().any(|earlier| earlier.title.name == title.name) {
            return Err(refused("another task has this name".to_owned()));
        }
        if command.first().is_none_or(String::is_empty) {
            return Err(refused("command: name a program, such as [\"bin/migrate\"]".to_owned()));
        }
        let timeout = some_span("task.timeout", timeout, TASK_TIMEOUT)?;
        tasks.push(TaskSpec { title, command, timeout });
    }
    Ok(tasks)
}

fn build_of(raw: RawBuild) -> Result<BuildSpec, SpecError> {
    let RawBuild { command, output, timeout } = raw;
    if command.first().is_none_or(String::is_empty) {
        return Err(SpecError::NoBuildCommand);
    }
    let timeout = some_span("build.timeout", timeout, BUILD_TIMEOUT)?;
    if timeout > SPAN_MAX {
        return Err(SpecError::TooLong("build.timeout"));
    }
    let output = output.map(directory).transpose().map_err(SpecError::BuildOutput)?;
    Ok(BuildSpec { command, output, timeout })
}

/// Parses the path of a directory, which people also write as `./dist/`. The error is the text.
fn directory(text: String) -> Result<SafePath, String> {
    let inside = text.strip_prefix("./").unwrap_or(&text).trim_end_matches('/');
    inside.parse().map_err(|_| text)
}

fn workers_of(raw: Vec<RawWorker>, main: &Run) -> Result<BTreeMap<WorkerName, Run>, SpecError> {
    let mut workers = BTreeMap::new();
    for RawWorker { name, run } in raw {
        let mut run = run_of(run)?;
        run.env = main.env.clone().into_iter().chain(run.env).collect();
        if run.command.first().is_none_or(String::is_empty)
            || workers.insert(name.clone(), run).is_some()
        {
            return Err(SpecError::Worker(name));
        }
    }
    Ok(workers)
}

fn spec_of(raw: RawFile) -> Result<ServiceSpec, SpecError> {
    let tasks = tasks_of(raw.task)?;
    let is_files = raw.files.is_some();
    let mut defaults = Readiness::by(Probe::Nothing(()));
    if is_files {
        defaults.deadline = FILES_DEADLINE;
    }
    let ready = match raw.ready {
        Some(ready) => ready_of(ready, &defaults)?,
        None if is_files => defaults,
        None => return Err(SpecError::NoSection("ready")),
    };
    let lacks_command = |run: &RawRun| run.command.first().is_none_or(String::is_empty);
    if raw.container.is_none() && raw.run.as_ref().is_some_and(lacks_command) {
        return Err(SpecError::NoCommand);
    }
    let mut run = raw.run.map_or(Ok(Run::by_unit()), run_of)?;
    run.env.extend(raw.files.into_iter().flat_map(|files| files.env));
    let assets = raw.assets.into_iter().map(|text| directory(text).map_err(SpecError::Assets));
    let mut spec = ServiceSpec {
        workers: workers_of(raw.worker, &run)?,
        run,
        ready,
        drain: drain_of(raw.drain.unwrap_or_default())?,
        tasks,
        assets: assets.collect::<Result<_, _>>()?,
        container: raw.container,
        is_files,
    };
    // Nodes have the same default. It stays in the manifest, so that the same files give the same release as ever.
    if spec.drain.listen.is_none() && !is_files && variables(&spec).contains(PORT) {
        spec.drain.listen = Some(format!("0.0.0.0:${{{PORT}}}"));
    }
    // The values do not matter here: this only finds malformed variables, which no value could fill.
    map_texts(&spec, |text| template::fill(text, |_| Some(String::new())))?;
    spec.check()?;
    Ok(spec)
}

impl ServiceSpec {
    /// Refuses values that a node could not use, or that would harm it. This check is separate from parsing, because a
    /// definition may come from the manifest of another node.
    ///
    /// # Errors
    /// A duration is too long, or an address is not a URI.
    pub fn check(&self) -> Result<(), SpecError> {
        let spans = [
            ("run.stop_timeout", self.run.stop_timeout),
            ("ready.interval", self.ready.interval),
            ("ready.timeout", self.ready.timeout),
            ("ready.deadline", self.ready.deadline),
            ("drain.timeout", self.drain.timeout),
            ("drain.balancer_delay", self.drain.balancer_delay),
        ];
        let tasks = self.tasks.iter().map(|task| ("task.timeout", task.timeout));
        if self.tasks.len() > TASKS_MAX {
            return Err(SpecError::TooManyTasks(self.tasks.len()));
        }
        if self.workers.len() > WORKERS_MAX {
            return Err(SpecError::TooManyWorkers(self.workers.len()));
        }
        self.check_container()?;
        self.check_files()?;
        self.ready.question.check()?;
        let workers = self.workers.values().map(|run| ("worker.stop_timeout", run.stop_timeout));
        if let Some((key, _)) =
            spans.into_iter().chain(tasks).chain(workers).find(|(_, span)| *span > SPAN_MAX)
        {
            return Err(SpecError::TooLong(key));
        }
        match &self.ready.probe {
            Probe::Http(address) => check_http(address, self.ready.question.has_tls),
            _ if self.ready.question != HttpQuestion::default() => {
                Err(QuestionError::NotHttp.into())
            }
            Probe::Nothing(()) if !self.is_files => Err(SpecError::OneProbe),
            Probe::Tcp(_) | Probe::Command(_) | Probe::Nothing(()) => Ok(()),
        }
    }

    fn check_files(&self) -> Result<(), SpecError> {
        let sections = [
            ("[run]", !self.run.command.is_empty()),
            ("[[worker]]", !self.workers.is_empty()),
            ("[container]", self.container.is_some()),
        ];
        let found = sections.into_iter().find(|(_, is_given)| self.is_files && *is_given);
        found.map_or(Ok(()), |(section, _)| Err(SpecError::NoProcess(section)))
    }

    fn check_container(&self) -> Result<(), ContainerError> {
        let Some(container) = &self.container else { return Ok(()) };
        if !self.assets.is_empty() {
            return Err(ContainerError::Assets);
        }
        let mut variables = self.processes().flat_map(|run| &run.env);
        variables.try_for_each(|(name, value)| check_variable(name, value))?;
        container.check()
    }
}

fn run_of(raw: RawRun) -> Result<Run, SpecError> {
    Ok(Run {
        command: raw.command,
        env: raw.env,
        stop_signal: raw.stop_signal.map(signal_of).transpose()?,
        stop_timeout: span("run.stop_timeout", raw.stop_timeout, Duration::from_secs(10))?,
    })
}

fn ready_of(raw: RawReady, defaults: &Readiness) -> Result<Readiness, SpecError> {
    let mut question = HttpQuestion {
        headers: BTreeMap::new(),
        statuses: match raw.status {
            Some(RawStatus::One(status)) => vec![status],
            Some(RawStatus::Several(statuses)) => statuses,
            None => Vec::new(),
        },
        socket: raw.socket,
        has_tls: raw.http.as_ref().is_some_and(|url| url.starts_with("https://")),
    };
    for (name, value) in raw.host.map(|it| ("host".to_owned(), it)).into_iter().chain(raw.headers) {
        question.add_header(&name, value)?;
    }
    let probe = match (raw.http, raw.tcp, raw.command) {
        (Some(url), None, None) => {
            check_port("ready.http", &url, http_port(&url))?;
            Probe::Http(url)
        }
        (None, Some(address), None) => Probe::Tcp(host_port("ready.tcp", address)?),
        (None, None, Some(command)) if !command.is_empty() => Probe::Command(command),
        _ => return Err(SpecError::OneProbe),
    };
    Ok(Readiness {
        probe,
        interval: some_span("ready.interval", raw.interval, defaults.interval)?,
        timeout: some_span("ready.timeout", raw.timeout, defaults.timeout)?,
        deadline: some_span("ready.deadline", raw.deadline, defaults.deadline)?,
        question,
    })
}

fn drain_of(raw: RawDrain) -> Result<Drain, SpecError> {
    Ok(Drain {
        listen: raw.listen.map(ip_port).transpose()?,
        timeout: span("drain.timeout", raw.timeout, DRAIN_TIMEOUT)?,
        balancer_delay: span("drain.balancer_delay", raw.balancer_delay, Duration::ZERO)?,
        on_timeout: raw.on_timeout,
    })
}

fn span(key: &'static str, text: Option<String>, default: Duration) -> Result<Duration, SpecError> {
    let parse = |text: String| duration::parse(&text);
    text.map_or(Ok(default), parse).map_err(|error| SpecError::Duration { key, error })
}

fn some_span(
    key: &'static str,
    text: Option<String>,
    default: Duration,
) -> Result<Duration, SpecError> {
    let span = span(key, text, default)?;
    if span.is_zero() { Err(SpecError::Zero(key)) } else { Ok(span) }
}

/// Returns the number of a signal on Linux for x86-64 and ARM.
fn signal_of(raw: RawSignal) -> Result<i32, SpecError> {
    let (number, said) = match raw {
        RawSignal::Number(number) => (i32::try_from(number).ok(), number.to_string()),
        RawSignal::Name(name) => {
            let number = match name.strip_prefix("SIG").unwrap_or(&name) {
                "HUP" => Some(1),
                "INT" => Some(2),
                "QUIT" => Some(3),
                "KILL" => Some(9),
                "USR1" => Some(10),
                "USR2" => Some(12),
                "TERM" => Some(15),
                "WINCH" => Some(28),
                _ => None,
            };
            (number, name)
        }
    };
    number.filter(|number| (1..=64).contains(number)).ok_or(SpecError::Signal(said))
}

/// Checks the address of a probe. Its path also goes into the HAProxy configuration, where a line break, a space, a
/// quote, a backslash or a # would end it.
fn check_http(address: &str, has_tls: bool) -> Result<(), SpecError> {
    let wanted =
        "a URI that starts with http:// or https://, without spaces, line breaks, quotes, \\ and #";
    let fits = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '\'' | '\\' | '#');
    let scheme = if has_tls { "https://" } else { "http://" };
    let starts = address.starts_with(scheme) || address.starts_with("${");
    if starts && address.chars().all(fits) {
        return Ok(());
    }
    Err(SpecError::Address { key: "ready.http", value: address.to_owned(), wanted })
}

/// Returns the port in the address of a probe as it is written; `None` if the address names none.
pub fn http_port(address: &str) -> Option<&str> {
    let rest = address.strip_prefix("http://").or_else(|| address.strip_prefix("https://"))?;
    let authority = rest.split(['/', '?']).next()?;
    port_after_host(authority.rsplit('@').next()?)
}

/// Returns the text after the host in `host:port`. The colons of an IPv6 address stand in brackets.
fn port_after_host(address: &str) -> Option<&str> {
    address.rsplit(']').next()?.split_once(':').map(|(_, port)| port)
}

/// Refuses a port that is no number. The nodes check a variable when they have filled it in.
fn check_port(key: &'static str, address: &str, port: Option<&str>) -> Result<(), SpecError> {
    match port {
        Some(port) if !port.contains("${") && port.parse::<NonZeroU16>().is_err() => {
            Err(SpecError::Port { key, address: address.to_owned(), port: port.to_owned() })
        }
        _ => Ok(()),
    }
}

fn host_port(key: &'static str, value: String) -> Result<String, SpecError> {
    if value.contains(':') || value.contains("${") {
        // The resolver also takes an IPv6 address without brackets.
        let port = value.rsplit_once(':').map(|(_, port)| port);
        check_port(key, &value, port)?;
        return Ok(value);
    }
    Err(SpecError::Address { key, value, wanted: "host:port" })
}

/// Checks the address at which connections are counted. The kernel counts them by address, not by host name. Variables
/// are checked after they are filled in.
fn ip_port(value: String) -> Result<String, SpecError> {
    let open = |text: &str| text.contains("${");
    let fits = match value.rsplit_once(':') {
        None => open(&value),
        Some((host, port)) => {
            let host_fits = open(host) || format!("{host}:0").parse::<SocketAddr>().is_ok();
            host_fits && (open(port) || port.parse::<u16>().is_ok())
        }
    };
    if fits { Ok(value) } else { Err(no_ip_port(value)) }
}

fn no_ip_port(value: String) -> SpecError {
    let wanted =
        "IP:port, such as 0.0.0.0:8080: connections are counted by addresses, not by names";
    SpecError::Address { key: "drain.listen", value, wanted }
}

/// Replaces each `${name}` in the definition by the node's value for it.
///
/// # Errors
/// A variable has no value, `drain.listen` is not an address afterwards, or `ready.http` is not a URI.
pub fn fill(spec: &ServiceSpec, vars: &BTreeMap<String, String>) -> Result<ServiceSpec, SpecError> {
    let filled = map_texts(spec, |text| template::fill_from(text, vars))?;
    filled.drain.address()?;
    filled.check()?;
    Ok(filled)
}

impl Drain {
    /// Returns the address at which connections are counted, after variables are filled in.
    ///
    /// # Errors
    /// The text is not a socket address.
    pub fn address(&self) -> Result<Option<SocketAddr>, SpecError> {
        let parse = |text: &String| text.parse().map_err(|_| no_ip_port(text.clone()));
        self.listen.as_ref().map(parse).transpose()
    }
}

/// Returns the names of the variables that [`fill`] needs.
pub fn variables(spec: &ServiceSpec) -> BTreeSet<String> {
    let names = core::cell::RefCell::new(BTreeSet::new());
    let note = |name: &str| {
        names.borrow_mut().insert(name.to_owned());
        Some(String::new())
    };
    // A malformed text stops the collection early; `fill` reports what is wrong with it.
    let _ = map_texts(spec, |text| template::fill(text, note));
    names.into_inner()
}

fn map_texts(
    spec: &ServiceSpec,
    map: impl Fn(&str) -> Result<String, TemplateError>,
) -> Result<ServiceSpec, TemplateError> {
    let all = |texts: &[String]| texts.iter().map(|text| map(text)).collect::<Result<_, _>>();
    let mut spec = spec.clone();
    for run in [&mut spec.run].into_iter().chain(spec.workers.values_mut()) {
        run.command = all(&run.command)?;
        for value in run.env.values_mut() {
            *value = map(value)?;
        }
    }
    spec.ready.probe = match &spec.ready.probe {
        Probe::Http(url) => Probe::Http(map(url)?),
        Probe::Tcp(address) => Probe::Tcp(map(address)?),
        Probe::Command(command) => Probe::Command(all(command)?),
        Probe::Nothing(()) => Probe::Nothing(()),
    };
    let question = &mut spec.ready.question;
    for text in question.headers.values_mut().chain(&mut question.socket) {
        *text = map(text)?;
    }
    spec.drain.listen = spec.drain.listen.as_deref().map(&map).transpose()?;
    for task in &mut spec.tasks {
        task.command = all(&task.command)?;
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: &str = "[run]\ncommand = ['bin/web']\n[ready]\ntcp = '127.0.0.1:80'\n";

    fn refused(text: &str) -> String {
        parse(text).unwrap_err().to_string()
    }

    #[test]
    fn the_least_file_has_sane_defaults() {
        let file = parse(LEAST).unwrap();
        let spec = file.spec.unwrap();
        assert_eq!(file.service, None);
        assert_eq!((spec.run.signal(), spec.run.stop_timeout.as_secs()), (15, 10));
        let ready = &spec.ready;
        let seconds = [ready.interval, ready.timeout, ready.deadline].map(|d| d.as_secs());
        assert_eq!(seconds, [1, 2, 60]);
        assert_eq!(spec.drain.timeout.as_secs(), 30);
        assert!(spec.drain.balancer_delay.is_zero());
        assert_eq!(parse("service = 'web'").unwrap().spec, None);
    }

    #[test]
    fn a_probe_with_a_wrong_port_is_refused() {
        let with = |probe: &str| parse(&format!("[ready]\n{probe}"));
        for port in ["$port", "$PORT", "{port}", "80000", "0", "", "8o"] {
            for probe in [format!("http = 'http://[::1]:{port}/a'"), format!("tcp = 'a:{port}'")] {
                let why = with(&probe).unwrap_err().to_string();
                assert!(why.ends_with("write ${port}"), "{probe}: {why}");
            }
        }
        for host in ["a", "a:81", "[::1]", "[::1]:${port}", "ann:pw@a", "${address}", "a?b=c:d"] {
            with(&format!("http = 'http://{host}/at:noon'")).unwrap();
        }
        with("tcp = '::1:80'").unwrap();
    }

    #[test]
    fn every_key_is_read() {
        let text = r#"
            service = "web"
            [run]
            command = ["bin/web", "--port", "${port}"]
            env = { A = "${a}", HOME = "$${HOME}" }
            stop_signal = "INT"
            stop_timeout = "1m"
            [ready]
            http = "http://127.0.0.1:${port}/ready"
            interval = "250ms"
            timeout = "3s"
            deadline = "2m"
            [drain]
            listen = "0.0.0.0:${port}"
            timeout = "0s"
            balancer_delay = "5s"
        "#;
        let file = parse(text).unwrap();
        assert_eq!(file.service.unwrap().as_str(), "web");
        let spec = file.spec.unwrap();
        assert_eq!(variables(&spec), ["a", "port"].map(String::from).into());
        let vars = [("port", "81"), ("a", "b")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let spec = fill(&spec, &vars).unwrap();
        assert_eq!(spec.run.command, ["bin/web", "--port", "81"]);
        assert_eq!((spec.run.signal(), spec.run.stop_timeout.as_secs()), (2, 60));
        assert_eq!((spec.run.env["A"].as_str(), spec.run.env["HOME"].as_str()), ("b", "${HOME}"));
        assert_eq!(spec.ready.probe, Probe::Http("http://127.0.0.1:81/ready".into()));
        assert_eq!(spec.ready.interval, Duration::from_millis(250));
        assert_eq!(spec.drain.listen.as_deref(), Some("0.0.0.0:81"));
        assert_eq!((spec.drain.timeout, spec.drain.balancer_delay.as_secs()), (Duration::ZERO, 5));
    }

    /// A balancer on another machine connects to the server's own address, not to loopback.
    #[test]
    fn connections_to_the_services_port_are_counted_at_every_address() {
        let listen = |text: &str| parse(text).unwrap().spec.unwrap().drain.listen;
        let by_variable = LEAST.replace(":80", ":${port}");
        assert_eq!(listen(&by_variable).as_deref(), Some("0.0.0.0:${port}"));
        assert_eq!(listen(LEAST), None);
    }

    #[test]
    fn what_no_timer_and_no_configuration_file_can_take_is_refused() {
        let said = refused(&format!("{LEAST}interval = '9999999999999999999s'"));
        assert_eq!(said, "ready.interval: must be at most 365d");
        let http = |url: &str| LEAST.replace("tcp = '127.0.0.1:80'", &format!("http = \"{url}\""));
        for bad in
            ["ftp://a/", "http://a/\\n  server evil 10.0.0.9:80", "http://a/x y", "http://a/#x"]
        {
            assert!(refused(&http(bad)).contains("a URI that starts with http://"), "{bad}");
        }
        let spec = parse(&http("http://a/${path}")).unwrap().spec.unwrap();
        let filled = |path: &str| fill(&spec, &[("path".to_owned(), path.to_owned())].into());
        assert!(filled("ready?full=1").is_ok());
        assert!(filled("x\n").is_err());
    }

    #[test]
    fn a_missing_variable_is_named() {
        let spec = parse(&LEAST.replace("80", "${port}")).unwrap().spec.unwrap();
        let error = fill(&spec, &BTreeMap::new()).unwrap_err();
        assert_eq!(error, SpecError::Template(TemplateError::Missing("port".into())));
    }

    #[test]
    fn the_example_names_every_key_and_says_the_defaults() {
        let least = parse(LEAST_FILE).unwrap().spec.unwrap();
        let example = parse(EXAMPLE).unwrap().spec.unwrap();
        let command = example.run.command.clone();
        let probe = example.ready.probe.clone();
        let filled = ServiceSpec {
            run: Run { command, ..least.run },
            ready: Readiness { probe, ..least.ready },
            drain: Drain { listen: Some("0.0.0.0:${port}".to_owned()), ..least.drain },
            ..least
        };
        assert_eq!(example, filled);
        let (service, rest) = EXAMPLE.split_once("#[[task]]").unwrap();
        // With their comment signs removed, the keys must be valid and show the defaults.
        let is_key = |line: &str| line.starts_with('#') && !line.starts_with("# ");
        let others = [
            "#assets",
            "#exclude",
            "#env",
            "#tcp",
            "#command",
            "#host",
            "#headers",
            "#status",
            "#socket",
            "#listen",
            "#stop_signal",
        ];
        let live = |line: &str| match is_key(line) && !others.iter().any(|it| line.starts_with(it))
        {
            true => format!("{}\n", &line[1..]),
            false => format!("{line}\n"),
        };
        let all: String = service.lines().map(live).collect();
        assert_eq!(parse(&all).unwrap().spec.unwrap(), filled);
        let uncommented = |line: &str| format!("{}\n", line.trim_start_matches('#'));
        let shown = |rest: &str| parse(&format!("{all}\n[[task]]\n{rest}")).unwrap();
        let least = "name = 'migrate'\ncommand = ['./migrate', '--all']\n\
            [build]\ncommand = ['make', 'dist']\noutput = 'dist'\n";
        let (rest, _) = rest.split_once("#[files]").unwrap();
        let rest: String =
            rest.lines().filter(|it| !it.starts_with("# ")).map(uncommented).collect();
        let (defaults, _) = rest.split_once("[[worker]]").unwrap();
        assert_eq!(shown(defaults), shown(least));
        assert_eq!(shown(&rest).spec.unwrap().workers.len(), 1);
        for (section, keys) in SECTIONS {
            let start =
                if section.is_empty() { 0 } else { EXAMPLE.find(&format!("[{section}]")).unwrap() };
            for key in keys {
                let named = |line: &str| {
                    let line = line.trim_start_matches('#');
                    line.starts_with(&format!("{key} =")) || line.trim_matches(['[', ']']) == *key
                };
                assert!(EXAMPLE[start..].lines().any(named), "{section}.{key}");
            }
        }
    }

    #[test]
    fn tasks_keep_their_order_and_have_names_of_their_own() {
        let task = |name: &str, more: &str| {
            format!("[[task]]\nname = '{name}'\ncommand = ['./m', '${{port}}']\n{more}\n")
        };
        let all = [LEAST, &task("migrate", ""), &task("clean", "when = 'after'")].concat();
        let spec = parse(&all).unwrap().spec.unwrap();
        let titles: Vec<_> =
            spec.tasks.iter().map(|it| (it.title.name.as_str(), it.title.when)).collect();
        assert_eq!(titles, [("migrate", TaskTime::Before), ("clean", TaskTime::After)]);
        let filled = fill(&spec, &[("port".to_owned(), "81".to_owned())].into()).unwrap();
        assert_eq!(filled.tasks[0].command, ["./m", "81"]);
        let twice = [LEAST, &task("migrate", ""), &task("migrate", "")].concat();
        assert_eq!(refused(&twice), "task migrate: another task has this name");
        assert!(refused(&[LEAST, &task("a", "wen = 'after'")].concat()).contains("\"task.when\""));
    }

    #[test]
    fn a_build_needs_a_program_and_releases_a_directory_inside_the_repository() {
        let build = |more: &str| parse(&format!("[build]\ncommand = ['make']\n{more}"));
        let parsed = |more: &str| build(more).unwrap().build.unwrap();
        let least = parsed("");
        assert_eq!((least.output.as_ref(), least.timeout.as_secs()), (None, 1800));
        let output = |path: &str| build(&format!("output = '{path}'"));
        for good in ["web/dist", "./web/dist/"] {
            let output = output(good).unwrap().build.unwrap().output.unwrap();
            assert_eq!(output.as_str(), "web/dist");
        }
        for bad in ["", ".", "/", "/srv", "../other", "dist/../.."] {
            assert_eq!(output(bad), Err(SpecError::BuildOutput(bad.to_owned())));
        }
        assert_eq!(parsed("timeout = '2h'").timeout.as_secs(), 7200);
        assert_eq!(build("timeout = '0s'"), Err(SpecError::Zero("build.timeout")));
        assert_eq!(build("timeout = '366d'"), Err(SpecError::TooLong("build.timeout")));
        assert_eq!(parse("[build]\ncommand = []"), Err(SpecError::NoBuildCommand));
        let said = refused("[build]\ncommand = ['make']\noutptu = 'dist'");
        assert!(said.contains("did you mean \"build.output\"?"), "{said}");
    }

    #[test]
    fn files_need_no_probe_and_have_no_process() {
        let spec = parse("[files]").unwrap().spec.unwrap();
        assert!(spec.is_files && !spec.needs_own_unit());
        assert_eq!(spec.ready.probe, Probe::Nothing(()));
        assert_eq!(parse(&format!("[files]\n{LEAST}")), Err(SpecError::NoProcess("[run]")));
    }

    /// A mesh of the lowest level must take every release that uses no newer key.
    #[test]
    fn only_newer_keys_raise_the_level_of_a_release() {
        let level = |text: &str| {
            crate::level::Level::of_frame(&crate::codec::encode(&parse(text).unwrap().spec)).0
        };
        assert_eq!(level(&format!("exclude = ['tests/']\n{LEAST}")), 2);
        let fails = format!("{LEAST}[drain]\non_timeout = 'fail'");
        for newer in ["[files]", "[ready]\nhttp = 'https://a/'", &fails] {
            assert_eq!(level(newer), 3, "{newer}");
        }
    }

    #[test]
    fn unknown_keys_are_named_with_the_nearest() {
        let said = refused(&LEAST.replace("tcp", "tpc"));
        assert_eq!(
            said,
            "unknown key \"ready.tpc\"; did you mean \"ready.tcp\"? [ready] may have http, tcp, command, \
             host, headers, status, socket, interval, timeout, deadline"
        );
        assert!(refused(&format!("servcie = 'a'\n{LEAST}")).contains("\"service\""));
    }

    #[test]
    fn what_cannot_be_run_is_refused_by_its_key() {
        assert_eq!(parse("[run]\ncommand = ['x']\n"), Err(SpecError::NoSection("ready")));
        let without_run = parse("[ready]\ntcp = 'a:1'\n").unwrap().spec.unwrap();
        assert!(without_run.needs_own_unit());
        assert_eq!(parse(&LEAST.replace("'bin/web'", "")), Err(SpecError::NoCommand));
        assert_eq!(parse(&format!("{LEAST}command = ['x']")), Err(SpecError::OneProbe));
        assert_eq!(
            parse(&format!("{LEAST}interval = '0s'")),
            Err(SpecError::Zero("ready.interval"))
        );
        assert!(refused(&format!("{LEAST}timeout = '2'")).starts_with("ready.timeout: \"2\""));
        assert!(refused(&LEAST.replace("127.0.0.1:80", "localhost")).contains("host:port"));
        assert!(refused(&LEAST.replace("bin/web", "${")).contains("needs a name"));
        let drain = |listen: &str| parse(&format!("{LEAST}[drain]\nlisten = '{listen}'"));
        for good in
            ["127.0.0.1:80", "[::]:${port}", "${ip}:${port}", "0.0.0.0:${port}", "${address}"]
        {
            assert!(drain(good).is_ok(), "{good}");
        }
        for bad in ["localhost:80", "localhost:${port}", "127.0.0.1", ":80", "127.0.0.1:http"] {
            let said = drain(bad).unwrap_err().to_string();
            assert!(said.starts_with("drain.listen: ") && said.contains("IP:port"), "{said}");
        }
        let spec = drain("${ip}:80").unwrap().spec.unwrap();
        let filled = |ip: &str| fill(&spec, &[("ip".to_owned(), ip.to_owned())].into());
        assert!(filled("10.0.0.1").is_ok());
        assert!(matches!(filled("localhost"), Err(SpecError::Address { .. })));
        let signal = |value: &str| {
            parse(&LEAST.replace("[ready]", &format!("stop_signal={value}\n[ready]")))
        };
        assert_eq!(signal("'TREM'"), Err(SpecError::Signal("TREM".into())));
        assert_eq!(signal("65"), Err(SpecError::Signal("65".into())));
        assert_eq!(signal("'SIGKILL'").unwrap().spec.unwrap().run.signal(), 9);
        assert!(refused("[run").contains("TOML parse error"));
        assert!(refused("run = 3\n[ready]\ntcp='a:1'").contains("invalid type"));
    }
}
