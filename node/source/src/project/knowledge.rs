//! The form of the entries in `frameworks/`, which say all that baton knows about kinds of projects.
//!
//! The first entry whose conditions hold makes the proposal. `<name>` in any text stands for a *fact*: a named group of a pattern that
//! has matched, a file that a condition has found, or a value of `let`. `<name.module>` is a file as a Python module, `<name.path>` the
//! reverse, and `<name.name>` a file's name without its endings. `<top>` is the way to the top of the workspace.

use std::collections::BTreeMap;

use baton_protocol::baton_toml::runtime::Tool;
use serde::Deserialize;

/// Files with entries, in the order in which they are tried. Most projects have a `package.json` for their assets.
const FILES: [&str; 6] = [
    include_str!("frameworks/python.toml"),
    include_str!("frameworks/ruby.toml"),
    include_str!("frameworks/php.toml"),
    include_str!("frameworks/compiled.toml"),
    include_str!("frameworks/node.toml"),
    include_str!("frameworks/general.toml"),
];

/// All entries.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Knowledge {
    #[serde(rename = "framework")]
    pub frameworks: Vec<Rule>,
    /// Rules that others name in `uses`.
    pub shared: BTreeMap<String, Rule>,
}

/// An entry, or a part of one. If all of `when` holds, its steps are `let`, `uses`, its own values, the `first` rule that holds, and
/// each rule of `also` that does. A later value replaces an earlier one, and lists grow.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Rule {
    pub when: Vec<Condition>,
    #[serde(rename = "let")]
    pub facts: BTreeMap<String, String>,
    pub uses: Vec<String>,
    pub first: Vec<Self>,
    pub also: Vec<Self>,

    /// Kind of the project, and a part of it, for people.
    pub name: Option<String>,
    pub with: Option<String>,
    pub kind: Option<Kind>,
    /// Whether only a script of `package.json` speaks for the kind.
    pub vague: bool,

    /// Tools of `[runtime]`, whose versions the project declares, and packages of the system for each server and for the build.
    pub runtime: Vec<Tool>,
    pub packages: Vec<String>,
    pub build_packages: Vec<String>,

    /// Commands of a shell.
    pub build: Vec<String>,
    /// Beginnings of those commands that only install dependencies, and the only files that these read, separated by spaces.
    pub install: Vec<String>,
    pub install_from: Vec<String>,
    pub output: Option<String>,
    /// Words of a command, with the quotes of a shell, as in `tasks` and `workers`.
    pub run: Option<String>,
    pub env: BTreeMap<String, String>,
    pub tasks: BTreeMap<String, String>,
    pub each_server: bool,
    pub workers: BTreeMap<String, String>,
    /// Commands that are due each minute.
    pub jobs: BTreeMap<String, String>,
    /// Port at which the service always listens.
    pub port: Option<String>,

    /// Path of a page that answers with 200 only if the application works.
    pub probe: Option<String>,
    /// Good statuses of `/`, if they are others than 200.
    pub statuses: Vec<i64>,
    pub grpc: bool,
    pub host: Option<String>,
    pub headers: BTreeMap<String, String>,
    pub interval: Option<String>,
    pub deadline: Option<String>,

    /// Keys of `[files]`.
    pub root: Option<String>,
    pub closed: Vec<String>,
    pub fallback: Option<String>,

    pub assets: Vec<String>,
    pub writable: Vec<String>,
    pub exclude: Vec<String>,
    /// Patterns that are excluded from most projects, and not from this one.
    pub releases: Vec<String>,
    /// Patterns of what the build makes. A release needs these paths, although git ignores them.
    pub results: Vec<String>,

    /// Settings for `node.toml`. `secrets` names those that need an `env_file`.
    pub persist: Vec<String>,
    pub user: Option<String>,
    pub secrets: Option<String>,

    /// Sentences for people: choices that the files do not prove, what they do not tell at all, and faults of the project.
    pub assumes: Vec<String>,
    pub unknown: Vec<String>,
    pub warns: Vec<String>,
}

/// Kind of a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    #[default]
    Process,
    Files,
    Image,
}

/// Condition on the files of a project. Paths are separated by spaces, may have a `*` in each name, and are tried in their order.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Condition {
    /// Paths of which any must exist.
    Exists(String),
    Search(Search),
}

/// Search for a file.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Search {
    pub file: String,
    /// Regular expression for the file's text without its comments. `^` is the start of a line.
    pub has: Option<String>,
    /// Whether git must track the file.
    pub tracked: bool,
    /// Whether the search must fail.
    pub not: bool,
    /// Facts that get the path of the first file, and those of all.
    #[serde(rename = "as")]
    pub first: Option<String>,
    pub all: Option<String>,
    /// Fact that gets `NAME=${NAME:-1}` for each match of the group `name`, in all files.
    pub dummies: Option<String>,
    /// Whether the project must be a member of a workspace. No file counts then.
    pub member: bool,
}

impl Knowledge {
    pub(super) fn load() -> Result<Self, toml::de::Error> {
        FILES.iter().try_fold(Self::default(), |mut all, text| {
            let Self { frameworks, shared } = toml::from_str(text)?;
            all.frameworks.extend(frameworks);
            all.shared.extend(shared);
            Ok(all)
        })
    }
}
