//! The form of the entries in `frameworks/`, which say all that baton knows about kinds of projects.
//!
//! The first entry whose conditions hold makes the proposal. `<name>` in any text stands for a *fact*: a named group of a pattern that
//! has matched, a file that a condition has found, or a value of `let`. `<name.module>` is a file as a Python module, `<name.path>` the
//! reverse, `<name.package>` its first directory, and `<name.name>` its name without its endings. `<top>` is the way to the top of the workspace.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_spec::runtime::RuntimeTool;
use serde::Deserialize;

/// Files with entries, in the order in which they are tried. Most projects have a `package.json` for their assets.
const RULE_FILES: [&str; 6] = [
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
pub(super) struct FrameworkCatalog {
    #[serde(rename = "framework")]
    pub frameworks: Vec<FrameworkRule>,
    /// Rules that others name in `uses`.
    pub shared: BTreeMap<String, FrameworkRule>,
}

/// An entry, or a part of one. If all of `when` holds, its steps are `let`, `uses`, its own values, the `first` rule that holds, and
/// each rule of `also` that does. A later value replaces an earlier one, and lists grow.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct FrameworkRule {
    pub when: Vec<Condition>,
    #[serde(rename = "let")]
    pub facts: BTreeMap<String, String>,
    /// Facts of an entry that `--framework` has named, for those that its conditions do not find.
    pub defaults: BTreeMap<String, String>,
    pub uses: Vec<String>,
    pub first: Vec<Self>,
    pub also: Vec<Self>,

    /// Kind of the project, and a part of it, for people.
    pub name: Option<String>,
    pub with: Option<String>,
    /// Values of `--framework`, in place of the name.
    pub known_as: Option<Vec<String>>,
    pub kind: Option<ProposalKind>,
    /// Whether only a script of `package.json` speaks for the kind.
    pub vague: bool,

    /// Tools of `[runtime]`, whose versions the project declares, and packages of the system for each server and for the build.
    pub runtime: Vec<RuntimeTool>,
    pub packages: Vec<String>,
    pub build_packages: Vec<String>,
    /// Debian's packages with programs of the build, which a server may also have from elsewhere.
    pub build_tools: Vec<String>,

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
    /// Whether the application keeps data in files whose place is not known.
    pub keeps_files: bool,
    /// Whether applications of the kind often write among their own files, each in another place.
    pub hides_data: bool,
    pub user: Option<String>,
    pub secrets: Option<String>,

    /// Sentences for people: choices that the files do not prove, what they do not tell at all, and faults of the project.
    pub assumes: Vec<String>,
    pub unknown: Vec<String>,
    pub warns: Vec<String>,
    /// Things that the files do not tell about `run`. A declared command settles them.
    pub doubts_of_command: Vec<String>,
    /// Faults that an image may have mended in its own way.
    pub warns_without_image: Vec<String>,
    /// Sentences that hold for each project of the kind. They become comments in the file.
    pub stock: Vec<String>,
}

/// Kind of a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ProposalKind {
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
    /// Package that a manifest must name. No file counts then.
    pub dependency: Option<String>,
    /// Beginning of the name of a script in `package.json`, in place of a file.
    pub script: Option<String>,
    /// Variable for which the project must declare a value, which the fact `as` gets. No file counts then.
    pub variable: Option<String>,
}

impl FrameworkCatalog {
    pub(super) fn load() -> Result<Self, toml::de::Error> {
        RULE_FILES.iter().try_fold(Self::default(), |mut all, text| {
            let Self { frameworks, shared } = toml::from_str(text)?;
            all.frameworks.extend(frameworks);
            all.shared.extend(shared);
            Ok(all)
        })
    }

    /// Returns the entries that a person means by a name such as `nextjs`.
    ///
    /// # Errors
    /// No entry has that name. The message lists the names.
    pub(super) fn find_by_name(&self, typed: &str) -> Result<Vec<&FrameworkRule>, String> {
        let key = |name: &str| {
            let name = name.trim().to_ascii_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
            name.trim_end_matches("js").to_owned()
        };
        let keys =
            |rule: &FrameworkRule| Vec::from_iter(rule.cli_names().iter().map(|name| key(name)));
        let found =
            Vec::from_iter(self.frameworks.iter().filter(|it| keys(it).contains(&key(typed))));
        if !found.is_empty() {
            return Ok(found);
        }
        let names = self.frameworks.iter().flat_map(FrameworkRule::cli_names).collect_set();
        Err(format!(
            "baton knows no framework {typed:?}. It knows: {}",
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
