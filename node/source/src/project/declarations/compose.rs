//! Reads Compose files, following the Compose Specification.
//!
//! One service is picked as the application. Other services with the same image may become its
//! workers or tasks. The rest are reported as unused.

use std::collections::BTreeMap;
use std::path::Path;

use regex_lite::{Captures, Regex};
use serde_json::Value;

use super::{
    BACKING_SERVICES, Declarations, DeclaredBuild, TEMPLATE_WORDS, command_args, entries, has_word,
    holds_secret, items, join_paths, parse, parse_health_check, quote_command, scalar_text,
    take_at, variables,
};
use crate::dockerfile::expand;
use crate::project::data_dirs::is_build_output;
use crate::project::dockerfile_candidates::{
    DEVELOPMENT_WORDS, PRODUCTION_WORDS, PROXY_NAMES, is_development_server,
};
use crate::project::files::{Project, is_shell_safe};

/// The files that Compose reads by default, and patterns that also match variants such as
/// `compose.prod.yml`.
const DEFAULT_FILES: &str =
    "compose.y*ml docker-compose.y*ml docker/compose.y*ml docker/docker-compose.y*ml";
const ALL_FILES: &str =
    "compose*ml docker-compose*ml production.yml docker/compose*ml docker/docker-compose*ml";

/// Usual names of the service that serves requests, and of services that run once.
const WEB_SERVICE_NAMES: [&str; 7] = ["web", "app", "server", "backend", "api", "django", "rails"];
const TASK_SERVICE_NAMES: [&str; 7] =
    ["migrate", "migration", "migrations", "migrator", "prestart", "release", "init"];

/// Words in the name or the command of a worker.
const WORKER_WORDS: [&str; 13] = [
    "worker",
    "workers",
    "work",
    "queue",
    "job",
    "jobs",
    "consumer",
    "scheduler",
    "clock",
    "cron",
    "beat",
    "celery",
    "sidekiq",
];

const SQLITE_EXTENSIONS: [&str; 3] = ["db", "sqlite", "sqlite3"];

/// Keys that baton replaces with its own units, networks and names.
const IGNORED_KEYS: [&str; 15] = [
    "image",
    "container_name",
    "hostname",
    "restart",
    "depends_on",
    "links",
    "networks",
    "env_file",
    "logging",
    "labels",
    "pull_policy",
    "platform",
    "tty",
    "stdin_open",
    "profiles",
];

pub(super) fn read(project: &Project) -> Option<Declarations> {
    let (default_file, all_files) =
        (project.find(DEFAULT_FILES).into_iter().next(), project.find(ALL_FILES));
    let file_with_word = |words: &[&str]| all_files.iter().find(|it| has_word(it, words)).cloned();
    let name = file_with_word(&PRODUCTION_WORDS)
        .or(default_file.clone())
        .or_else(|| file_with_word(&TEMPLATE_WORDS));
    let mut files_read = Vec::from_iter(name.clone());
    let mut declarations = name.map_or_else(Declarations::default, |name| {
        let file = parse(project, &name).and_then(|mut file| {
            // A production file may contain only overrides for the default file.
            let services = file.get("services").and_then(Value::as_object);
            let is_override = services
                .into_iter()
                .flatten()
                .any(|(_, service)| service.get("image").or(service.get("build")).is_none());
            if let Some(base_file) = default_file.filter(|_| is_override) {
                merge_base(&mut file, parse(project, &base_file)?);
                files_read.push(base_file);
            }
            Ok(file)
        });
        file.map_or_else(|error_report| *error_report, |file| read_services(project, &name, file))
    });
    let unused_files = Vec::from_iter(all_files.into_iter().filter(|it| !files_read.contains(it)));
    declarations.unused.extend(
        (!unused_files.is_empty()).then(|| format!("the files {}", unused_files.join(", "))),
    );
    Some(declarations)
}

/// Recursively adds the keys of `base` that `file` does not have.
fn merge_base(file: &mut Value, base: Value) {
    let Value::Object(object) = file else { return };
    for (key, value) in entries(base) {
        match object.get_mut(&key) {
            Some(existing) => merge_base(existing, value),
            None => _ = object.insert(key, value),
        }
    }
}

/// Replaces each variable by its default.
fn interpolate(value: &mut Value) {
    match value {
        Value::String(text) => *text = expand(text, &BTreeMap::new()),
        Value::Array(elements) => elements.iter_mut().for_each(interpolate),
        Value::Object(object) => object.values_mut().for_each(interpolate),
        _ => {}
    }
}

/// Rewrites a command so that the container's shell expands the variables that have no default.
/// Returns their names.
fn defer_variables(command: &mut Value) -> Vec<String> {
    let Ok(variable) = Regex::new(r"\$\$|\$(\w+)|\$\{(\w+)(?::?\?[^}]*)?\}") else {
        return Vec::new();
    };
    let mut names = Vec::new();
    let mut defer = |text: &str| {
        let deferred = variable.replace_all(text, |captures: &Captures<'_>| {
            let Some(name) = captures.get(1).or(captures.get(2)) else { return "$$".to_owned() };
            names.push(name.as_str().to_owned());
            format!("$${{{}}}", name.as_str())
        });
        deferred.into_owned()
    };
    match command {
        Value::String(line) => *line = defer(line),
        Value::Array(elements) => {
            let original_words = Vec::from_iter(elements.iter().filter_map(scalar_text));
            let words = Vec::from_iter(original_words.iter().map(|word| defer(word)));
            let quote = |word: &String| {
                format!(
                    "\"{}\"",
                    word.replace('\\', "\\\\").replace('"', "\\\"").replace('`', "\\`")
                )
            };
            *command = match words == original_words
                || original_words.get(1).is_some_and(|option| option == "-c")
            {
                true => words.into(),
                false => {
                    format!("exec {}", Vec::from_iter(words.iter().map(quote)).join(" ")).into()
                }
            };
        }
        _ => {}
    }
    names
}

/// Returns each volume of a service as `SOURCE:PATH:MODE`.
fn take_mounts(service: &mut Value) -> Vec<String> {
    let mount = |volume: Value| {
        let part = |name| volume.get(name).and_then(scalar_text).unwrap_or_default();
        let mode = if part("read_only") == "true" || part("type") == "tmpfs" { "ro" } else { "" };
        scalar_text(&volume)
            .unwrap_or_else(|| format!("{}:{}:{mode}", part("source"), part("target")))
    };
    items(take_at(service, "/volumes")).into_iter().map(mount).collect()
}

/// Removes the keys that [`read_build`] reads, so that they are not reported as unused.
fn take_build(service: &mut Value) {
    for path in ["/build/context", "/build/dockerfile", "/build/target", "/build/args"] {
        take_at(service, path);
    }
    service.get_mut("build").filter(|it| it.is_string()).map(Value::take);
}

fn read_build(directory: &str, service: &Value) -> Option<DeclaredBuild> {
    let build = service.get("build")?;
    let key = |name| build.get(name).and_then(scalar_text);
    let context =
        join_paths(directory, &scalar_text(build).or_else(|| key("context")).unwrap_or_default())?;
    let mut args = variables(build.get("args").cloned().unwrap_or_default());
    args.values_mut().for_each(|value| _ = value.take_if(|it| it.is_empty()));
    let dockerfile = join_paths(&context, key("dockerfile").as_deref().unwrap_or("Dockerfile"))?;
    Some(DeclaredBuild { dockerfile, context: Some(context), target: key("target"), args })
}

/// Distinguishes a worker from a service that seeds a database or runs tests.
fn is_long_running(name: &str, service: &Value, command: &[String]) -> bool {
    match service.get("restart").and_then(scalar_text).as_deref() {
        Some("always" | "unless-stopped") => true,
        Some("no" | "false") => false,
        _ => has_word(name, &WORKER_WORDS) || has_word(&command.join(" "), &WORKER_WORDS),
    }
}

/// Returns whether a command mentions one of `hosts` with a port, as in `db:5432` or
/// `/dev/tcp/db/5432`.
fn mentions_host(command: &[String], hosts: &[&str]) -> bool {
    let line = command.join(" ");
    let words = Vec::from_iter(line.split([' ', ':', '/', '@', ';', '=']));
    words.windows(2).any(
        |pair| matches!(pair, [host, port] if hosts.contains(host) && port.parse::<u16>().is_ok()),
    )
}

fn read_services(project: &Project, name: &str, mut file: Value) -> Declarations {
    let commands = file.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten();
    let commands = commands.filter_map(|(_, service)| service.get_mut("command"));
    let deferred_variables = Vec::from_iter(commands.flat_map(defer_variables));
    interpolate(&mut file);
    let (mut declarations, directory) =
        (Declarations::new(name), name.rsplit_once('/').map_or("", |it| it.0));
    let mut services = entries(take_at(&mut file, "/services"));
    let (project_words, backing_names) =
        (project.name_words(), [&BACKING_SERVICES[..], &PROXY_NAMES].concat());
    let project_words = Vec::from_iter(project_words.iter().map(String::as_str));
    let image = |service: &Value| service.get("image").and_then(scalar_text).unwrap_or_default();
    let is_backing = |(name, service): &(String, Value)| {
        has_word(name, &backing_names) || has_word(&image(service), &backing_names) || name == "db"
    };
    let is_only_candidate = services.iter().filter(|it| !is_backing(it)).count() == 1;
    // Rank the services that could be the application. Earlier criteria in the tuple weigh more.
    let candidates = services.iter().enumerate().filter(|(_, it)| !is_backing(it)).filter_map(
        |(index, (name, service))| {
            let (has_build, is_web) =
                (read_build(directory, service).is_some(), has_word(name, &WEB_SERVICE_NAMES));
            let belongs_to_project = has_build
                || has_word(&image(service), &project_words)
                || has_word(name, &project_words);
            let listens = service
                .get("ports")
                .or(service.get("expose"))
                .is_some_and(|it| !items(it.clone()).is_empty());
            (belongs_to_project || is_only_candidate || WEB_SERVICE_NAMES.contains(&name.as_str()))
                .then_some((
                    (
                        belongs_to_project,
                        has_build,
                        listens,
                        is_web,
                        service.get("command").is_none(),
                    ),
                    index,
                ))
        },
    );
    let main_service = candidates.max().map(|(_, index)| services.remove(index));
    let dockerfile_and_target =
        |service: &Value| read_build(directory, service).map(|it| (it.dockerfile, it.target));
    let (main_build, main_image) = main_service
        .as_ref()
        .map(|(_, it)| (dockerfile_and_target(it), image(it)))
        .unwrap_or_default();
    // A service with a profile starts only on demand, unless the application has a profile too.
    let has_profiles = main_service.as_ref().is_some_and(|(_, it)| it.get("profiles").is_some());
    main_service.into_iter().for_each(|(name, service)| {
        declarations.add_application(project, directory, &name, service)
    });
    // Under baton, the names of other Compose services do not resolve as hosts.
    let hosts =
        Vec::from_iter(services.iter().filter(|it| is_backing(it)).map(|(name, _)| name.as_str()));
    if let Some(command) = declarations.web.take_if(|it| mentions_host(it, &hosts)) {
        declarations.unused.push(format!(
            "the command {} of {name}, which needs another of its services",
            quote_command(&command)
        ));
    }
    for (name, mut service) in services {
        let has_same_image = (main_build.is_some()
            && dockerfile_and_target(&service) == main_build)
            || (!main_image.is_empty() && image(&service) == main_image);
        let is_separate = service.get("entrypoint").is_some()
            || (!has_profiles && service.get("profiles").is_some())
            || !items(take_at(&mut service, "/ports")).is_empty();
        match service
            .get("command")
            .and_then(command_args)
            .filter(|_| has_same_image && !is_separate && !declarations.is_for_development)
        {
            Some(command)
                if has_word(&name, &TASK_SERVICE_NAMES)
                    || has_word(&command.join(" "), &TASK_SERVICE_NAMES[..3]) =>
            {
                declarations.tasks.insert(name.clone(), command);
                declarations.add_worker_or_task(project, directory, &name, service);
            }
            Some(command) if is_long_running(&name, &service, &command) => {
                declarations.workers.insert(name.clone(), command);
                declarations.add_worker_or_task(project, directory, &name, service);
            }
            _ => declarations.report_unused_service("service", &name, &service),
        }
    }
    let used_commands = declarations
        .web
        .iter()
        .chain(declarations.workers.values())
        .chain(declarations.tasks.values());
    let used_commands = String::from_iter(used_commands.flatten().map(String::as_str));
    for variable in deferred_variables
        .into_iter()
        .filter(|name| used_commands.contains(&format!("${{{name}}}")))
    {
        declarations.env.entry(variable).or_default();
    }
    file.as_object_mut()
        .into_iter()
        .for_each(|object| object.retain(|key, _| !key.starts_with("x-")));
    declarations.report_unused_keys(
        &file,
        &["version", "name", "volumes", "networks"],
        &format!("of {name}"),
    );
    declarations
}

impl Declarations {
    fn add_application(
        &mut self,
        project: &Project,
        directory: &str,
        name: &str,
        mut service: Value,
    ) {
        self.build = read_build(directory, &service);
        take_build(&mut service);
        let mounts = take_mounts(&mut service);
        let mut take_key = |path| take_at(&mut service, path);
        self.web = command_args(&take_key("/command"));
        let context = self.build.as_ref().and_then(|it| it.context.clone()).unwrap_or_default();
        let mounts_source_code = |mount: &String| {
            let source = mount
                .split_once(':')
                .map(|it| it.0)
                .filter(|it| it.starts_with('.'))
                .and_then(|it| join_paths(directory, it));
            source.is_some_and(|path| path.is_empty() || path == context || path == "src")
        };
        let build_names = self.build.iter().flat_map(|it| it.target.iter().chain([&it.dockerfile]));
        let build_names = Vec::from_iter(build_names.cloned()).join(" ");
        self.is_for_development = mounts.iter().any(mounts_source_code)
            || has_word(&build_names, &DEVELOPMENT_WORDS)
            || self.web.as_ref().is_some_and(|it| is_development_server(&it.join(" ")));
        for mount in mounts.iter().filter(|it| !mounts_source_code(it)) {
            self.add_mount(project, directory, mount);
        }
        let parse_port = |entry: &Value| {
            scalar_text(entry.get("target").unwrap_or(entry))?
                .trim_end_matches("/tcp")
                .rsplit(':')
                .next()?
                .parse::<u16>()
                .ok()
        };
        let ports = Vec::from_iter(
            [take_key("/ports"), take_key("/expose")]
                .into_iter()
                .flat_map(items)
                .filter_map(|it| parse_port(&it)),
        );
        let health_check =
            command_args(&take_key("/healthcheck/test")).filter(|it| *it != ["NONE"]);
        let health_target = health_check.as_ref().and_then(|it| parse_health_check(&it.join(" ")));
        self.ports = health_target.as_ref().and_then(|it| it.0).into_iter().chain(ports).collect();
        // Port 443 goes last, because it serves HTTPS.
        self.ports.sort_by_key(|it| *it == 443);
        self.probe = health_target.map(|it| it.1);
        let location = format!("of the service {name} in {}", self.file);
        self.unused.extend(
            health_check
                .filter(|_| self.probe.is_none())
                .map(|command| format!("the health check {} {location}", quote_command(&command))),
        );
        self.env = variables(take_key("/environment"));
        // Remove the rest of the health check, so that it is not reported as unused.
        take_key("/healthcheck");
        self.report_unused_keys(&service, &IGNORED_KEYS, &location);
    }

    /// Adds the volumes and the variables of a worker or a task. All containers of a group share
    /// their volumes.
    fn add_worker_or_task(
        &mut self,
        project: &Project,
        directory: &str,
        name: &str,
        mut service: Value,
    ) {
        take_build(&mut service);
        take_mounts(&mut service)
            .iter()
            .for_each(|mount| self.add_mount(project, directory, mount));
        for (variable, value) in variables(take_at(&mut service, "/environment")) {
            let differs = self.env.get(&variable) != Some(&value);
            match value.filter(|value| differs && !value.is_empty()) {
                Some(value)
                    if self.workers.contains_key(name) && !holds_secret(&variable, &value) =>
                {
                    self.worker_env.entry(name.to_owned()).or_default().insert(variable, value);
                }
                Some(_) if self.env.contains_key(&variable) => self.unused.push(format!(
                    "the own value of {variable} for the service {name} of {}",
                    self.file
                )),
                _ => _ = self.env.entry(variable).or_default(),
            }
        }
        take_at(&mut service, "/command");
        self.report_unused_keys(
            &service,
            &IGNORED_KEYS,
            &format!("of the service {name} in {}", self.file),
        );
    }

    /// Adds a mount (`SOURCE:PATH:MODE`) to the volumes, or reports it as unused if it holds no
    /// data.
    pub(super) fn add_mount(&mut self, project: &Project, directory: &str, mount: &str) {
        let mut parts = mount.split(':');
        let (source, target, mode) =
            (parts.next().unwrap_or_default(), parts.next(), parts.next().unwrap_or_default());
        let path = target.unwrap_or(source).trim_end_matches('/');
        let has_files = source.starts_with('.')
            && join_paths(directory, source).is_some_and(|it| project.has_tracked_files(&it));
        let is_directory = Path::new(path).extension().is_none()
            && !path.ends_with("/.env")
            && !matches!(path, "/etc/localtime" | "/etc/timezone");
        let is_database = path.rsplit_once('.').is_some_and(|it| SQLITE_EXTENSIONS.contains(&it.1));
        let is_data = (is_database || is_directory && !has_files)
            && path.starts_with('/')
            && !has_word(mode, &["ro"])
            && !is_build_output(path);
        match is_data {
            true if is_database || !is_shell_safe(path) || path.contains([' ', '=', '@']) => {
                self.unsupported_volumes.push(path.to_owned());
            }
            true if self.volumes.iter().any(|volume| volume == path) => {}
            true => self.volumes.push(path.to_owned()),
            false => self.unused.push(format!(
                "the mount {} of {}",
                mount.trim_end_matches(':'),
                self.file
            )),
        }
    }

    /// Reports another container as unused, with its image or its command.
    pub(super) fn report_unused_service(&mut self, kind: &str, name: &str, service: &Value) {
        let detail = service
            .get("image")
            .and_then(scalar_text)
            .or_else(|| Some(quote_command(&command_args(service.get("command")?)?)));
        let detail = detail.map(|it| format!(" ({it})")).unwrap_or_default();
        self.unused.push(format!("the {kind} {name}{detail} of {}", self.file));
    }
}
