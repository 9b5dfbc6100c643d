//! Accumulates the proposed settings for a project, and renders them as `baton.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use baton_spec::runtime::RuntimeTool;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, Table, Value, value};

use super::catalog::{FrameworkRule, ProposalKind};
use super::declarations::DeclaredBuild;

/// Paths that no release needs: secrets, logs and editor settings. Names without a slash match at
/// any depth.
const ALWAYS_EXCLUDED: [&str; 7] =
    [".env", ".env.*", "*.log", "/.github/", "/.idea/", "/.vscode/", ".DS_Store"];

const COMMON_BUILD_OUTPUTS: [&str; 8] =
    ["dist", "build", "out", "generated", "vendor", "node_modules", "/public/*/", "/static/*/"];

/// Limit on the git-ignored paths that `exclude` lists. More would bury the rest of the file.
const IGNORED_MAX: usize = 100;

/// Proposed `baton.toml` for a project, with the notes for the user.
#[derive(Debug, Default)]
pub struct ServiceProposal {
    pub service: String,
    /// Merged values of all rules that matched.
    pub(super) merged: FrameworkRule,
    /// Detected features, such as "migrations", for [`Self::description`].
    pub(super) features: Vec<String>,
    /// Image build, if a Dockerfile is used.
    pub(super) image: Option<DeclaredBuild>,
    /// Version of each tool.
    pub(super) versions: BTreeMap<RuntimeTool, String>,
    /// Relative path to the workspace root, if the project is a member.
    pub(super) root: Option<String>,
    /// Declarations of the project that the proposal does not use.
    pub unused: Vec<String>,
    /// Variables that the project mentions, and that the proposal does not set.
    pub variables: BTreeSet<String>,
    /// Variables that need a randomly generated value.
    pub(super) random_variables: BTreeSet<String>,
    /// For each worker, the variables that differ from those of the service.
    pub(super) worker_env: BTreeMap<String, BTreeMap<String, String>>,
    /// Whether the entry point of the image ignores its arguments.
    pub(super) bypasses_entrypoint: bool,
}

pub(super) fn toml_array<T: AsRef<str>>(words: impl IntoIterator<Item = T>) -> Item {
    value(words.into_iter().map(|word| word.as_ref().to_owned()).collect::<Array>())
}

pub(super) fn toml_inline_table(all: &BTreeMap<String, String>) -> Item {
    value(
        all.iter().map(|(name, text)| (name.as_str(), Value::from(text))).collect::<InlineTable>(),
    )
}

/// Builds a table, and omits keys whose value is missing or empty.
pub(super) fn toml_table<'a>(keys: impl IntoIterator<Item = (&'a str, Option<Item>)>) -> Table {
    let is_empty = |item: &Item| {
        item.as_array().is_some_and(Array::is_empty)
            || item.as_inline_table().is_some_and(InlineTable::is_empty)
    };
    let mut table = Table::new();
    for (key, item) in keys {
        item.filter(|it| !is_empty(it)).map(|it| table.insert(key, it));
    }
    table
}

/// Returns whether a command is a scheduler, so that a second instance would run every job twice.
fn is_scheduler(command: &str) -> bool {
    let words = Vec::from_iter(command.split([' ', '/', '\'', '"']));
    let has = |names: &[&str]| words.iter().any(|word| names.contains(word));
    (has(&["celery"]) && has(&["beat", "--beat", "-B"]))
        || has(&["clockwork", "clock.py", "rqscheduler", "resque:scheduler", "schedule:work"])
}

pub(super) fn gitignore_matcher<'a>(patterns: impl IntoIterator<Item = &'a String>) -> Gitignore {
    let mut builder = GitignoreBuilder::new("");
    patterns.into_iter().for_each(|it| _ = builder.add_line(None, it));
    builder.build().unwrap_or_else(|_| Gitignore::empty())
}

impl ServiceProposal {
    /// Merges the values of a rule. `fill` replaces the placeholders in each text.
    pub(super) fn merge_rule(
        &mut self,
        rule: &FrameworkRule,
        fill: impl Fn(&str) -> Result<String, String>,
    ) -> Result<(), String> {
        let all = &mut self.merged;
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
            (&mut all.warns_without_image, &rule.warns_without_image),
            (&mut all.doubts_of_command, &rule.doubts_of_command),
            (&mut all.stock, &rule.stock),
            (&mut all.build_tools, &rule.build_tools),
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
        all.keeps_files |= rule.keeps_files;
        all.hides_data |= rule.hides_data;
        all.grpc |= rule.grpc;
        all.statuses.extend(&rule.statuses);
        all.vague |= rule.vague;
        self.features.extend(rule.with.clone());
        Ok(())
    }

    /// Adds the paths that git ignores to `exclude`, except for build output. Each path comes with
    /// whether it is a directory.
    pub(super) fn exclude_ignored(&mut self, ignored: &[(PathBuf, bool)]) {
        let all = &self.merged;
        // With `output`, `exclude` applies to that directory, which holds only build output.
        if all.output.is_some() {
            return;
        }
        let results = Vec::from_iter(
            all.results.iter().cloned().chain(all.assets.iter().map(|it| format!("/{it}"))),
        );
        let usual =
            COMMON_BUILD_OUTPUTS.map(str::to_owned).into_iter().filter(|_| !all.build.is_empty());
        let results = Vec::from_iter(results.into_iter().chain(usual));
        let covered = gitignore_matcher(
            results.iter().chain(&self.excluded()).chain([&"__pycache__".to_owned()]),
        );
        let patterns = ignored.iter().filter_map(|(path, is_directory)| {
            let name = format!("/{}{}", path.to_str()?, if *is_directory { "/" } else { "" });
            let is_covered = covered.matched_path_or_any_parents(path, *is_directory).is_ignore();
            let has_result = *is_directory && results.iter().any(|it| it.starts_with(&name));
            let escape = |c: char| "\\*?[]{} ".contains(c).then_some('\\').into_iter().chain([c]);
            // Keep such a directory, empty: if the release contains its `persist` directory, the
            // servers need no second copy of the tree.
            let stays_empty =
                *is_directory && all.build.contains(&format!("mkdir -p {}", path.display()));
            (!is_covered && !has_result && !name.contains(char::is_control)).then(|| {
                name.chars().flat_map(escape).chain(stays_empty.then_some('*')).collect::<String>()
            })
        });
        let mut patterns = Vec::from_iter(patterns);
        if patterns.len() > IGNORED_MAX {
            self.merged.warns.push(format!("git ignores {} paths, and exclude has only the first {IGNORED_MAX}. Add patterns for the others", patterns.len()));
            patterns.truncate(IGNORED_MAX);
        }
        if !patterns.is_empty() {
            self.merged.assumes.push(format!(
                "the release needs none of these paths, which git ignores: {}. Take a result of the build out of exclude, and put a \
                 file with settings into persist",
                patterns.join(", ")
            ));
            self.merged.exclude.extend(patterns);
        }
    }

    pub(super) fn excluded(&self) -> Vec<String> {
        // Keeps `.env` files on the laptop. `.dockerignore` decides what goes into the image.
        if self.kind() == ProposalKind::Image {
            return ALWAYS_EXCLUDED
                .into_iter()
                .filter(|it| it.starts_with(".env"))
                .map(str::to_owned)
                .collect();
        }
        let usual = ALWAYS_EXCLUDED
            .map(str::to_owned)
            .into_iter()
            .filter(|it| !self.merged.releases.contains(it));
        // A pattern that is anchored at the source root would match something else in the output
        // directory.
        let custom = self
            .merged
            .exclude
            .iter()
            .filter(|pattern| self.merged.output.is_none() || !pattern.starts_with('/'));
        usual.chain(custom.cloned()).collect()
    }

    pub(super) fn kind(&self) -> ProposalKind {
        self.merged.kind.unwrap_or_default()
    }

    /// Returns whether the release is a static site, without PHP or a process.
    pub(super) fn is_static(&self) -> bool {
        self.kind() == ProposalKind::Files && self.merged.user.is_none()
    }

    /// Describes the project for the user, such as `Django with migrations`.
    pub fn description(&self) -> String {
        let name = self.merged.name.as_deref().unwrap_or_default();
        if self.features.is_empty() {
            name.to_owned()
        } else {
            format!("{name} with {}", self.features.join(", "))
        }
    }

    fn ready_table(&self) -> Table {
        let all = &self.merged;
        let mut ready = match all.grpc {
            true => toml_table([("grpc", Some(value("127.0.0.1:${port}")))]),
            false => toml_table([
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
                ("headers", Some(toml_inline_table(&all.headers))),
            ]),
        };
        all.interval.as_ref().map(|it| ready.insert("interval", value(it)));
        all.deadline.as_ref().map(|it| ready.insert("deadline", value(it)));
        ready
    }

    /// Returns the keys of `[ready]` in one line.
    pub fn probe_summary(&self) -> String {
        Vec::from_iter(self.ready_table().to_string().lines()).join(", ")
    }

    /// Returns the path of the Dockerfile that is built, if any.
    pub fn dockerfile(&self) -> Option<&str> {
        self.image.as_ref().map(|it| it.dockerfile.as_str())
    }

    pub fn to_toml(&self) -> String {
        let all = &self.merged;
        let words = |command: &String| toml_array(shlex::split(command).unwrap_or_default());
        type Keys<'a> = Vec<(&'a str, Option<Item>)>;
        let commands = |named: &BTreeMap<String, String>,
                        keys: &dyn Fn(&str, &str) -> Keys<'static>| {
            let entry = |(name, command): (&String, &String)| {
                let first = [("name", Some(value(name))), ("command", Some(words(command)))];
                toml_table(first.into_iter().chain(keys(name, command)))
            };
            (!named.is_empty()).then(|| named.iter().map(entry).collect::<ArrayOfTables>().into())
        };
        let env = ("env", Some(toml_inline_table(&all.env)));
        let run = toml_table([("command", all.run.as_ref().map(words)), env.clone()]);
        let beside_image =
            (self.kind() == ProposalKind::Image && !run.is_empty()).then(|| run.clone().into());
        let (section, service) = match self.kind() {
            ProposalKind::Process => ("run", run),
            ProposalKind::Files => (
                "files",
                toml_table([
                    ("root", all.root.as_ref().map(value)),
                    ("closed", Some(toml_array(&all.closed))),
                    ("fallback", all.fallback.as_ref().map(value)),
                    env,
                ]),
            ),
            ProposalKind::Image => (
                "container",
                toml_table([
                    (
                        "port",
                        all.port
                            .as_ref()
                            .and_then(|it| it.parse::<u16>().ok())
                            .map(|it| value(i64::from(it))),
                    ),
                    ("bypass_entrypoint", self.bypasses_entrypoint.then(|| value(true))),
                ]),
            ),
        };
        let installs = |step: &&str| all.install.iter().any(|it| step.starts_with(it.as_str()));
        let (install, steps): (Vec<_>, Vec<_>) =
            all.build.iter().map(String::as_str).partition(installs);
        let script = |steps: &[&str]| {
            (!steps.is_empty()).then(|| toml_array(["sh", "-c", &steps.join(" && ")]))
        };
        let build = match &self.image {
            Some(DeclaredBuild { dockerfile, context, target, args }) => toml_table([
                ("dockerfile", Some(value(dockerfile))),
                ("context", context.as_ref().map(value)),
                ("target", target.as_ref().map(value)),
                (
                    "args",
                    Some(toml_array(
                        args.iter()
                            .filter_map(|(name, it)| Some(format!("{name}={}", it.as_ref()?))),
                    )),
                ),
            ]),
            None => toml_table([
                ("install", script(&install)),
                (
                    "install_from",
                    Some(toml_array(all.install_from.iter().flat_map(|it| it.split(' ')))),
                ),
                ("command", script(&steps)),
                ("output", all.output.as_ref().filter(|_| !all.build.is_empty()).map(value)),
                ("packages", Some(toml_array(&all.build_packages))),
                ("root", self.root.as_ref().map(value)),
            ]),
        };
        let names =
            Vec::from_iter(self.versions.iter().map(|(tool, version)| (tool.name(), version)));
        let versions = names.iter().map(|(name, version)| (name.as_str(), Some(value(*version))));
        let runtime = toml_table(versions.chain([("packages", Some(toml_array(&all.packages)))]));
        // `[ready]` comes last, so that the user can append keys to it.
        let file = toml_table([
            ("service", Some(value(&self.service))),
            ("exclude", Some(toml_array(self.excluded()))),
            ("assets", Some(toml_array(&all.assets))),
            ("writable", Some(toml_array(&all.writable))),
            (section, Some(service.into())),
            ("run", beside_image),
            ("runtime", (!runtime.is_empty()).then(|| runtime.into())),
            ("build", (!build.is_empty()).then(|| build.into())),
            (
                "task",
                commands(&all.tasks, &|_, _| {
                    vec![("each_server", all.each_server.then(|| value(true)))]
                }),
            ),
            (
                "worker",
                commands(&all.workers, &|name, command| {
                    let once = ("once", is_scheduler(command).then(|| value(true)));
                    vec![once, ("env", self.worker_env.get(name).map(toml_inline_table))]
                }),
            ),
            ("job", commands(&all.jobs, &|_, _| vec![("schedule", Some(value("* * * * *")))])),
            ("ready", Some(self.ready_table().into())),
        ]);
        format!(
            "# `baton config example baton.toml` explains every key.\n{}{}",
            self.comments(),
            DocumentMut::from(file)
        )
    }
}
