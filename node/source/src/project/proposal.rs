//! Proposed `baton.toml`, with the lines for `node.toml` and what a person must check.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use baton_protocol::baton_toml::runtime::Tool;
use baton_protocol::baton_toml::site::{CLOSED_MAX, closes};
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, Table, Value, value};

use super::declared::Build;
use super::knowledge::{Kind, Rule};
use crate::contents::Contents;
use crate::htaccess;

/// Paths that no release needs: secrets, logs and the settings of editors. Names without a slash count at any depth.
const ALWAYS_EXCLUDED: [&str; 7] =
    [".env", ".env.*", "*.log", "/.github/", "/.idea/", "/.vscode/", ".DS_Store"];

/// Patterns of what builds usually make, whatever the framework is.
const USUAL_RESULTS: [&str; 8] =
    ["dist", "build", "out", "generated", "vendor", "node_modules", "/public/*/", "/static/*/"];

/// Paths that git ignores and that `exclude` names. More would bury the rest of the file.
const IGNORED_MAX: usize = 100;

/// Proposed `baton.toml`.
#[derive(Debug, Default)]
pub struct Proposal {
    pub(super) service: String,
    /// Values of all rules that have applied.
    pub(super) all: Rule,
    pub(super) parts: Vec<String>,
    /// Build of the image, for a Dockerfile.
    pub(super) image: Option<Build>,
    /// Version of each tool.
    pub(super) versions: BTreeMap<Tool, String>,
    /// Way to the top of the workspace, for a member.
    pub(super) root: Option<String>,
    /// Things that the project declares, and that the file does not use.
    pub unused: Vec<String>,
    /// Variables that the project names, and that the file does not set.
    pub variables: BTreeSet<String>,
}

fn list<T: AsRef<str>>(words: impl IntoIterator<Item = T>) -> Item {
    value(words.into_iter().map(|word| word.as_ref().to_owned()).collect::<Array>())
}

fn pairs(all: &BTreeMap<String, String>) -> Item {
    value(
        all.iter().map(|(name, text)| (name.as_str(), Value::from(text))).collect::<InlineTable>(),
    )
}

/// Returns a table without the keys that have no value, or an empty one.
fn table<'a>(keys: impl IntoIterator<Item = (&'a str, Option<Item>)>) -> Table {
    let is_empty = |it: &Item| {
        it.as_array().is_some_and(Array::is_empty)
            || it.as_inline_table().is_some_and(InlineTable::is_empty)
    };
    let mut table = Table::new();
    for (key, item) in keys {
        item.filter(|it| !is_empty(it)).map(|it| table.insert(key, it));
    }
    table
}

/// Returns whether a command starts work by the clock, so that a second copy would do everything twice.
fn is_scheduler(command: &str) -> bool {
    let words = Vec::from_iter(command.split([' ', '/', '\'', '"']));
    let has = |names: &[&str]| words.iter().any(|word| names.contains(word));
    (has(&["celery"]) && has(&["beat", "--beat", "-B"]))
        || has(&["clockwork", "clock.py", "rqscheduler", "resque:scheduler", "schedule:work"])
}

fn matcher<'a>(patterns: impl IntoIterator<Item = &'a String>) -> Gitignore {
    let mut builder = GitignoreBuilder::new("");
    patterns.into_iter().for_each(|it| _ = builder.add_line(None, it));
    builder.build().unwrap_or_else(|_| Gitignore::empty())
}

impl Proposal {
    /// Adds the values of a rule, whose texts `fill` completes.
    pub(super) fn take(
        &mut self,
        rule: &Rule,
        fill: impl Fn(&str) -> Result<String, String>,
    ) -> Result<(), String> {
        let all = &mut self.all;
        for (to, from) in [
            (&mut all.name, &rule.name),
            (&mut all.output, &rule.output),
            (&mut all.root, &rule.root),
            (&mut all.fallback, &rule.fallback),
            (&mut all.run, &rule.run),
            (&mut all.port, &rule.port),
            (&mut all.probe, &rule.probe),
            (&mut all.host, &rule.host),
            (&mut all.interval, &rule.interval),
            (&mut all.deadline, &rule.deadline),
            (&mut all.user, &rule.user),
            (&mut all.secrets, &rule.secrets),
        ] {
            *to = from.as_deref().map(&fill).transpose()?.or(to.take());
        }
        for (to, from) in [
            (&mut all.build, &rule.build),
            (&mut all.install, &rule.install),
            (&mut all.install_from, &rule.install_from),
            (&mut all.packages, &rule.packages),
            (&mut all.build_packages, &rule.build_packages),
            (&mut all.closed, &rule.closed),
            (&mut all.assets, &rule.assets),
            (&mut all.writable, &rule.writable),
            (&mut all.exclude, &rule.exclude),
            (&mut all.releases, &rule.releases),
            (&mut all.results, &rule.results),
            (&mut all.persist, &rule.persist),
            (&mut all.assumes, &rule.assumes),
            (&mut all.unknown, &rule.unknown),
            (&mut all.warns, &rule.warns),
        ] {
            for text in from {
                let text = fill(text)?.replace("  ", " ");
                to.extend((!to.contains(&text)).then_some(text));
            }
        }
        for (to, from) in [
            (&mut all.env, &rule.env),
            (&mut all.tasks, &rule.tasks),
            (&mut all.workers, &rule.workers),
            (&mut all.jobs, &rule.jobs),
            (&mut all.headers, &rule.headers),
        ] {
            for (name, text) in from {
                to.insert(name.clone(), fill(text)?);
            }
        }
        all.runtime.extend(&rule.runtime);
        all.kind = rule.kind.or(all.kind);
        all.each_server |= rule.each_server;
        all.grpc |= rule.grpc;
        all.statuses.extend(&rule.statuses);
        all.vague |= rule.vague;
        self.parts.extend(rule.with.clone());
        Ok(())
    }

    /// Excludes the paths that git ignores, each with whether it is a directory, apart from the results of the build.
    pub(super) fn exclude_ignored(&mut self, ignored: &[(PathBuf, bool)]) {
        let all = &self.all;
        // `exclude` applies to the output, all of which is a result.
        if all.output.is_some() {
            return;
        }
        let results = Vec::from_iter(
            all.results.iter().cloned().chain(all.assets.iter().map(|it| format!("/{it}"))),
        );
        let usual = USUAL_RESULTS.map(str::to_owned).into_iter().filter(|_| !all.build.is_empty());
        let results = Vec::from_iter(results.into_iter().chain(usual));
        let settled =
            matcher(results.iter().chain(&self.excluded()).chain([&"__pycache__".to_owned()]));
        let left = ignored.iter().filter_map(|(path, is_directory)| {
            let name = format!("/{}{}", path.to_str()?, if *is_directory { "/" } else { "" });
            let is_settled = settled.matched_path_or_any_parents(path, *is_directory).is_ignore();
            let has_result = *is_directory && results.iter().any(|it| it.starts_with(&name));
            let escape = |c: char| "\\*?[]{} ".contains(c).then_some('\\').into_iter().chain([c]);
            (!is_settled && !has_result && !name.contains(char::is_control))
                .then(|| name.chars().flat_map(escape).collect::<String>())
        });
        let mut left = Vec::from_iter(left);
        if left.len() > IGNORED_MAX {
            self.all.warns.push(format!("git ignores {} paths, and exclude has only the first {IGNORED_MAX}. Add patterns for the others", left.len()));
            left.truncate(IGNORED_MAX);
        }
        if !left.is_empty() {
            self.all.assumes.push(format!(
                "the release needs none of these paths, which git ignores: {}. Take a result of the build out of exclude, and put a \
                 file with settings into persist",
                left.join(", ")
            ));
            self.all.exclude.extend(left);
        }
    }

    /// Closes what the `.htaccess` files of a PHP project close for Apache.
    pub(super) fn close_denied(&mut self, directory: &Path) {
        if self.kind() != Kind::Files || self.all.user.is_none() {
            return;
        }
        let excluded = matcher(&self.excluded());
        let mut files = Contents::all_of(directory).files;
        files.retain(|file| !excluded.matched_path_or_any_parents(file, false).is_ignore());
        let (mut denied, all) = (htaccess::denied(directory, &files), &mut self.all);
        let has_index = |root: &&str| directory.join(root).join("index.php").is_file();
        let root = all
            .root
            .as_deref()
            .or_else(|| ["public", "webroot", "web"].into_iter().find(has_index));
        // Beside the root, only what the top of the project closes is worth a line: it holds again after a rollback to a wider root.
        denied.retain(|path| {
            root.is_none_or(|root| {
                !closes(path, root)
                    && (path.starts_with(&format!("{root}/"))
                        || !path.contains('/') && all.root.is_some())
            }) && !all.closed.iter().any(|entry| closes(entry, path))
        });
        denied.sort_by_key(|path| path.matches('/').count());
        let room = CLOSED_MAX.saturating_sub(all.closed.len());
        if denied.len() > room {
            all.warns.push(format!(
                ".htaccess closes {} paths, and closed under [files] has room for {room}. Replace some by patterns, such as **/*.txt. baton deploy names the others",
                denied.len()
            ));
        }
        if !denied.is_empty() {
            all.assumes.push("no visitor needs the paths of closed under [files], which are those that .htaccess denies".to_owned());
        }
        all.closed.extend(denied.into_iter().take(room));
    }

    fn excluded(&self) -> Vec<String> {
        // This keeps them on the laptop. What the image gets is the matter of `.dockerignore`.
        if self.kind() == Kind::Image {
            return ALWAYS_EXCLUDED
                .into_iter()
                .filter(|it| it.starts_with(".env"))
                .map(str::to_owned)
                .collect();
        }
        let usual = ALWAYS_EXCLUDED
            .map(str::to_owned)
            .into_iter()
            .filter(|it| !self.all.releases.contains(it));
        // A pattern for the top of the sources would hit something else in the output.
        let own =
            self.all.exclude.iter().filter(|it| self.all.output.is_none() || !it.starts_with('/'));
        usual.chain(own.cloned()).collect()
    }

    fn kind(&self) -> Kind {
        self.all.kind.unwrap_or_default()
    }

    /// Returns the kind of the project, for people, such as `Django with migrations`.
    pub fn found(&self) -> String {
        let name = self.all.name.as_deref().unwrap_or_default();
        if self.parts.is_empty() {
            name.to_owned()
        } else {
            format!("{name} with {}", self.parts.join(", "))
        }
    }

    /// Returns the choices that the files do not prove, and what the servers need.
    pub fn assumptions(&self) -> Vec<String> {
        let writes = "the application writes only below the paths of `persist` and `writable`";
        let has_code = self.kind() == Kind::Process || self.all.user.is_some();
        self.all.assumes.iter().cloned().chain(has_code.then(|| writes.to_owned())).collect()
    }

    /// Returns what the files do not tell. Each text continues "baton does not know".
    pub fn unknown(&self) -> Vec<String> {
        let page = "a health check, so the probe asks for /. If that page redirects or needs a login, name one that answers with 200";
        let lacks_page = self.all.probe.is_none() && !self.all.grpc && self.all.statuses.is_empty();
        self.all.unknown.iter().cloned().chain(lacks_page.then(|| page.to_owned())).collect()
    }

    /// Returns faults of the project that would show in production.
    pub fn warnings(&self) -> &[String] {
        &self.all.warns
    }

    fn ready(&self) -> Table {
        let all = &self.all;
        let mut ready = match all.grpc {
            true => table([("grpc", Some(value("127.0.0.1:${port}")))]),
            false => table([
                (
                    "http",
                    Some(value(format!(
                        "http://127.0.0.1:${{port}}{}",
                        all.probe.as_deref().unwrap_or("/")
                    ))),
                ),
                (
                    "status",
                    all.probe.is_none().then(|| value(Array::from_iter(all.statuses.clone()))),
                ),
                ("host", all.host.as_ref().map(value)),
                ("headers", Some(pairs(&all.headers))),
            ]),
        };
        all.interval.as_ref().map(|it| ready.insert("interval", value(it)));
        all.deadline.as_ref().map(|it| ready.insert("deadline", value(it)));
        ready
    }

    /// Returns the keys of `[ready]` in one line.
    pub fn probe(&self) -> String {
        Vec::from_iter(self.ready().to_string().lines()).join(", ")
    }

    /// Returns the lines for the `node.toml` of each server.
    pub fn node_toml(&self) -> String {
        let (all, service) = (&self.all, &self.service);
        let (port, parent) =
            if self.kind() == Kind::Files { ("80", "/var/www") } else { ("8000", "/srv") };
        let is_image = self.kind() == Kind::Image;
        let port = all.port.as_deref().filter(|_| !is_image).unwrap_or(port);
        let keys = table([
            ("vars", Some(pairs(&BTreeMap::from([("port".to_owned(), port.to_owned())])))),
            ("directory", (!is_image).then(|| value(format!("{parent}/{service}")))),
            ("persist", (!is_image).then(|| list(&all.persist))),
            ("user", all.user.as_ref().map(value)),
        ]);
        let secrets = all
            .secrets
            .as_ref()
            .map(|it| format!("env_file = \"/etc/{service}.env\" # with {it}\n"));
        let engine = if is_image {
            "[groups.web.container]\nengine = \"docker\"\n[builds]\nweb = \"docker\"\n"
        } else {
            ""
        };
        format!("[groups.web]\n{keys}{}{engine}", secrets.unwrap_or_default())
    }

    /// Returns the path of the Dockerfile that is built, if any.
    pub fn dockerfile(&self) -> Option<&str> {
        self.image.as_ref().map(|it| it.dockerfile.as_str())
    }

    /// Returns the commands that set up the group; none if a person must put a file on each server, such as `wp-config.php`.
    pub fn group_commands(&self) -> Vec<String> {
        let all = &self.all;
        let kind = match (self.kind(), &all.user) {
            (Kind::Process, None) => "",
            (Kind::Process, Some(_)) => return Vec::new(),
            (Kind::Files, None) => " --kind static",
            (Kind::Files, Some(_)) => " --kind php",
            (Kind::Image, _) => " --kind docker",
        };
        // PHP gets the group's variables, and then needs no such file.
        let (dotenv, persist): (Vec<_>, Vec<_>) = all
            .persist
            .iter()
            .map(String::as_str)
            .partition(|it| it.starts_with(".env") && !kind.is_empty());
        let is_plain = |path: &&str| {
            path.chars().all(|it| it.is_ascii_alphanumeric() || "._-/".contains(it))
                && !path.ends_with(".php")
        };
        if !persist.iter().all(is_plain) {
            return Vec::new();
        }
        let persist = (!persist.is_empty()).then(|| format!(" --persist {}", persist.join(",")));
        let port = all.port.as_deref().filter(|_| kind.is_empty()).unwrap_or("8000");
        let create = format!(
            "baton group create web{kind} --servers SERVER,… --port {port}{} --balancer SERVER",
            persist.unwrap_or_default()
        );
        let secrets = all.secrets.as_deref().or(dotenv
            .first()
            .map(|_| "the values for production, and not those of your development .env file"));
        let secrets = (!self.variables.is_empty() && secrets.is_none())
            .then_some("the variables that it needs")
            .or(secrets);
        [create]
            .into_iter()
            .chain(secrets.map(|it| format!("baton env import -g web <FILE # with {it}")))
            .collect()
    }

    /// Returns the text of the file.
    pub fn text(&self) -> String {
        let all = &self.all;
        let words = |command: &String| list(shlex::split(command).unwrap_or_default());
        let commands = |named: &BTreeMap<String, String>,
                        key,
                        item: &dyn Fn(&str) -> Option<Item>| {
            let entry = |(name, command)| {
                table([
                    ("name", Some(value(name))),
                    ("command", Some(words(command))),
                    (key, item(command)),
                ])
            };
            (!named.is_empty()).then(|| named.iter().map(entry).collect::<ArrayOfTables>().into())
        };
        let env = ("env", Some(pairs(&all.env)));
        let run = table([("command", all.run.as_ref().map(words)), env.clone()]);
        let beside_image =
            (self.kind() == Kind::Image && !run.is_empty()).then(|| run.clone().into());
        let (section, service) = match self.kind() {
            Kind::Process => ("run", run),
            Kind::Files => (
                "files",
                table([
                    ("root", all.root.as_ref().map(value)),
                    ("closed", Some(list(&all.closed))),
                    ("fallback", all.fallback.as_ref().map(value)),
                    env,
                ]),
            ),
            Kind::Image => (
                "container",
                table([(
                    "port",
                    all.port
                        .as_ref()
                        .and_then(|it| it.parse::<u16>().ok())
                        .map(|it| value(i64::from(it))),
                )]),
            ),
        };
        let installs = |step: &&str| all.install.iter().any(|it| step.starts_with(it.as_str()));
        let (install, steps): (Vec<_>, Vec<_>) =
            all.build.iter().map(String::as_str).partition(installs);
        let script =
            |steps: &[&str]| (!steps.is_empty()).then(|| list(["sh", "-c", &steps.join(" && ")]));
        let build = match &self.image {
            Some(Build { dockerfile, context, target, args }) => table([
                ("dockerfile", Some(value(dockerfile))),
                ("context", context.as_ref().map(value)),
                ("target", target.as_ref().map(value)),
                (
                    "args",
                    Some(list(
                        args.iter()
                            .filter_map(|(name, it)| Some(format!("{name}={}", it.as_ref()?))),
                    )),
                ),
            ]),
            None => table([
                ("install", script(&install)),
                ("install_from", Some(list(all.install_from.iter().flat_map(|it| it.split(' '))))),
                ("command", script(&steps)),
                ("output", all.output.as_ref().filter(|_| !all.build.is_empty()).map(value)),
                ("packages", Some(list(&all.build_packages))),
                ("root", self.root.as_ref().map(value)),
            ]),
        };
        let names =
            Vec::from_iter(self.versions.iter().map(|(tool, version)| (tool.name(), version)));
        let versions = names.iter().map(|(name, version)| (name.as_str(), Some(value(*version))));
        let runtime = table(versions.chain([("packages", Some(list(&all.packages)))]));
        // `[ready]` comes last, so that a person can add its keys at the end.
        let file = table([
            ("service", Some(value(&self.service))),
            ("exclude", Some(list(self.excluded()))),
            ("assets", Some(list(&all.assets))),
            ("writable", Some(list(&all.writable))),
            (section, Some(service.into())),
            ("run", beside_image),
            ("runtime", (!runtime.is_empty()).then(|| runtime.into())),
            ("build", (!build.is_empty()).then(|| build.into())),
            (
                "task",
                commands(&all.tasks, "each_server", &|_| all.each_server.then(|| value(true))),
            ),
            (
                "worker",
                commands(&all.workers, "once", &|command| {
                    is_scheduler(command).then(|| value(true))
                }),
            ),
            ("job", commands(&all.jobs, "schedule", &|_| Some(value("* * * * *")))),
            ("ready", Some(self.ready().into())),
        ]);
        format!(
            "# `baton config example baton.toml` explains every key.\n{}",
            DocumentMut::from(file)
        )
    }
}
