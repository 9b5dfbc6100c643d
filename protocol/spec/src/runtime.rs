//! The `[runtime]` section of `baton.toml`: the language runtimes and tools that a build installs,
//! and the system packages that each server needs.

use std::collections::{BTreeMap, BTreeSet};

use crate::toml_reader::UnknownKey;
use serde::Deserialize;

use super::service::SpecError;

/// Directory inside a release that holds its runtimes.
pub const DIRECTORY: &str = ".baton-runtime";

/// Maximum number of packages in one list, and maximum length of a name or a version.
pub const PACKAGES_MAX: usize = 100;
pub(crate) const WORD_BYTES_MAX: usize = 64;

/// Keys of the section.
pub const KEYS: [&str; 12] = [
    "node", "pnpm", "yarn", "python", "uv", "poetry", "ruby", "java", "maven", "gradle", "go",
    "packages",
];

/// Runtime, or a tool that goes with one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuntimeTool {
    Node,
    Pnpm,
    Yarn,
    Python,
    Uv,
    Poetry,
    Ruby,
    Java,
    Maven,
    Gradle,
    Go,
}

impl RuntimeTool {
    /// Returns the tool's key in `[runtime]`.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns whether the tool is copied into a release that runs a process. The other tools are
    /// only used for the build.
    pub fn is_shipped(self) -> bool {
        matches!(
            self,
            Self::Node | Self::Pnpm | Self::Yarn | Self::Python | Self::Ruby | Self::Java
        )
    }

    /// Returns the executables that the tool provides, the main one first.
    pub fn executables(self) -> &'static [&'static str] {
        match self {
            Self::Node => &["node", "npm", "npx"],
            Self::Pnpm => &["pnpm"],
            Self::Yarn => &["yarn"],
            Self::Python => &["python3", "python", "pip", "pip3"],
            Self::Uv => &["uv"],
            Self::Poetry => &["poetry"],
            Self::Ruby => &["ruby", "bundle", "gem", "rake"],
            Self::Java => &["java"],
            Self::Maven => &["mvn"],
            Self::Gradle => &["gradle"],
            Self::Go => &["go"],
        }
    }

    /// Returns the tool that provides an executable.
    pub fn for_executable(executable: &str) -> Option<Self> {
        use RuntimeTool::{Go, Gradle, Java, Maven, Node, Pnpm, Poetry, Python, Ruby, Uv, Yarn};
        [Node, Pnpm, Yarn, Python, Uv, Poetry, Ruby, Java, Maven, Gradle, Go]
            .into_iter()
            .find(|it| it.executables().contains(&executable))
    }
}

/// The parsed `[runtime]` section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeSpec {
    /// Version prefix of each tool, such as `22` or `3.13.1`; empty for the newest.
    pub tools: BTreeMap<RuntimeTool, String>,
    /// System packages, by their Debian names.
    pub packages: BTreeSet<String>,
}

/// Validates package names, because they become part of a command that is suggested to admins.
pub(crate) fn parse_packages(
    key: &'static str,
    names: Vec<String>,
) -> Result<BTreeSet<String>, SpecError> {
    let check_name = |(position, name): (usize, String)| match name.trim().to_ascii_lowercase() {
        _ if position >= PACKAGES_MAX => Err(SpecError::InvalidValue {
            key,
            value: name,
            wanted: "among the first 100: name fewer packages",
        }),
        normalized_name if is_package_name(&normalized_name) => Ok(normalized_name),
        _ => Err(SpecError::InvalidValue {
            key,
            value: name,
            wanted: "the name of one package, such as libpq5",
        }),
    };
    names.into_iter().enumerate().map(check_name).collect()
}

pub fn is_package_name(text: &str) -> bool {
    text.len() <= WORD_BYTES_MAX
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "+-._".contains(character))
}

impl RuntimeSpec {
    pub(crate) fn from_table(mut table: toml::Table) -> Result<Self, SpecError> {
        let names = table.remove("packages").map(toml::Value::try_into).transpose();
        let names = names.map_err(|_| {
            SpecError::Runtime(
                "packages: invalid type: write a list such as [\"libpq5\"]".to_owned(),
            )
        })?;
        let mut runtime = Self {
            packages: parse_packages("runtime.packages", names.unwrap_or_default())?,
            ..Self::default()
        };
        for (name, value) in table {
            // The keys are the tools, so serde has no fields to check them against.
            let Ok(tool) = toml::Value::from(name.as_str()).try_into() else {
                let known_keys = KEYS.map(str::to_owned).into();
                return Err(UnknownKey { section: "runtime".to_owned(), name, known_keys }.into());
            };
            let text = match &value {
                toml::Value::String(text) => text.trim().to_ascii_lowercase(),
                toml::Value::Integer(number) => number.to_string(),
                // Floats are rejected, because 3.10 would become 3.1.
                _ => {
                    return Err(SpecError::Runtime(format!(
                        "{name}: invalid type: write the version in quotes, such as \"3.10\""
                    )));
                }
            };
            let version = parse_version(&text).ok_or_else(|| {
                SpecError::Runtime(format!("{name}: write the beginning of one version in quotes, such as \"22\" or \"3.13\", or \"latest\""))
            })?;
            runtime.tools.insert(tool, version.to_owned());
        }
        let requirements = [
            (RuntimeTool::Pnpm, RuntimeTool::Node),
            (RuntimeTool::Yarn, RuntimeTool::Node),
            (RuntimeTool::Maven, RuntimeTool::Java),
            (RuntimeTool::Gradle, RuntimeTool::Java),
        ];
        match requirements.iter().find(|(tool, required_tool)| {
            runtime.tools.contains_key(tool) && !runtime.tools.contains_key(required_tool)
        }) {
            Some((tool, required_tool)) => Err(SpecError::Runtime(format!(
                "{} needs a version of {}, too",
                tool.name(),
                required_tool.name()
            ))),
            None => Ok(runtime),
        }
    }

    /// Returns whether any tool is copied into a release that runs a process.
    pub fn is_shipped(&self) -> bool {
        self.tools.keys().any(|it| it.is_shipped())
    }
}

/// Returns the numeric part of a version, which users also write as `v22` and `22.x`.
fn parse_version(text: &str) -> Option<&str> {
    if matches!(text, "latest" | "*") {
        return Some("");
    }
    let numbers = text.trim_start_matches('v').trim_end_matches(".x").trim_end_matches(".*");
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    (numbers.len() <= WORD_BYTES_MAX && numbers.split('.').all(is_number)).then_some(numbers)
}

#[cfg(test)]
mod tests {
    use crate::service::parse;

    #[test]
    fn version_spellings_are_normalized_and_invalid_values_rejected() {
        let file = |keys: &str| {
            parse(&format!("[run]\ncommand = ['a']\n[ready]\ntcp = 80\n[runtime]\n{keys}"))
        };
        let clean = file("node = '22'").unwrap();
        assert!(clean.build.is_some(), "the runtime alone needs a build");
        for spelled in ["node = 22", "node = ' v22 '", "node = '22.x'"] {
            assert_eq!(file(spelled).as_ref(), Ok(&clean));
        }
        for (keys, message) in [
            ("python = 3.10", "in quotes"),
            ("node = '>=22'", "one version"),
            ("node = '22 --channel x'", "one version"),
            ("nodejs = '22'", "did you mean \"runtime.node\""),
            ("pnpm = '10'", "version of node"),
            ("packages = ['a; b']", "one package"),
            ("node = '22'\n[container]", "image"),
        ] {
            assert!(file(keys).unwrap_err().to_string().contains(message), "{keys}");
        }
    }
}
