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
    pub unused_declarations: Vec<String>,
    /// Variables that the project mentions, and that the proposal does not set.
    pub variables: BTreeSet<String>,
    /// Variables that need a randomly generated value.
    pub(super) random_variables: BTreeSet<String>,
    /// For each worker, the variables that differ from those of the service.
    pub(super) worker_env: BTreeMap<String, BTreeMap<String, String>>,
    /// Whether the entry point of the image ignores its arguments.
    pub(super) bypasses_entrypoint: bool,
    /// Whether the project's variables name a database on the network.
    pub(super) has_database_server: bool,
    /// Whether the image applies its migrations when it starts.
    pub(super) migrates_at_start: bool,
    /// Entries of `build.placeholders`.
    pub(super) placeholders: Vec<String>,
}

pub(super) fn toml_array<T: AsRef<str>>(words: impl IntoIterator<Item = T>) -> Item {
    value(words.into_iter().map(|word| word.as_ref().to_owned()).collect::<Array>())
}

pub(super) fn toml_inline_table(entries: &BTreeMap<String, String>) -> Item {
    value(
        entries
            .iter()
            .map(|(name, text)| (name.as_str(), Value::from(text)))
            .collect::<InlineTable>(),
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
    let has_any_word = |names: &[&str]| words.iter().any(|word| names.contains(word));
    (has_any_word(&["celery"]) && has_any_word(&["beat", "--beat", "-B"]))
        || has_any_word(&[
            "clockwork",
            "clock.py",
            "rqscheduler",
            "resque:scheduler",
            "schedule:work",
        ])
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
        let merged = &mut self.merged;
        for (to, from) in [
            (&mut merged.name, &rule.name),
            (&mut merged.output, &rule.output),
            (&mut merged.root, &rule.root),
            (&mut merged.fallback, &rule.fallback),
            (&mut merged.run, &rule.run),
            (&mut merged.port, &rule.port),
            (&mut merged.probe, &rule.probe),
            (&mut merged.host, &rule.host),
            (&mut merged.interval, &rule.interval),
            (&mut merged.deadline, &rule.deadline),
            (&mut merged.user, &rule.user),
            (&mut merged.secrets, &rule.secrets),
            (&mut merged.sqlite, &rule.sqlite),
        ] {
            *to = from.as_deref().map(&fill).transpose()?.or(to.take());
        }
        for (to, from) in [
            (&mut merged.build, &rule.build),
            (&mut merged.install, &rule.install),
            (&mut merged.install_from, &rule.install_from),
            (&mut merged.packages, &rule.packages),
            (&mut merged.build_packages, &rule.build_packages),
            (&mut merged.closed, &rule.closed),
            (&mut merged.assets, &rule.assets),
            (&mut merged.writable, &rule.writable),
            (&mut merged.exclude, &rule.exclude),
            (&mut merged.released_patterns, &rule.released_patterns),
            (&mut merged.build_results, &rule.build_results),
            (&mut merged.persist, &rule.persist),
            (&mut merged.assumes, &rule.assumes),
            (&mut merged.unknown, &rule.unknown),
            (&mut merged.warns, &rule.warns),
            (&mut merged.warns_without_image, &rule.warns_without_image),
            (&mut merged.unknown_about_command, &rule.unknown_about_command),
            (&mut merged.standard_assumptions, &rule.standard_assumptions),
            (&mut merged.build_tools, &rule.build_tools),
        ] {
            for text in from {
                let text = fill(text)?.replace("  ", " ");
                to.extend((!to.contains(&text)).then_some(text));
            }
        }
        for (to, from) in [
            (&mut merged.env, &rule.env),
            (&mut merged.tasks, &rule.tasks),
            (&mut merged.workers, &rule.workers),
            (&mut merged.jobs, &rule.jobs),
            (&mut merged.headers, &rule.headers),
        ] {
            for (name, text) in from {
                to.insert(name.clone(), fill(text)?);
            }
        }
        merged.runtime.extend(&rule.runtime);
        merged.kind = rule.kind.or(merged.kind);
        merged.each_server |= rule.each_server;
        merged.stores_data_in_files |= rule.stores_data_in_files;
        merged.writes_among_sources |= rule.writes_among_sources;
        merged.grpc |= rule.grpc;
        merged.defers_prepare |= rule.defers_prepare;
        merged.statuses.extend(&rule.statuses);
        merged.is_weak_match |= rule.is_weak_match;
        self.features.extend(rule.feature.clone());
        Ok(())
    }

    /// Adds the paths that git ignores to `exclude`, except for build output. Each path comes with
    /// whether it is a directory.
    pub(super) fn exclude_ignored(&mut self, ignored: &[(PathBuf, bool)]) {
        let merged = &self.merged;
        // With `output`, `exclude` applies to that directory, which holds only build output.
        if merged.output.is_some() {
            return;
        }
        let build_outputs = Vec::from_iter(
            merged
                .build_results
                .iter()
                .cloned()
                .chain(merged.assets.iter().map(|it| format!("/{it}"))),
        );
        let common_outputs = COMMON_BUILD_OUTPUTS
            .map(str::to_owned)
            .into_iter()
            .filter(|_| !merged.build.is_empty());
        let build_outputs = Vec::from_iter(build_outputs.into_iter().chain(common_outputs));
        let covered_matcher = gitignore_matcher(
            build_outputs.iter().chain(&self.exclude_patterns()).chain([&"__pycache__".to_owned()]),
        );
        let patterns = ignored.iter().filter_map(|(path, is_directory)| {
            let name = format!("/{}{}", path.to_str()?, if *is_directory { "/" } else { "" });
            let is_covered =
                covered_matcher.matched_path_or_any_parents(path, *is_directory).is_ignore();
            let contains_build_output =
                *is_directory && build_outputs.iter().any(|it| it.starts_with(&name));
            let escape = |c: char| "\\*?[]{} ".contains(c).then_some('\\').into_iter().chain([c]);
            // Keep such a directory, empty: if the release contains its `persist` directory, the
            // servers need no second copy of the tree.
            let stays_empty =
                *is_directory && merged.build.contains(&format!("mkdir -p {}", path.display()));
            (!is_covered && !contains_build_output && !name.contains(char::is_control)).then(|| {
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
                "the release needs none of these paths, which git ignores: {}. Take a result of the build out of exclude. To \
                 upload a file such as settings, name it in `include`",
                patterns.join(", ")
            ));
            self.merged.exclude.extend(patterns);
        }
    }

    pub(super) fn exclude_patterns(&self) -> Vec<String> {
        // Keeps `.env` files on the laptop. `.dockerignore` decides what goes into the image.
        if self.kind() == ProposalKind::Image {
            return ALWAYS_EXCLUDED
                .into_iter()
                .filter(|it| it.starts_with(".env"))
                .map(str::to_owned)
                .collect();
        }
        let default_patterns = ALWAYS_EXCLUDED
            .map(str::to_owned)
            .into_iter()
            .filter(|pattern| !self.merged.released_patterns.contains(pattern));
        // A pattern that is anchored at the source root would match something else in the output
        // directory.
        let framework_patterns = self
            .merged
            .exclude
            .iter()
            .filter(|pattern| self.merged.output.is_none() || !pattern.starts_with('/'));
        default_patterns.chain(framework_patterns.cloned()).collect()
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
        let merged = &self.merged;
        let mut ready = match merged.grpc {
            true => toml_table([("grpc", Some(value("127.0.0.1:${port}")))]),
            false => toml_table([
                (
                    "http",
                    Some(value(format!(
                        "http://127.0.0.1:${{port}}{}",
                        merged.probe.as_deref().unwrap_or("/")
                    ))),
                ),
                (
                    "status",
                    merged
                        .probe
                        .is_none()
                        .then(|| value(Array::from_iter(merged.statuses.clone()))),
                ),
                ("host", merged.host.as_ref().map(value)),
                ("headers", Some(toml_inline_table(&merged.headers))),
            ]),
        };
        merged.interval.as_ref().map(|it| ready.insert("interval", value(it)));
        merged.deadline.as_ref().map(|it| ready.insert("deadline", value(it)));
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
        let merged = &self.merged;
        let args_array = |command: &String| toml_array(shlex::split(command).unwrap_or_default());
        type Keys<'a> = Vec<(&'a str, Option<Item>)>;
        let command_tables =
            |commands_by_name: &BTreeMap<String, String>,
             extra_keys: &dyn Fn(&str, &str) -> Keys<'static>| {
                let entry = |(name, command): (&String, &String)| {
                    let common_keys =
                        [("name", Some(value(name))), ("command", Some(args_array(command)))];
                    toml_table(common_keys.into_iter().chain(extra_keys(name, command)))
                };
                (!commands_by_name.is_empty())
                    .then(|| commands_by_name.iter().map(entry).collect::<ArrayOfTables>().into())
            };
        let env = ("env", Some(toml_inline_table(&merged.env)));
        let run = toml_table([("command", merged.run.as_ref().map(args_array)), env.clone()]);
        let image_run_table =
            (self.kind() == ProposalKind::Image && !run.is_empty()).then(|| run.clone().into());
        let (section, service) = match self.kind() {
            ProposalKind::Process => ("run", run),
            ProposalKind::Files => (
                "files",
                toml_table([
                    ("root", merged.root.as_ref().map(value)),
                    ("closed", Some(toml_array(&merged.closed))),
                    ("fallback", merged.fallback.as_ref().map(value)),
                    env,
                ]),
            ),
            ProposalKind::Image => (
                "container",
                toml_table([
                    (
                        "port",
                        merged
                            .port
                            .as_ref()
                            .and_then(|it| it.parse::<u16>().ok())
                            .map(|it| value(i64::from(it))),
                    ),
                    ("bypass_entrypoint", self.bypasses_entrypoint.then(|| value(true))),
                ]),
            ),
        };
        let is_install_step =
            |step: &&str| merged.install.iter().any(|it| step.starts_with(it.as_str()));
        let (mut install, steps): (Vec<_>, Vec<_>) =
            merged.build.iter().map(String::as_str).partition(is_install_step);
        if merged.defers_prepare && !install.is_empty() {
            install.splice(..0, ["cp package.json /tmp", "npm pkg delete scripts.prepare"]);
            install.push("cp /tmp/package.json .");
        }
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
                    Some(toml_array(merged.install_from.iter().flat_map(|it| it.split(' ')))),
                ),
                ("command", script(&steps)),
                ("placeholders", (!steps.is_empty()).then(|| toml_array(&self.placeholders))),
                ("output", merged.output.as_ref().filter(|_| !merged.build.is_empty()).map(value)),
                ("packages", Some(toml_array(&merged.build_packages))),
                ("root", self.root.as_ref().map(value)),
            ]),
        };
        let names =
            Vec::from_iter(self.versions.iter().map(|(tool, version)| (tool.name(), version)));
        let versions = names.iter().map(|(name, version)| (name.as_str(), Some(value(*version))));
        let runtime =
            toml_table(versions.chain([("packages", Some(toml_array(&merged.packages)))]));
        // `[ready]` comes last, so that the user can append keys to it.
        let file = toml_table([
            ("service", Some(value(&self.service))),
            ("exclude", Some(toml_array(self.exclude_patterns()))),
            ("migrations", self.migrates_at_start.then(|| value(false))),
            ("assets", Some(toml_array(&merged.assets))),
            ("writable", Some(toml_array(&merged.writable))),
            (section, Some(service.into())),
            ("run", image_run_table),
            ("runtime", (!runtime.is_empty()).then(|| runtime.into())),
            ("build", (!build.is_empty()).then(|| build.into())),
            (
                "task",
                command_tables(&merged.tasks, &|_, _| {
                    vec![("each_server", merged.each_server.then(|| value(true)))]
                }),
            ),
            (
                "worker",
                command_tables(&merged.workers, &|name, command| {
                    let once = ("once", is_scheduler(command).then(|| value(true)));
                    vec![once, ("env", self.worker_env.get(name).map(toml_inline_table))]
                }),
            ),
            (
                "job",
                command_tables(&merged.jobs, &|_, _| vec![("schedule", Some(value("* * * * *")))]),
            ),
            ("ready", Some(self.ready_table().into())),
        ]);
        format!(
            "# `baton config example baton.toml` explains every key.\n{}{}",
            self.comments(),
            DocumentMut::from(file)
        )
    }
}
