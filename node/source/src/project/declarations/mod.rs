//! Reads the files in which a project tells other tools how it runs in production: `fly.toml`,
//! Kamal, Compose, Procfile and `app.json`.
//!
//! Each reader removes the keys that it understands from the parsed file, and reports the remaining
//! keys as unused.

mod app_json;
mod compose;
mod fly;
mod kamal;
mod secrets;

use std::collections::{BTreeMap, BTreeSet};

use baton_base::collect::CollectTree as _;
use baton_base::text::shorten;
use regex_lite::Regex;
use serde_json::Value;

use super::files::Project;
pub(super) use secrets::{holds_secret, is_secret_name, mask_passwords};

/// Files of platforms that baton cannot read. They are only reported.
const OTHER_PLATFORMS: &str = "render.yaml railway.toml railway.json heroku.yml app.yaml nixpacks.toml captain-definition k8s kubernetes helm chart";

/// Databases, caches and queues that an application uses, but that are not part of it.
pub(super) const BACKING_SERVICES: [&str; 12] = [
    "postgres",
    "postgresql",
    "postgis",
    "mysql",
    "mysqld",
    "mariadb",
    "mongo",
    "redis",
    "valkey",
    "memcached",
    "rabbitmq",
    "elasticsearch",
];

/// Words that mark a file as a template, as in `.env.example`.
const TEMPLATE_WORDS: [&str; 4] = ["example", "sample", "template", "dist"];

/// A command in a message is shortened to this length.
const QUOTE_LEN_MAX: usize = 70;

/// What one file declares.
#[derive(Debug, Default)]
pub(super) struct Declarations {
    pub file: String,
    /// Whether the file describes a development environment.
    pub is_for_development: bool,
    pub build: Option<DeclaredBuild>,
    /// Ports of the service, the likeliest first.
    pub ports: Vec<u16>,
    /// Path of the health check.
    pub probe: Option<String>,
    /// Container paths whose data outlives the container.
    pub volumes: Vec<String>,
    /// Data paths that baton cannot mount as volumes: single files, and names with unusual
    /// characters.
    pub unsupported_volumes: Vec<String>,
    pub workers: BTreeMap<String, Vec<String>>,
    /// For each worker, the variables that differ from those of the service.
    pub worker_env: BTreeMap<String, BTreeMap<String, String>>,
    /// Commands that run before a release starts.
    pub tasks: BTreeMap<String, Vec<String>>,
    /// Command of the process that serves requests.
    pub web: Option<Vec<String>>,
    /// Variables of the service, with their values if the file has them.
    pub env: BTreeMap<String, Option<String>>,
    /// Variable values that apply with or without a container.
    pub settings: BTreeMap<String, String>,
    /// Variables that need a randomly generated value.
    pub random_variables: BTreeSet<String>,
    pub runs_without_container: bool,
    /// Descriptions of the declarations that baton does not use.
    pub unused: Vec<String>,
}

/// How to build an image. Paths are relative to the project root, which is the empty path.
#[derive(Clone, Debug, Default)]
pub(super) struct DeclaredBuild {
    pub dockerfile: String,
    pub context: Option<String>,
    pub target: Option<String>,
    pub args: BTreeMap<String, Option<String>>,
}

/// Reads all declarations of a project. Where two files disagree, the earlier one wins.
pub(super) fn read_all(project: &Project) -> Vec<Declarations> {
    let other_declarations = Declarations {
        env: example_variables(project).into_keys().map(|it| (it, None)).collect_map(),
        unused: project
            .find(OTHER_PLATFORMS)
            .iter()
            .map(|path| format!("{path}, which baton does not read"))
            .collect(),
        ..Declarations::default()
    };
    [
        fly::read(project),
        kamal::read(project),
        compose::read(project),
        procfile(project),
        app_json::read(project),
        Some(other_declarations),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Parses a JSON, TOML or YAML file. On failure, returns declarations that only report the error.
fn parse(project: &Project, file: &str) -> Result<Value, Box<Declarations>> {
    let parsed = project.read_whole(file).and_then(|text| match file.rsplit('.').next() {
        Some("json") => serde_json::from_str(&text).map_err(|it| it.to_string()),
        Some("toml") => toml::from_str(&text).map_err(|it| it.message().to_owned()),
        _ => {
            // Remove ERB tags, because Kamal's file is an ERB template.
            let erb_tag = Regex::new(r"(?s)<%.*?%>").map_err(|it| it.to_string())?;
            serde_saphyr::from_str(&erb_tag.replace_all(&text, "")).map_err(|it| it.to_string())
        }
    });
    parsed.map_err(|reason| {
        let reason = shorten(reason.lines().next().unwrap_or_default(), 2 * QUOTE_LEN_MAX);
        Box::new(Declarations {
            unused: vec![format!("{file}, which cannot be read: {reason}")],
            ..Declarations::default()
        })
    })
}

/// Removes and returns the value at a JSON pointer such as `/deploy/release_command`.
fn take_at(file: &mut Value, path: &str) -> Value {
    file.pointer_mut(path).map(Value::take).unwrap_or_default()
}

fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// Returns the items of a list, or a single value.
fn items(value: Value) -> Vec<Value> {
    match value {
        Value::Array(elements) => elements,
        Value::Null => Vec::new(),
        single_value => vec![single_value],
    }
}

fn entries(value: Value) -> Vec<(String, Value)> {
    match value {
        Value::Object(object) => object.into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Reads variables from a table, or from a list of `NAME=value` and `NAME`.
fn variables(value: Value) -> BTreeMap<String, Option<String>> {
    let parse_assignment = |assignment: String| {
        assignment
            .split_once('=')
            .map_or((assignment.clone(), None), |(name, it)| (name.to_owned(), Some(it.to_owned())))
    };
    match value {
        Value::Object(object) => {
            object.into_iter().map(|(name, it)| (name, scalar_text(&it))).collect_map()
        }
        other => items(other).iter().filter_map(scalar_text).map(parse_assignment).collect_map(),
    }
}

/// Splits a command into arguments. Wraps it in `sh -c` if it needs a shell.
pub(super) fn command_args(value: &Value) -> Option<Vec<String>> {
    let args = match value {
        Value::Array(elements) => elements.iter().filter_map(scalar_text).collect(),
        Value::String(line) => {
            let is_simple = |args: &Vec<String>| {
                args.first().is_none_or(|it| !it.contains('='))
                    && (!line.contains(['$', '&', '|', ';', '<', '>', '`', '*'])
                        || args.get(1).is_some_and(|it| it == "-c"))
            };
            shlex::split(line)
                .filter(is_simple)
                .unwrap_or_else(|| ["sh", "-c", line.trim()].map(str::to_owned).into())
        }
        _ => Vec::new(),
    };
    Some(args).filter(|parts| parts.first().is_some_and(|it| !it.is_empty()))
}

/// Formats a command for a message: shortened, and with passwords masked.
pub(super) fn quote_command(args: &[String]) -> String {
    format!(
        "`{}`",
        shorten(
            &mask_passwords(&Vec::from_iter(args.join(" ").split_whitespace()).join(" ")),
            QUOTE_LEN_MAX
        )
    )
}

/// Returns whether a text contains any of `words` as a whole word, ignoring case.
pub(super) fn has_word(text: &str, words: &[&str]) -> bool {
    text.split(|it: char| !it.is_ascii_alphanumeric())
        .any(|part| words.iter().any(|it| part.eq_ignore_ascii_case(it)))
}

/// Extracts the port and the path of the localhost URL that a health check command requests.
pub(super) fn parse_health_check(check: &str) -> Option<(Option<u16>, String)> {
    let address =
        Regex::new(r"(?:localhost|127\.0\.0\.1|0\.0\.0\.0|\[::1\])(?::(\d*))?(/[\w./?=&-]*)?")
            .ok()?;
    let url_parts = address.captures(check).filter(|captures| {
        check.contains("http") || captures.get(2).is_some() || has_word(check, &["curl", "wget"])
    })?;
    Some((
        url_parts.get(1).and_then(|it| it.as_str().parse().ok()),
        url_parts.get(2).map_or("/", |it| it.as_str()).to_owned(),
    ))
}

/// Joins and normalizes two project paths. Returns `None` if the result is outside the project.
pub(super) fn join_paths(directory: &str, path: &str) -> Option<String> {
    let mut parts = Vec::new();
    for part in directory.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

impl Declarations {
    fn new(file: &str) -> Self {
        Self { file: file.to_owned(), ..Self::default() }
    }

    /// Reports the keys that remain in `table` as unused, except for the ignored ones, which matter
    /// only to the other tool.
    fn report_unused_keys(&mut self, table: &Value, ignored_keys: &[&str], location: &str) {
        fn has_content(value: &Value) -> bool {
            match value {
                Value::Array(elements) => elements.iter().any(has_content),
                Value::Object(object) => object.values().any(has_content),
                other => !other.is_null(),
            }
        }
        let mut keys = Vec::new();
        for (key, value) in table
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(key, _)| !ignored_keys.contains(&key.as_str()))
        {
            let nested_entries =
                value.as_object().into_iter().flatten().filter(|(_, it)| has_content(it));
            keys.extend(nested_entries.map(|(name, _)| format!("{key}.{name}")));
            keys.extend((!value.is_object() && has_content(value)).then(|| key.clone()));
        }
        keys.retain(|it| !ignored_keys.contains(&it.as_str()));
        self.unused.extend((!keys.is_empty()).then(|| format!("{} {location}", keys.join(", "))));
    }

    /// Classifies a process by its name: the web command, a release task, a worker, or unused.
    fn add_process(&mut self, name: &str, command: Vec<String>) {
        match name {
            "web" | "app" => self.web = Some(command),
            "release" => _ = self.tasks.insert(name.to_owned(), command),
            _ if command.first().is_some_and(|it| has_word(it, &BACKING_SERVICES))
                || has_word(name, &["console", "rake", "postdeploy"]) =>
            {
                self.unused.push(format!(
                    "the process {name} of {}, {}",
                    self.file,
                    quote_command(&command)
                ));
            }
            _ => _ = self.workers.insert(name.to_owned(), command),
        }
    }
}

/// A Procfile is not YAML: everything after the first colon is the command.
fn procfile(project: &Project) -> Option<Declarations> {
    let mut declarations = Declarations::new(project.find("Procfile").first()?);
    declarations.runs_without_container = true;
    match project.read(&declarations.file) {
        Err(reason) => declarations.unused.push(reason),
        Ok(text) => {
            for (name, line) in text.lines().filter_map(|it| it.split_once(':')) {
                command_args(&line.into())
                    .into_iter()
                    .for_each(|command| declarations.add_process(name.trim(), command));
            }
        }
    }
    Some(declarations)
}

/// Returns the variables in files such as `.env.example`. The values are made up, and show only the form.
pub(super) fn example_variables(project: &Project) -> BTreeMap<String, String> {
    let files = project
        .directory
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|it| it.file_name().into_string().ok());
    let files = files.filter(|name| {
        has_word(name, &["env"])
            && has_word(name, &TEMPLATE_WORDS)
            && !has_word(name, &["test", "dev", "development"])
    });
    read_variables(&String::from_iter(
        files.collect_set().iter().filter_map(|it| project.read(it).ok()),
    ))
}

/// Reads a file of variables, with the first line of each value. It tolerates invalid lines, which
/// examples often have.
pub(super) fn read_variables(text: &str) -> BTreeMap<String, String> {
    let (mut variables, mut open_quote) = (BTreeMap::new(), None);
    for line in text.lines() {
        match (open_quote, line.split_once('=')) {
            (Some(quote), _) => open_quote = Some(quote).filter(|it| !line.contains(*it)),
            (None, Some((name, value))) => {
                let value = value.trim();
                let quote = value.chars().next().filter(|first| "\"'".contains(*first));
                let text = match quote {
                    Some(quote) => value.split(quote).nth(1),
                    None => value.split(" #").next().map(str::trim_end),
                };
                open_quote = quote.filter(|quote| value.matches(*quote).count() < 2);
                let name = name.trim().trim_start_matches("export ").trim();
                variables.insert(name.to_owned(), text.unwrap_or_default().to_owned());
            }
            (None, None) => {}
        }
    }
    variables
}
