//! The `[build]` section of `baton.toml`: either a command or a Dockerfile.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::{DURATION_MAX, SpecError, parse_directory, parse_nonzero_duration, values};
use crate::runtime;
use baton_base::collect::CollectTree as _;
use baton_base::path::SafePath;

/// Time that a build may take by default.
const BUILD_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// How the files of a release are built from the sources of a project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildSpec {
    pub recipe: BuildRecipe,
    /// Time that the build may take. After that it is killed.
    pub timeout: Duration,
    /// System packages that the building server needs.
    pub packages: BTreeSet<String>,
    /// Number of directory levels from `baton.toml` up to the project's root, as in a workspace.
    pub levels_to_root: usize,
    /// Variables that the command gets with a random value, each with the text before that value.
    pub placeholders: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildRecipe {
    /// A command builds the files.
    Command {
        /// Executable and its arguments.
        command: Vec<String>,
        /// Directory to release; `None` for all files.
        output: Option<SafePath>,
        /// Step before the command.
        install: Option<InstallStep>,
    },
    /// A container engine makes an image.
    Image(ImageRecipe),
}

/// Step that installs a project's dependencies. It sees only the files in `from`, so its result can
/// be reused until they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallStep {
    /// Executable and its arguments.
    pub command: Vec<String>,
    /// Files and directories that the command gets, if the project has them.
    pub input_paths: BTreeSet<SafePath>,
}

/// Build of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageRecipe {
    /// Path of the Dockerfile in the project.
    pub dockerfile: SafePath,
    /// Directory that the Dockerfile copies from; `None` for the whole project.
    pub context: Option<SafePath>,
    /// Stage to build; `None` for the last one.
    pub target: Option<String>,
    /// Values for `ARG`. `None` means the value of the group's variable with that name.
    pub args: BTreeMap<String, Option<String>>,
}

impl BuildSpec {
    /// Returns the directory to release, if a command makes one.
    pub fn output(&self) -> Option<&SafePath> {
        match &self.recipe {
            BuildRecipe::Command { output, .. } => output.as_ref(),
            BuildRecipe::Image(_) => None,
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawBuild {
    #[serde(default, deserialize_with = "values::command")]
    command: Option<Vec<String>>,
    #[serde(default, deserialize_with = "values::command")]
    install: Option<Vec<String>>,
    #[serde(default)]
    install_from: Vec<String>,
    output: Option<String>,
    dockerfile: Option<String>,
    context: Option<String>,
    target: Option<String>,
    args: Option<RawArgs>,
    timeout: Option<String>,
    #[serde(default)]
    packages: Vec<String>,
    root: Option<String>,
    #[serde(default)]
    placeholders: Vec<String>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "invalid type: write a list such as [\"NODE_VERSION=22\", \"API_URL\"]"
)]
enum RawArgs {
    List(Vec<String>),
    Table(#[serde(deserialize_with = "values::variables")] BTreeMap<String, String>),
}

impl RawBuild {
    pub(super) fn validate(
        self,
        has_container: bool,
        has_runtime: bool,
    ) -> Result<BuildSpec, SpecError> {
        let Self {
            command,
            install,
            install_from,
            output,
            dockerfile,
            context,
            target,
            args,
            timeout,
            packages,
            root,
            placeholders,
        } = self;
        let root = root.map_or(Ok(0), levels_up)?;
        let install = parse_install(install, install_from)?;
        // A build without a command of its own still installs runtimes and dependencies, so it gets
        // the no-op `true`.
        let command = command.or_else(|| {
            (dockerfile.is_none() && (has_runtime || root > 0 || install.is_some()))
                .then(|| vec!["true".to_owned()])
        });
        let timeout = parse_nonzero_duration("build.timeout", timeout, BUILD_TIMEOUT)?;
        if timeout > DURATION_MAX {
            return Err(SpecError::DurationTooLong("build.timeout"));
        }
        let build_error = |problem| Err(SpecError::Build(problem));
        let recipe = match dockerfile {
            Some(_) if command.is_some() || output.is_some() => {
                return build_error("a dockerfile has all steps: remove command and output");
            }
            Some(_) if install.is_some() => {
                return build_error("a dockerfile has all steps: remove install and install_from");
            }
            Some(_) if !placeholders.is_empty() => {
                return build_error("a dockerfile sets its own variables: remove placeholders");
            }
            Some(_) if !has_container => {
                return build_error("a dockerfile makes an image: add [container], with its port");
            }
            Some(dockerfile) => BuildRecipe::Image(parse_image(dockerfile, context, target, args)?),
            None if context.is_some() || target.is_some() || args.is_some() => {
                return build_error("context, target and args need: dockerfile = \"Dockerfile\"");
            }
            None => BuildRecipe::Command {
                command: command
                    .filter(|argv| argv.first().is_some_and(|program| !program.is_empty()))
                    .ok_or(SpecError::NoBuildCommand)?,
                output: output.map(parse_directory).transpose().map_err(SpecError::BuildOutput)?,
                install,
            },
        };
        Ok(BuildSpec {
            recipe,
            timeout,
            packages: runtime::parse_packages("build.packages", packages)?,
            levels_to_root: root,
            placeholders: placeholders
                .into_iter()
                .map(parse_placeholder)
                .collect::<Result<_, _>>()?,
        })
    }
}

fn parse_placeholder(entry: String) -> Result<(String, String), SpecError> {
    let (name, prefix) = entry.trim().split_once('=').unwrap_or((entry.trim(), ""));
    let has_only = |text: &str, signs: &str| {
        text.chars().all(|it| it.is_ascii_alphanumeric() || signs.contains(it))
    };
    if !name.is_empty() && has_only(name, "_") && has_only(prefix, "_+-.:/@") {
        return Ok((name.to_owned(), prefix.to_owned()));
    }
    let wanted = "a name such as AUTH_SECRET, or one with the start of its value, such as DATABASE_URL=postgres://";
    Err(SpecError::InvalidValue { key: "build.placeholders", value: entry, wanted })
}

fn parse_install(
    command: Option<Vec<String>>,
    input_paths: Vec<String>,
) -> Result<Option<InstallStep>, SpecError> {
    let parse_input_path = |text: String| {
        let path = if text.contains('*') { Err(text) } else { parse_directory(text) };
        let wanted =
            "a file or a directory inside the project, without a *, such as package-lock.json";
        path.map_err(|value| SpecError::InvalidValue { key: "build.install_from", value, wanted })
    };
    match (command, input_paths.is_empty()) {
        (None, true) => Ok(None),
        (Some(command), false) if command.first().is_some_and(|it| !it.is_empty()) => {
            Ok(Some(InstallStep {
                command,
                input_paths: input_paths
                    .into_iter()
                    .map(parse_input_path)
                    .collect::<Result<_, _>>()?,
            }))
        }
        _ => Err(SpecError::Build(
            "write both the command and the files that it reads, as in install = [\"npm\", \
             \"ci\"] and install_from = [\"package.json\", \"package-lock.json\"]",
        )),
    }
}

fn levels_up(path: String) -> Result<usize, SpecError> {
    let parts = Vec::from_iter(path.split('/').filter(|it| !matches!(*it, "" | ".")));
    match parts.iter().all(|it| *it == "..") && !path.starts_with('/') {
        true => Ok(parts.len()),
        false => Err(SpecError::InvalidValue {
            key: "build.root",
            value: path,
            wanted: "a directory above this one, such as ../..",
        }),
    }
}

fn parse_image(
    dockerfile: String,
    context: Option<String>,
    target: Option<String>,
    args: Option<RawArgs>,
) -> Result<ImageRecipe, SpecError> {
    let invalid_value = |key, wanted| move |value| SpecError::InvalidValue { key, value, wanted };
    let is_name = |text: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|character| character.is_ascii_alphanumeric() || "_.-".contains(character))
    };
    let parse_arg = |text: String| match text.split_once('=') {
        Some((name, value)) => (name.trim().to_owned(), Some(value.to_owned())),
        None => (text.trim().to_owned(), None),
    };
    let args: BTreeMap<_, _> = match args {
        Some(RawArgs::List(entries)) => entries.into_iter().map(parse_arg).collect_map(),
        Some(RawArgs::Table(entries)) => {
            entries.into_iter().map(|(name, it)| (name, Some(it))).collect_map()
        }
        None => BTreeMap::new(),
    };
    let has_nul = |value: &Option<String>| value.as_ref().is_some_and(|it| it.contains('\0'));
    if let Some((name, _)) = args.iter().find(|(name, value)| !is_name(name) || has_nul(value)) {
        return Err(invalid_value("build.args", "NAME=text, or the NAME of a variable")(
            name.clone(),
        ));
    }
    if let Some(target) = target.clone().filter(|it| !is_name(it)) {
        return Err(invalid_value("build.target", "the name of a stage, such as production")(
            target,
        ));
    }
    let context = context.filter(|it| !matches!(it.as_str(), "." | "./")).map(parse_directory);
    Ok(ImageRecipe {
        dockerfile: parse_directory(dockerfile).map_err(invalid_value(
            "build.dockerfile",
            "a file inside the project, such as Dockerfile",
        ))?,
        context: context.transpose().map_err(invalid_value(
            "build.context",
            "a directory inside the project, such as backend",
        ))?,
        target,
        args,
    })
}
