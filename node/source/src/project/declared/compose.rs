//! Files of Compose, by the Compose Specification. One of their services is the application.

use std::collections::BTreeMap;
use std::path::Path;

use regex_lite::{Captures, Regex};
use serde_json::Value;

use super::{
    BACKING, Build, Declared, TEMPLATES, asked_by, entries, has_word, holds_secret, items, joined,
    parse, quoted, take, text, variables, words,
};
use crate::dockerfile::expand;
use crate::project::data::is_built;
use crate::project::files::{Project, is_plain};
use crate::project::image::{DEVELOPMENT, PRODUCTION, PROXIES, is_development_server};

/// Files that Compose reads by itself, and those for further purposes.
const USUAL: &str =
    "compose.y*ml docker-compose.y*ml docker/compose.y*ml docker/docker-compose.y*ml";
const FURTHER: &str =
    "compose*ml docker-compose*ml production.yml docker/compose*ml docker/docker-compose*ml";

/// Names of the service that gets the requests, and of one that runs once.
const WEB: [&str; 7] = ["web", "app", "server", "backend", "api", "django", "rails"];
const ONCE: [&str; 7] =
    ["migrate", "migration", "migrations", "migrator", "prestart", "release", "init"];

/// Words in the name or the command of a worker.
const WORKERS: [&str; 13] = [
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

/// Endings of the files of SQLite.
const DATABASES: [&str; 3] = ["db", "sqlite", "sqlite3"];

/// Keys that baton's own units, networks and names replace.
const FOREIGN: [&str; 15] = [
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

pub(super) fn read(project: &Project) -> Option<Declared> {
    let (usual, further) = (project.find(USUAL).into_iter().next(), project.find(FURTHER));
    let named = |words: &[&str]| further.iter().find(|it| has_word(it, words)).cloned();
    let name = named(&PRODUCTION).or(usual.clone()).or_else(|| named(&TEMPLATES));
    let mut read = Vec::from_iter(name.clone());
    let mut declared = name.map_or_else(Declared::default, |name| {
        let file = parse(project, &name).and_then(|mut file| {
            // A file for production may only have what differs.
            let services = file.get("services").and_then(Value::as_object);
            let is_part = services
                .into_iter()
                .flatten()
                .any(|(_, it)| it.get("image").or(it.get("build")).is_none());
            if let Some(usual) = usual.filter(|_| is_part) {
                fill(&mut file, parse(project, &usual)?);
                read.push(usual);
            }
            Ok(file)
        });
        file.map_or_else(|unread| *unread, |file| of_file(project, &name, file))
    });
    let others = Vec::from_iter(further.into_iter().filter(|it| !read.contains(it)));
    declared
        .unused
        .extend((!others.is_empty()).then(|| format!("the files {}", others.join(", "))));
    Some(declared)
}

/// Adds the keys of `base` that a file lacks.
fn fill(file: &mut Value, base: Value) {
    let Value::Object(own) = file else { return };
    for (key, value) in entries(base) {
        match own.get_mut(&key) {
            Some(present) => fill(present, value),
            None => _ = own.insert(key, value),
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

/// Leaves the variables without a default in a command to a shell in the container, and returns their names.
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
    let mount = |it: Value| {
        let part = |name| it.get(name).and_then(text).unwrap_or_default();
        let mode = if part("read_only") == "true" || part("type") == "tmpfs" { "ro" } else { "" };
        text(&it).unwrap_or_else(|| format!("{}:{}:{mode}", part("source"), part("target")))
    };
    items(take(service, "/volumes")).into_iter().map(mount).collect()
}

/// Takes out the keys that [`build_of`] has read.
fn take_build(service: &mut Value) {
    for path in ["/build/context", "/build/dockerfile", "/build/target", "/build/args"] {
        take(service, path);
    }
    service.get_mut("build").filter(|it| it.is_string()).map(Value::take);
}

fn build_of(directory: &str, service: &Value) -> Option<Build> {
    let build = service.get("build")?;
    let key = |name| build.get(name).and_then(text);
    let context = joined(directory, &text(build).or_else(|| key("context")).unwrap_or_default())?;
    let mut args = variables(build.get("args").cloned().unwrap_or_default());
    args.values_mut().for_each(|it| _ = it.take_if(|it| it.is_empty()));
    let dockerfile = joined(&context, key("dockerfile").as_deref().unwrap_or("Dockerfile"))?;
    Some(Build { dockerfile, context: Some(context), target: key("target"), args })
}

/// Returns whether a service is meant to keep running. Others fill a database, or run tests.
fn goes_on(name: &str, service: &Value, command: &[String]) -> bool {
    match service.get("restart").and_then(text).as_deref() {
        Some("always" | "unless-stopped") => true,
        Some("no" | "false") => false,
        _ => has_word(name, &WORKERS) || has_word(&command.join(" "), &WORKERS),
    }
}

/// Returns whether a command has one of these hosts with a port, as in `db:5432` and `/dev/tcp/db/5432`.
fn names_host(command: &[String], hosts: &[&str]) -> bool {
    let line = command.join(" ");
    let words = Vec::from_iter(line.split([' ', ':', '/', '@', ';', '=']));
    words
        .windows(2)
        .any(|it| matches!(it, [host, port] if hosts.contains(host) && port.parse::<u16>().is_ok()))
}

fn of_file(project: &Project, name: &str, mut file: Value) -> Declared {
    let commands = file.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten();
    let commands = commands.filter_map(|(_, service)| service.get_mut("command"));
    let deferred = Vec::from_iter(commands.flat_map(defer_variables));
    interpolate(&mut file);
    let (mut declared, directory) =
        (Declared::of(name), name.rsplit_once('/').map_or("", |it| it.0));
    let mut services = entries(take(&mut file, "/services"));
    let (own, known) = (project.words(), [&BACKING[..], &PROXIES].concat());
    let own = Vec::from_iter(own.iter().map(String::as_str));
    let image = |it: &Value| it.get("image").and_then(text).unwrap_or_default();
    let is_backing = |(name, it): &(String, Value)| {
        has_word(name, &known) || has_word(&image(it), &known) || name == "db"
    };
    let is_alone = services.iter().filter(|it| !is_backing(it)).count() == 1;
    let candidates = services.iter().enumerate().filter(|(_, it)| !is_backing(it)).filter_map(
        |(at, (name, it))| {
            let (has_build, is_web) = (build_of(directory, it).is_some(), has_word(name, &WEB));
            let is_own = has_build || has_word(&image(it), &own) || has_word(name, &own);
            let listens = it
                .get("ports")
                .or(it.get("expose"))
                .is_some_and(|it| !items(it.clone()).is_empty());
            (is_own || is_alone || WEB.contains(&name.as_str()))
                .then_some(((is_own, has_build, listens, is_web, it.get("command").is_none()), at))
        },
    );
    let main = candidates.max().map(|(_, at)| services.remove(at));
    let recipe = |it: &Value| build_of(directory, it).map(|it| (it.dockerfile, it.target));
    let (of_main, image_of_main) =
        main.as_ref().map(|(_, it)| (recipe(it), image(it))).unwrap_or_default();
    // A service with a profile starts only on demand, unless the application has one, too.
    let has_profiles = main.as_ref().is_some_and(|(_, it)| it.get("profiles").is_some());
    main.into_iter()
        .for_each(|(name, service)| declared.add_application(project, directory, &name, service));
    // Here, no other container has the name of a service.
    let hosts =
        Vec::from_iter(services.iter().filter(|it| is_backing(it)).map(|(name, _)| name.as_str()));
    if let Some(command) = declared.web.take_if(|it| names_host(it, &hosts)) {
        declared.unused.push(format!(
            "the command {} of {name}, which needs another of its services",
            quoted(&command)
        ));
    }
    for (name, mut service) in services {
        let has_same_image = (of_main.is_some() && recipe(&service) == of_main)
            || (!image_of_main.is_empty() && image(&service) == image_of_main);
        let is_apart = service.get("entrypoint").is_some()
            || (!has_profiles && service.get("profiles").is_some())
            || !items(take(&mut service, "/ports")).is_empty();
        match service
            .get("command")
            .and_then(words)
            .filter(|_| has_same_image && !is_apart && !declared.is_for_development)
        {
            Some(command) if has_word(&name, &ONCE) || has_word(&command.join(" "), &ONCE[..3]) => {
                declared.tasks.insert(name.clone(), command);
                declared.add_companion(project, directory, &name, service);
            }
            Some(command) if goes_on(&name, &service, &command) => {
                declared.workers.insert(name.clone(), command);
                declared.add_companion(project, directory, &name, service);
            }
            _ => declared.name_service("service", &name, &service),
        }
    }
    let taken = declared.web.iter().chain(declared.workers.values()).chain(declared.tasks.values());
    let taken = String::from_iter(taken.flatten().map(String::as_str));
    for variable in deferred.into_iter().filter(|name| taken.contains(&format!("${{{name}}}"))) {
        declared.env.entry(variable).or_default();
    }
    file.as_object_mut().into_iter().for_each(|it| it.retain(|key, _| !key.starts_with("x-")));
    declared.name_rest(&file, &["version", "name", "volumes", "networks"], &format!("of {name}"));
    declared
}

impl Declared {
    fn add_application(
        &mut self,
        project: &Project,
        directory: &str,
        name: &str,
        mut service: Value,
    ) {
        self.build = build_of(directory, &service);
        take_build(&mut service);
        let mounts = take_mounts(&mut service);
        let mut key = |path| take(&mut service, path);
        self.web = words(&key("/command"));
        let context = self.build.as_ref().and_then(|it| it.context.clone()).unwrap_or_default();
        let has_sources = |mount: &String| {
            let source = mount
                .split_once(':')
                .map(|it| it.0)
                .filter(|it| it.starts_with('.'))
                .and_then(|it| joined(directory, it));
            source.is_some_and(|it| it.is_empty() || it == context || it == "src")
        };
        let recipe = self.build.iter().flat_map(|it| it.target.iter().chain([&it.dockerfile]));
        let recipe = Vec::from_iter(recipe.cloned()).join(" ");
        self.is_for_development = mounts.iter().any(has_sources)
            || has_word(&recipe, &DEVELOPMENT)
            || self.web.as_ref().is_some_and(|it| is_development_server(&it.join(" ")));
        for mount in mounts.iter().filter(|it| !has_sources(it)) {
            self.add_mount(project, directory, mount);
        }
        let port = |it: &Value| {
            text(it.get("target").unwrap_or(it))?
                .trim_end_matches("/tcp")
                .rsplit(':')
                .next()?
                .parse::<u16>()
                .ok()
        };
        let ports = Vec::from_iter(
            [key("/ports"), key("/expose")].into_iter().flat_map(items).filter_map(|it| port(&it)),
        );
        let check = words(&key("/healthcheck/test")).filter(|it| *it != ["NONE"]);
        let asked = check.as_ref().and_then(|it| asked_by(&it.join(" ")));
        self.ports = asked.as_ref().and_then(|it| it.0).into_iter().chain(ports).collect();
        self.ports.sort_by_key(|it| *it == 443);
        self.probe = asked.map(|it| it.1);
        let place = format!("of the service {name} in {}", self.file);
        self.unused.extend(
            check
                .filter(|_| self.probe.is_none())
                .map(|it| format!("the health check {} {place}", quoted(&it))),
        );
        self.env = variables(key("/environment"));
        key("/healthcheck");
        self.name_rest(&service, &FOREIGN, &place);
    }

    /// Adds the volumes and the variables of a worker or a task. All containers of a group share their volumes.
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
        self.name_rest(&service, &FOREIGN, &format!("of the service {name} in {}", self.file));
    }

    /// Adds `SOURCE:PATH:MODE` to the volumes, or names it if the service keeps no data there.
    pub(super) fn add_mount(&mut self, project: &Project, directory: &str, mount: &str) {
        let mut parts = mount.split(':');
        let (first, second, mode) =
            (parts.next().unwrap_or_default(), parts.next(), parts.next().unwrap_or_default());
        let path = second.unwrap_or(first).trim_end_matches('/');
        let has_files = first.starts_with('.')
            && joined(directory, first).is_some_and(|it| project.has_own_files(&it));
        let is_directory = Path::new(path).extension().is_none()
            && !path.ends_with("/.env")
            && !matches!(path, "/etc/localtime" | "/etc/timezone");
        let is_database = path.rsplit_once('.').is_some_and(|it| DATABASES.contains(&it.1));
        let is_data = (is_database || is_directory && !has_files)
            && path.starts_with('/')
            && !has_word(mode, &["ro"])
            && !is_built(path);
        match is_data {
            true if is_database || !is_plain(path) || path.contains([' ', '=', '@']) => {
                self.odd_volumes.push(path.to_owned());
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

    /// Names a further container, with its image or its command.
    pub(super) fn name_service(&mut self, kind: &str, name: &str, service: &Value) {
        let what = service
            .get("image")
            .and_then(text)
            .or_else(|| Some(quoted(&words(service.get("command")?)?)));
        let what = what.map(|it| format!(" ({it})")).unwrap_or_default();
        self.unused.push(format!("the {kind} {name}{what} of {}", self.file));
    }
}
