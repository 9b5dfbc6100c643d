//! Parser for `baton.toml`. It deserializes the file into `Raw*` types, and then validates and
//! converts them.
//!
//! - `check` and `addresses` validate a definition, and `error` has the errors.
//! - `variables` substitutes the values of each node.
//! - `build` parses the `[build]` section.
//! - `values` normalizes values that users can write in several ways.

mod addresses;
mod build;
mod check;
mod error;
#[cfg(test)]
mod tests;
mod values;
mod variables;

use core::time::Duration;
use std::collections::BTreeMap;

use serde::Deserialize;

use super::container::ContainerSpec;
use super::http_probe::HttpProbeOptions;
use super::job::{JobSpec, JobSummary};
use super::runtime::RuntimeSpec;
use super::service::{
    DRAIN_TIMEOUT, DrainSpec, OnTimeout, ProcessSpec, Readiness, ReadinessProbe, ServiceSpec,
};
use super::site::SiteRules;
use super::task::{TaskSpec, TaskSummary, TaskTime};
use super::toml_reader::{self, TomlError, TomlMistake};
use super::{duration, template};
use crate::intended::IntendedResponses;
use baton_base::collect::CollectTree as _;
use baton_base::id::{IdError, ServiceName, WorkerName};
use baton_base::limits::SERVICE_FILE_BYTES_MAX;
use baton_base::path::SafePath;

pub use addresses::http_port;
use addresses::{check_host_port, check_ip_port, check_port};
use build::RawBuild;
pub use build::{BuildRecipe, BuildSpec, ImageRecipe, InstallStep};
pub use error::SpecError;
use values::{RawSignal, parse_signal, with_loopback_host};
use variables::map_strings;
pub use variables::{fill, variables};

/// Example of a `baton.toml` that explains every key.
pub const EXAMPLE: &str = include_str!("../example.toml");

/// Smallest `baton.toml` that can run a service.
pub const MINIMAL_FILE: &str = "\
service = \"shop\"
[run]
command = [\"./server\", \"--port\", \"8080\"]
[ready]
http = \"http://127.0.0.1:8080/ready\"
";

/// Longest duration in a service definition: longer than anyone waits, and no timer overflows.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Content of a `baton.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceFile {
    /// Service of the release. A command-line flag may name it instead.
    pub service: Option<ServiceName>,
    /// Service definition; `None` if the file has none of its sections.
    pub spec: Option<ServiceSpec>,
    /// The `[build]` section. Only a command that fetches a repository uses it.
    pub build: Option<BuildSpec>,
    /// Patterns, as in `.gitignore`, of the paths that stay out of the release.
    pub exclude: Vec<String>,
    /// Runtimes of the build, and packages of the servers.
    pub runtime: RuntimeSpec,
    /// Paths that a build gets although git ignores them.
    pub include: Vec<SafePath>,
    /// Whether the file says that no task must migrate a database.
    pub needs_no_migrations: bool,
    /// Whether the file names `ready.deadline`.
    pub has_explicit_deadline: bool,
}

impl ServiceFile {
    /// Returns the definition of files that have no `baton.toml`.
    pub fn for_plain_files() -> Self {
        parse("[files]").unwrap_or_default()
    }

    /// Returns whether a build puts runtimes into the release. A files-only release gets none,
    /// because the web server would publish them.
    pub fn ships_runtime(&self) -> bool {
        self.runtime.is_shipped() && self.spec.as_ref().is_some_and(|it| !it.is_files_only)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    service: Option<String>,
    #[serde(default)]
    assets: Vec<String>,
    #[serde(default)]
    exclude: Vec<String>,
    #[serde(default)]
    include: Vec<String>,
    migrations: Option<bool>,
    #[serde(default)]
    writable: Vec<String>,
    run: Option<RawRun>,
    files: Option<RawFiles>,
    ready: Option<RawReady>,
    drain: Option<RawDrain>,
    #[serde(default)]
    task: Vec<RawTask>,
    #[serde(default)]
    job: Vec<RawJob>,
    #[serde(default)]
    worker: Vec<RawWorker>,
    container: Option<ContainerSpec>,
    build: Option<RawBuild>,
    #[serde(default)]
    runtime: toml::Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFiles {
    #[serde(default, deserialize_with = "values::variables")]
    env: BTreeMap<String, String>,
    root: Option<String>,
    #[serde(default, deserialize_with = "values::paths")]
    closed: Vec<String>,
    #[serde(default, deserialize_with = "values::paths")]
    open: Vec<String>,
    fallback: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawWorker {
    name: WorkerName,
    #[serde(default)]
    once: bool,
    // The keys of `[run]`. A flattened struct could not deny unknown keys.
    #[serde(default, deserialize_with = "values::command")]
    command: Vec<String>,
    #[serde(default, deserialize_with = "values::variables")]
    env: BTreeMap<String, String>,
    stop_signal: Option<RawSignal>,
    stop_timeout: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRun {
    #[serde(default, deserialize_with = "values::command")]
    command: Vec<String>,
    #[serde(default, deserialize_with = "values::variables")]
    env: BTreeMap<String, String>,
    stop_signal: Option<RawSignal>,
    stop_timeout: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "invalid type: write a number, or a list such as [200, 302]")]
enum RawStatus {
    One(u16),
    Several(Vec<u16>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawReady {
    http: Option<String>,
    #[serde(default, deserialize_with = "values::address")]
    tcp: Option<String>,
    #[serde(default, deserialize_with = "values::address")]
    grpc: Option<String>,
    #[serde(default, deserialize_with = "values::command")]
    command: Option<Vec<String>>,
    host: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    status: Option<RawStatus>,
    socket: Option<String>,
    interval: Option<String>,
    timeout: Option<String>,
    deadline: Option<String>,
    #[serde(default, deserialize_with = "values::pages")]
    pages: Option<Vec<String>>,
    #[serde(default, deserialize_with = "values::intended")]
    intended: IntendedResponses,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawDrain {
    #[serde(default, deserialize_with = "values::address")]
    listen: Option<String>,
    timeout: Option<String>,
    balancer_delay: Option<String>,
    return_delay: Option<String>,
    #[serde(default, deserialize_with = "values::case_insensitive")]
    on_timeout: OnTimeout,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawTask {
    name: String,
    #[serde(deserialize_with = "values::command")]
    command: Vec<String>,
    #[serde(default, deserialize_with = "values::optional_case_insensitive")]
    when: Option<TaskTime>,
    #[serde(default)]
    each_server: bool,
    timeout: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawJob {
    name: String,
    schedule: String,
    #[serde(deserialize_with = "values::command")]
    command: Vec<String>,
    timeout: Option<String>,
}

/// Time that a task or a run of a job may take by default.
const TASK_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Default time for a files-only release to become ready. It is short because nothing has to start,
/// and without a balancer visitors see the errors in the meantime.
const FILES_DEADLINE: Duration = Duration::from_secs(10);

/// Variable that holds the service's port. Balancers are configured with it as well.
const PORT_VARIABLE: &str = "port";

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
    let mut raw: RawFile = toml_reader::from_str(text).map_err(|error| spec_error(*error))?;
    let service = raw
        .service
        .take()
        .map(|name| name.parse().map_err(SpecError::InvalidServiceName))
        .transpose()?;
    let runtime = RuntimeSpec::from_table(core::mem::take(&mut raw.runtime))?;
    if raw.container.is_some() && !runtime.tools.is_empty() {
        return Err(SpecError::Runtime(
            "an image has its own: name the version in the Dockerfile".to_owned(),
        ));
    }
    // Only a build can put a runtime into the release.
    let has_runtime = runtime.is_shipped() && raw.files.is_none();
    let build = raw.build.take().or_else(|| has_runtime.then(RawBuild::default));
    let build =
        build.map(|section| section.validate(raw.container.is_some(), has_runtime)).transpose()?;
    let mut exclude = core::mem::take(&mut raw.exclude);
    let include = core::mem::take(&mut raw.include).into_iter();
    let include = include.map(|text| {
        parse_directory(text.trim_start_matches('/').to_owned()).map_err(SpecError::Include)
    });
    let include: Vec<SafePath> = include.collect::<Result<_, _>>()?;
    exclude.extend(include.iter().map(|path| format!("!/{path}")));
    let needs_no_migrations = raw.migrations == Some(false);
    let has_explicit_deadline = raw.ready.as_ref().is_some_and(|ready| ready.deadline.is_some());
    let spec = raw.has_service().then(|| parse_spec(raw)).transpose()?;
    Ok(ServiceFile {
        service,
        spec,
        build,
        exclude,
        runtime,
        include,
        needs_no_migrations,
        has_explicit_deadline,
    })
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
        let list_lengths = [
            self.task.len(),
            self.job.len(),
            self.worker.len(),
            self.assets.len(),
            self.writable.len(),
        ];
        sections.contains(&true) || list_lengths != [0; 5]
    }
}

fn spec_error(error: TomlError) -> SpecError {
    let TomlMistake::UnknownKey(key) = error.mistake else { return SpecError::Toml(error.excerpt) };
    match SERVER_KEYS.into_iter().find(|name| key.section == "container" && key.name == *name) {
        Some(name) => SpecError::ServerOnlySetting(name),
        None => key.into(),
    }
}

fn parse_tasks(raw: Vec<RawTask>) -> Result<Vec<TaskSpec>, SpecError> {
    let mut tasks: Vec<TaskSpec> = Vec::new();
    for RawTask { name, command, when, each_server, timeout } in raw {
        let task_error = |problem: String| SpecError::Task { name: name.clone(), problem };
        let summary = TaskSummary {
            name: name.parse().map_err(|error: IdError| task_error(error.to_string()))?,
            when: when.unwrap_or(TaskTime::Before),
            each_server,
        };
        if tasks.iter().any(|earlier| earlier.summary.name == summary.name) {
            return Err(task_error("another task has this name".to_owned()));
        }
        if command.first().is_none_or(String::is_empty) {
            return Err(task_error(
                "command: name a program, such as [\"bin/migrate\"]".to_owned(),
            ));
        }
        let timeout = parse_nonzero_duration("task.timeout", timeout, TASK_TIMEOUT)?;
        tasks.push(TaskSpec { summary, command, timeout });
    }
    Ok(tasks)
}

fn parse_jobs(raw: Vec<RawJob>) -> Result<Vec<JobSpec>, SpecError> {
    let parse_job = |RawJob { name, schedule, command, timeout }| {
        let job_error = |problem: String| SpecError::Job { name: name.clone(), problem };
        let summary = JobSummary {
            name: name.parse().map_err(|error: IdError| job_error(error.to_string()))?,
            schedule: schedule.parse().map_err(|error| job_error(format!("schedule: {error}")))?,
            timeout: parse_nonzero_duration("job.timeout", timeout, TASK_TIMEOUT)?,
        };
        Ok(JobSpec { summary, command })
    };
    raw.into_iter().map(parse_job).collect()
}

/// Parses the path of a directory, which users also write as `./dist/`. On failure, returns the
/// original text.
fn parse_directory(text: String) -> Result<SafePath, String> {
    let relative_path = text.strip_prefix("./").unwrap_or(&text).trim_end_matches('/');
    relative_path.parse().map_err(|_| text)
}

fn parse_workers(
    raw: Vec<RawWorker>,
    main_process: &ProcessSpec,
) -> Result<BTreeMap<WorkerName, ProcessSpec>, SpecError> {
    let mut workers = BTreeMap::new();
    for RawWorker { name, command, env, stop_signal, stop_timeout, .. } in raw {
        let mut run = parse_run(RawRun { command, env, stop_signal, stop_timeout })?;
        run.env = main_process.env.clone().into_iter().chain(run.env).collect_map();
        if run.command.first().is_none_or(String::is_empty)
            || workers.insert(name.clone(), run).is_some()
        {
            return Err(SpecError::InvalidWorker(name));
        }
    }
    Ok(workers)
}

fn parse_spec(raw: RawFile) -> Result<ServiceSpec, SpecError> {
    let tasks = parse_tasks(raw.task)?;
    let is_files = raw.files.is_some();
    let mut defaults = Readiness::with_probe(ReadinessProbe::Nothing(()));
    if is_files {
        defaults.deadline = FILES_DEADLINE;
    }
    let ready = match raw.ready {
        Some(ready) => parse_ready(ready, &defaults)?,
        None if is_files => defaults,
        None => return Err(SpecError::NoSection("ready")),
    };
    let lacks_command = |run: &RawRun| run.command.first().is_none_or(String::is_empty);
    if raw.container.is_none() && raw.run.as_ref().is_some_and(lacks_command) {
        return Err(SpecError::NoCommand);
    }
    let mut run = raw.run.map_or(Ok(ProcessSpec::for_custom_unit()), parse_run)?;
    let site = raw.files.as_ref().map(|files| {
        SiteRules::from_raw(
            files.root.as_deref(),
            [&files.closed, &files.open],
            files.fallback.as_deref(),
        )
    });
    run.env.extend(raw.files.into_iter().flat_map(|files| files.env));
    let assets =
        raw.assets.into_iter().map(|text| parse_directory(text).map_err(SpecError::Assets));
    let writable_error = |path| SpecError::Writable {
        path,
        problem: "is not a directory inside the release, such as .next/cache",
    };
    let writable =
        raw.writable.into_iter().map(|text| parse_directory(text).map_err(writable_error));
    let mut spec = ServiceSpec {
        once_workers: raw
            .worker
            .iter()
            .filter(|worker| worker.once)
            .map(|worker| worker.name.clone())
            .collect(),
        has_workers_beside_files: is_files && !raw.worker.is_empty(),
        writable: writable.collect::<Result<_, _>>()?,
        workers: parse_workers(raw.worker, &run)?,
        run,
        ready,
        drain: parse_drain(raw.drain.unwrap_or_default())?,
        tasks,
        assets: assets.collect::<Result<_, _>>()?,
        container: raw.container,
        is_files_only: is_files,
        has_runtime: false,
        site: site.unwrap_or_default(),
        jobs: parse_jobs(raw.job)?,
    };
    // Nodes apply the same default. It is still written to the manifest, so that the same files
    // always give the same release.
    if spec.drain.listen.is_none() && !is_files && variables(&spec).contains(PORT_VARIABLE) {
        spec.drain.listen = Some(format!("0.0.0.0:${{{PORT_VARIABLE}}}"));
    }
    // The values do not matter here: this only finds malformed variables, which no value could
    // fill.
    map_strings(&spec, |text| template::fill(text, |_| Some(String::new())))?;
    spec.check()?;
    Ok(spec)
}

fn parse_run(raw: RawRun) -> Result<ProcessSpec, SpecError> {
    Ok(ProcessSpec {
        command: raw.command,
        env: raw.env,
        stop_signal: raw.stop_signal.map(parse_signal).transpose()?,
        stop_timeout: parse_duration(
            "run.stop_timeout",
            raw.stop_timeout,
            Duration::from_secs(10),
        )?,
    })
}

fn parse_ready(raw: RawReady, defaults: &Readiness) -> Result<Readiness, SpecError> {
    let mut http_options = HttpProbeOptions {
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
        http_options.add_header(&name, value)?;
    }
    let probe = match (raw.http, raw.tcp, raw.grpc.map(with_loopback_host), raw.command) {
        (Some(url), None, None, None) => {
            check_port("ready.http", &url, http_port(&url))?;
            ReadinessProbe::Http(url)
        }
        (None, Some(address), None, None) => {
            ReadinessProbe::Tcp(check_host_port("ready.tcp", with_loopback_host(address))?)
        }
        (None, None, Some(target), None) => {
            let address = if target.contains("://") {
                ""
            } else {
                target.split('/').next().unwrap_or_default()
            };
            match check_host_port("ready.grpc", address.to_owned()) {
                Err(SpecError::InvalidValue { key, wanted, .. }) => {
                    return Err(SpecError::InvalidValue { key, value: target, wanted });
                }
                result => result.map(|_| ReadinessProbe::Grpc(target))?,
            }
        }
        (None, None, None, Some(command)) if !command.is_empty() => {
            ReadinessProbe::Command(command)
        }
        // Files need no probe, and `ServiceSpec::check` refuses any other release without one.
        (None, None, None, None) if raw.pages.is_some() || !raw.intended.0.is_empty() => {
            ReadinessProbe::Nothing(())
        }
        _ => return Err(SpecError::NotExactlyOneProbe),
    };
    Ok(Readiness {
        probe,
        interval: parse_nonzero_duration("ready.interval", raw.interval, defaults.interval)?,
        timeout: parse_nonzero_duration("ready.timeout", raw.timeout, defaults.timeout)?,
        deadline: parse_nonzero_duration("ready.deadline", raw.deadline, defaults.deadline)?,
        http_options,
        pages: raw.pages,
        intended: raw.intended,
    })
}

fn parse_drain(raw: RawDrain) -> Result<DrainSpec, SpecError> {
    Ok(DrainSpec {
        listen: raw.listen.map(values::with_wildcard_host).map(check_ip_port).transpose()?,
        timeout: parse_duration("drain.timeout", raw.timeout, DRAIN_TIMEOUT)?,
        balancer_delay: parse_duration("drain.balancer_delay", raw.balancer_delay, Duration::ZERO)?,
        on_timeout: raw.on_timeout,
        return_delay: raw
            .return_delay
            .map(|text| parse_duration("drain.return_delay", Some(text), Duration::ZERO))
            .transpose()?,
    })
}

fn parse_duration(
    key: &'static str,
    text: Option<String>,
    default: Duration,
) -> Result<Duration, SpecError> {
    let parse = |text: String| duration::parse(&text);
    text.map_or(Ok(default), parse).map_err(|error| SpecError::Duration { key, error })
}

fn parse_nonzero_duration(
    key: &'static str,
    text: Option<String>,
    default: Duration,
) -> Result<Duration, SpecError> {
    let parsed = parse_duration(key, text, default)?;
    if parsed.is_zero() { Err(SpecError::ZeroDuration(key)) } else { Ok(parsed) }
}
