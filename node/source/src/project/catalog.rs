//! Schema of the TOML rules in `frameworks/`, which hold all that baton knows about frameworks.
//!
//! An entry is the top-level rule for one framework. The first entry whose conditions hold produces
//! the proposal.
//!
//! In any text, `<name>` is replaced by a *fact*: a named group of a matched pattern, a file that a
//! condition has found, or a value from `let`. A suffix transforms the fact:
//! - `<name.module>`: a file path as a Python module
//! - `<name.path>`: a Python module as a path
//! - `<name.package>`: the first directory of a path
//! - `<name.name>`: the file name without extensions
//!
//! `<top>` is the relative path to the workspace root.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_spec::runtime::RuntimeTool;
use serde::Deserialize;

/// Entries are tried in this order. Node comes late, because most projects have a `package.json`
/// for their assets.
const RULE_FILES: [&str; 6] = [
    include_str!("frameworks/python.toml"),
    include_str!("frameworks/ruby.toml"),
    include_str!("frameworks/php.toml"),
    include_str!("frameworks/compiled.toml"),
    include_str!("frameworks/node.toml"),
    include_str!("frameworks/general.toml"),
];

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct FrameworkCatalog {
    #[serde(rename = "framework")]
    pub frameworks: Vec<FrameworkRule>,
    /// Rules that other rules include through `uses`.
    pub shared: BTreeMap<String, FrameworkRule>,
}

/// An entry, or a nested part of one. If all conditions in `when` hold, it is applied in this
/// order:
/// 1. the facts of `let`
/// 2. the shared rules in `uses`
/// 3. its own values
/// 4. the first matching rule in `first`
/// 5. every matching rule in `also`
///
/// A later value replaces an earlier one, and lists are appended.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct FrameworkRule {
    pub when: Vec<Condition>,
    #[serde(rename = "let")]
    pub facts: BTreeMap<String, String>,
    /// Fallback facts for when `--framework` forces this entry, and its conditions do not find
    /// them.
    pub defaults: BTreeMap<String, String>,
    pub uses: Vec<String>,
    pub first: Vec<Self>,
    pub also: Vec<Self>,

    /// Display name of the framework, and of a detected feature (`with`), as in "Django with
    /// migrations".
    pub name: Option<String>,
    #[serde(rename = "with")]
    pub feature: Option<String>,
    /// Values of `--framework` that select this entry. The default is derived from `name`.
    pub known_as: Option<Vec<String>>,
    pub kind: Option<ProposalKind>,
    /// Whether the match is weak, because it rests only on a script in `package.json`.
    #[serde(rename = "vague")]
    pub is_weak_match: bool,

    /// Tools for `[runtime]`, whose versions the project declares. The next two fields are system
    /// packages for each server, and for the build.
    pub runtime: Vec<RuntimeTool>,
    pub packages: Vec<String>,
    pub build_packages: Vec<String>,
    /// Debian packages with build tools, which a server may already have from another source.
    pub build_tools: Vec<String>,

    /// Shell commands.
    pub build: Vec<String>,
    /// Prefixes of the build commands that only install dependencies. `install_from` lists the only
    /// files that these commands read, separated by spaces.
    pub install: Vec<String>,
    pub install_from: Vec<String>,
    /// Whether `package.json` has a script `prepare` that needs the sources. It runs after the
    /// installation, as a step of `build`.
    pub defers_prepare: bool,
    pub output: Option<String>,
    /// Command line with shell quoting, like the values of `tasks` and `workers`.
    pub run: Option<String>,
    pub env: BTreeMap<String, String>,
    pub tasks: BTreeMap<String, String>,
    pub each_server: bool,
    pub workers: BTreeMap<String, String>,
    /// Commands to run every minute.
    pub jobs: BTreeMap<String, String>,
    /// Port on which the service always listens.
    pub port: Option<String>,

    /// Path of a page that responds with 200 only if the application works.
    pub probe: Option<String>,
    /// Status codes of `/` that count as healthy, if not just 200.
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
    /// Patterns that are usually excluded, but that this project must release.
    #[serde(rename = "releases")]
    pub released_patterns: Vec<String>,
    /// Patterns of the build's output. A release needs these paths, although git ignores them.
    #[serde(rename = "results")]
    pub build_results: Vec<String>,

    /// Settings for `node.toml`, down to `secrets`, which describes the variables that need an
    /// `env_file`.
    pub persist: Vec<String>,
    /// Path of a SQLite database that the sources suggest; empty if only the kind is known.
    pub sqlite: Option<String>,
    /// Whether the application stores data in files at an unknown path.
    #[serde(rename = "keeps_files")]
    pub stores_data_in_files: bool,
    /// Whether such applications often write among their source files, at paths that differ between
    /// projects.
    #[serde(rename = "hides_data")]
    pub writes_among_sources: bool,
    pub user: Option<String>,
    pub secrets: Option<String>,

    /// Notes for the user: assumptions without proof in the files (`assumes`), what the files do
    /// not reveal (`unknown`), and defects of the project (`warns`).
    pub assumes: Vec<String>,
    pub unknown: Vec<String>,
    pub warns: Vec<String>,
    /// Like `unknown`, but about `run`. Dropped if the project declares its command.
    #[serde(rename = "doubts_of_command")]
    pub unknown_about_command: Vec<String>,
    /// Warnings that apply only without a Dockerfile, because an image may fix the defect in its
    /// own way.
    pub warns_without_image: Vec<String>,
    /// Assumptions that hold for every project of this kind. They become comments in `baton.toml`.
    #[serde(rename = "stock")]
    pub standard_assumptions: Vec<String>,
}

/// What the proposed release is: a process, files for a web server, or a container image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ProposalKind {
    #[default]
    Process,
    Files,
    Image,
}

/// Condition on a project's files. Paths are separated by spaces and tried in order. Each component
/// may contain one `*`.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Condition {
    /// At least one of these paths must exist.
    Exists(String),
    Search(Search),
}

/// Condition that searches for a file, or for a pattern in it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Search {
    pub file: String,
    /// Regular expression that the file must match, ignoring comment lines. `^` matches at the
    /// start of each line.
    pub has: Option<String>,
    /// Whether git must track the file.
    pub tracked: bool,
    /// Negates the condition.
    pub not: bool,
    /// Name of the fact that receives the first matching path. `all` names the fact that receives
    /// all paths.
    #[serde(rename = "as")]
    pub first: Option<String>,
    pub all: Option<String>,
    /// Name of the fact that receives placeholder variables: `NAME=${NAME:-1}` for each match of
    /// the group `name`, in all files.
    #[serde(rename = "dummies")]
    pub placeholders_fact: Option<String>,
    /// Instead of searching for a file, requires the project to be a workspace member.
    pub member: bool,
    /// Instead of searching for a file, requires this package in a manifest.
    pub dependency: Option<String>,
    /// Instead of searching for a file, requires a script in `package.json` whose name has this
    /// prefix.
    pub script: Option<String>,
    /// Instead of searching for a file, requires a declared value for this variable. The fact `as`
    /// receives the value.
    pub variable: Option<String>,
}

impl FrameworkCatalog {
    pub(super) fn load() -> Result<Self, toml::de::Error> {
        RULE_FILES.iter().try_fold(Self::default(), |mut catalog, text| {
            let Self { frameworks, shared } = toml::from_str(text)?;
            catalog.frameworks.extend(frameworks);
            catalog.shared.extend(shared);
            Ok(catalog)
        })
    }

    /// Returns the entries that match a name that the user typed, such as `nextjs`.
    ///
    /// # Errors
    /// No entry has that name. The message lists the valid names.
    pub(super) fn find_by_name(&self, input: &str) -> Result<Vec<&FrameworkRule>, String> {
        let normalize = |name: &str| {
            let name = name.trim().to_ascii_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
            name.trim_end_matches("js").to_owned()
        };
        let normalized_names = |rule: &FrameworkRule| {
            Vec::from_iter(rule.cli_names().iter().map(|name| normalize(name)))
        };
        let matching_rules = Vec::from_iter(
            self.frameworks
                .iter()
                .filter(|framework| normalized_names(framework).contains(&normalize(input))),
        );
        if !matching_rules.is_empty() {
            return Ok(matching_rules);
        }
        let names = self.frameworks.iter().flat_map(FrameworkRule::cli_names).collect_set();
        Err(format!(
            "baton knows no framework {input:?}. It knows: {}",
            Vec::from_iter(names).join(", ")
        ))
    }
}

impl FrameworkRule {
    /// Returns the values of `--framework` for an entry.
    fn cli_names(&self) -> Vec<String> {
        let from_name = self.name.iter().map(|name| name.to_ascii_lowercase().replace(' ', "-"));
        self.known_as.clone().unwrap_or_else(|| from_name.collect())
    }
}
