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
    holds_secret, items, join_paths, parse, parse_health_check, quote_command, take, text,
    variables,
};
use crate::dockerfile::expand;
use crate::project::data::is_build_output;
use crate::project::files::{Project, is_shell_safe};
use crate::project::image::{
    DEVELOPMENT_WORDS, PRODUCTION_WORDS, PROXY_NAMES, is_development_server,
};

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
    let (usual, all_files) =
        (project.find(DEFAULT_FILES).into_iter().next(), project.find(ALL_FILES));
    let named = |words: &[&str]| all_files.iter().find(|it| has_word(it, words)).cloned();
    let name = named(&PRODUCTION_WORDS).or(usual.clone()).or_else(|| named(&TEMPLATE_WORDS));
    let mut read = Vec::from_iter(name.clone());
    let mut declared = name.map_or_else(Declarations::default, |name| {
        let file = parse(project, &name).and_then(|mut file| {
            // A production file may contain only overrides for the default file.
            let services = file.get("services").and_then(Value::as_object);
            let is_override = services
                .into_iter()
                .flatten()
                .any(|(_, service)| service.get("image").or(service.get("build")).is_none());
            if let Some(usual) = usual.filter(|_| is_override) {
                merge_base(&mut file, parse(project, &usual)?);
                read.push(usual);
            }
            Ok(file)
        });
        file.map_or_else(|unread| *unread, |file| read_services(project, &name, file))
    });
    let others = Vec::from_iter(all_files.into_iter().filter(|it| !read.contains(it)));
    declared
        .unused
        .extend((!others.is_empty()).then(|| format!("the files {}", others.join(", "))));
    Some(declared)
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
        Value::Array(all) => all.iter_mut().for_each(interpolate),
        Value::Object(all) => all.values_mut().for_each(interpolate),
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
        let deferred = variable.replace_all(text, |found: &Captures<'_>| {
            let Some(name) = found.get(1).or(found.get(2)) else { return "$$".to_owned() };
            names.push(name.as_str().to_owned());
            format!("$${{{}}}", name.as_str())
        });
        deferred.into_owned()
    };
    match command {
        Value::String(line) => *line = defer(line),
        Value::Array(all) => {
            let typed = Vec::from_iter(all.iter().filter_map(text));
            let words = Vec::from_iter(typed.iter().map(|word| defer(word)));
            let quote = |word: &String| {
                format!(
                    "\"{}\"",
                    word.replace('\\', "\\\\").replace('"', "\\\"").replace('`', "\\`")
                )
            };
            *command = match words == typed || typed.get(1).is_some_and(|option| option == "-c") {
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
        let part = |name| volume.get(name).and_then(text).unwrap_or_default();
        let mode = if part("read_only") == "true" || part("type") == "tmpfs" { "ro" } else { "" };
        text(&volume).unwrap_or_else(|| format!("{}:{}:{mode}", part("source"), part("target")))
    };
    items(take(service, "/volumes")).into_iter().map(mount).collect()
}

/// Removes the keys that [`read_build`] reads, so that they are not reported as unused.
fn take_build(service: &mut Value) {
    for path in ["/build/context", "/build/dockerfile", "/build/target", "/build/args"] {
        take(service, path);
    }
    service.get_mut("build").filter(|it| it.is_string()).map(Value::take);
}

fn read_build(directory: &str, service: &Value) -> Option<DeclaredBuild> {
    let build = service.get("build")?;
    let key = |name| build.get(name).and_then(text);
    let context =
        join_paths(directory, &text(build).or_else(|| key("context")).unwrap_or_default())?;
    let mut args = variables(build.get("args").cloned().unwrap_or_default());
    args.values_mut().for_each(|value| _ = value.take_if(|it| it.is_empty()));
    let dockerfile = join_paths(&context, key("dockerfile").as_deref().unwrap_or("Dockerfile"))?;
    Some(DeclaredBuild { dockerfile, context: Some(context), target: key("target"), args })
}

/// Distinguishes a worker from a service that seeds a database or runs tests.
fn is_long_running(name: &str, service: &Value, command: &[String]) -> bool {
    match service.get("restart").and_then(text).as_deref() {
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
    let deferred = Vec::from_iter(commands.flat_map(defer_variables));
    interpolate(&mut file);
    let (mut declared, directory) =
        (Declarations::new(name), name.rsplit_once('/').map_or("", |it| it.0));
    let mut services = entries(take(&mut file, "/services"));
    let (project_words, known) =
        (project.name_words(), [&BACKING_SERVICES[..], &PROXY_NAMES].concat());
    let project_words = Vec::from_iter(project_words.iter().map(String::as_str));
    let image = |service: &Value| service.get("image").and_then(text).unwrap_or_default();
    let is_backing = |(name, service): &(String, Value)| {
        has_word(name, &known) || has_word(&image(service), &known) || name == "db"
    };
    let is_alone = services.iter().filter(|it| !is_backing(it)).count() == 1;
    let candidates = services.iter().enumerate().filter(|(_, it)| !is_backing(it)).filter_map(
        |(at, (name, service))| {
            let (has_build, is_web) =
                (read_build(directory, service).is_some(), has_word(name, &WEB_SERVICE_NAMES));
            let is_own = has_build
                || has_word(&image(service), &project_words)
                || has_word(name, &project_words);
            let listens = service
                .get("ports")
                .or(service.get("expose"))
                .is_some_and(|it| !items(it.clone()).is_empty());
            (is_own || is_alone || WEB_SERVICE_NAMES.contains(&name.as_str())).then_some((
                (is_own, has_build, listens, is_web, service.get("command").is_none()),
                at,
            ))
        },
    );
    let main = candidates.max().map(|(_, at)| services.remove(at));
    let recipe =
        |service: &Value| read_build(directory, service).map(|it| (it.dockerfile, it.target));
    let (main_recipe, main_image) =
        main.as_ref().map(|(_, it)| (recipe(it), image(it))).unwrap_or_default();
    // A service with a profile starts only on demand, unless the application has a profile too.
    let has_profiles = main.as_ref().is_some_and(|(_, it)| it.get("profiles").is_some());
    main.into_iter()
        .for_each(|(name, service)| declared.add_application(project, directory, &name, service));
    // Under baton, the names of other Compose services do not resolve as hosts.
    let hosts =
        Vec::from_iter(services.iter().filter(|it| is_backing(it)).map(|(name, _)| name.as_str()));
    if let Some(command) = declared.web.take_if(|it| mentions_host(it, &hosts)) {
        declared.unused.push(format!(
            "the command {} of {name}, which needs another of its services",
            quote_command(&command)
        ));
    }
    for (name, mut service) in services {
        let has_same_image = (main_recipe.is_some() && recipe(&service) == main_recipe)
            || (!main_image.is_empty() && image(&service) == main_image);
        let is_separate = service.get("entrypoint").is_some()
            || (!has_profiles && service.get("profiles").is_some())
            || !items(take(&mut service, "/ports")).is_empty();
        match service
            .get("command")
            .and_then(command_args)
            .filter(|_| has_same_image && !is_separate && !declared.is_for_development)
        {
            Some(command)
                if has_word(&name, &TASK_SERVICE_NAMES)
                    || has_word(&command.join(" "), &TASK_SERVICE_NAMES[..3]) =>
            {
                declared.tasks.insert(name.clone(), command);
                declared.add_companion(project, directory, &name, service);
            }
            Some(command) if is_long_running(&name, &service, &command) => {
                declared.workers.insert(name.clone(), command);
                declared.add_companion(project, directory, &name, service);
            }
            _ => declared.report_unused_service("service", &name, &service),
        }
    }
    let taken = declared.web.iter().chain(declared.workers.values()).chain(declared.tasks.values());
    let taken = String::from_iter(taken.flatten().map(String::as_str));
    for variable in deferred.into_iter().filter(|name| taken.contains(&format!("${{{name}}}"))) {
        declared.env.entry(variable).or_default();
    }
    file.as_object_mut()
        .into_iter()
        .for_each(|object| object.retain(|key, _| !key.starts_with("x-")));
    declared.report_unused_keys(
        &file,
        &["version", "name", "volumes", "networks"],
        &format!("of {name}"),
    );
    declared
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
        let mut key = |path| take(&mut service, path);
        self.web = command_args(&key("/command"));
        let context = self.build.as_ref().and_then(|it| it.context.clone()).unwrap_or_default();
        let has_sources = |mount: &String| {
            let source = mount
                .split_once(':')
                .map(|it| it.0)
                .filter(|it| it.starts_with('.'))
                .and_then(|it| join_paths(directory, it));
            source.is_some_and(|path| path.is_empty() || path == context || path == "src")
        };
        let recipe = self.build.iter().flat_map(|it| it.target.iter().chain([&it.dockerfile]));
        let recipe = Vec::from_iter(recipe.cloned()).join(" ");
        self.is_for_development = mounts.iter().any(has_sources)
            || has_word(&recipe, &DEVELOPMENT_WORDS)
            || self.web.as_ref().is_some_and(|it| is_development_server(&it.join(" ")));
        for mount in mounts.iter().filter(|it| !has_sources(it)) {
            self.add_mount(project, directory, mount);
        }
        let port = |entry: &Value| {
            text(entry.get("target").unwrap_or(entry))?
                .trim_end_matches("/tcp")
                .rsplit(':')
                .next()?
                .parse::<u16>()
                .ok()
        };
        let ports = Vec::from_iter(
            [key("/ports"), key("/expose")].into_iter().flat_map(items).filter_map(|it| port(&it)),
        );
        let check = command_args(&key("/healthcheck/test")).filter(|it| *it != ["NONE"]);
        let health_target = check.as_ref().and_then(|it| parse_health_check(&it.join(" ")));
        self.ports = health_target.as_ref().and_then(|it| it.0).into_iter().chain(ports).collect();
        self.ports.sort_by_key(|it| *it == 443);
        self.probe = health_target.map(|it| it.1);
        let location = format!("of the service {name} in {}", self.file);
        self.unused.extend(
            check
                .filter(|_| self.probe.is_none())
                .map(|command| format!("the health check {} {location}", quote_command(&command))),
        );
        self.env = variables(key("/environment"));
        key("/healthcheck");
        self.report_unused_keys(&service, &IGNORED_KEYS, &location);
    }

    /// Adds the volumes and the variables of a worker or a task. All containers of a group share
    /// their volumes.
    fn add_companion(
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
        for (variable, value) in variables(take(&mut service, "/environment")) {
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
        take(&mut service, "/command");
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
        let (first, second, mode) =
            (parts.next().unwrap_or_default(), parts.next(), parts.next().unwrap_or_default());
        let path = second.unwrap_or(first).trim_end_matches('/');
        let has_files = first.starts_with('.')
            && join_paths(directory, first).is_some_and(|it| project.has_tracked_files(&it));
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
            .and_then(text)
            .or_else(|| Some(quote_command(&command_args(service.get("command")?)?)));
        let detail = detail.map(|it| format!(" ({it})")).unwrap_or_default();
        self.unused.push(format!("the {kind} {name}{detail} of {}", self.file));
    }
}
