//! Parses and lints the env files of a service: `env_file`, and the output of `env_command`.
//!
//! - `parser`: systemd's syntax
//! - `lint`: lines that will not be read as their author probably intended
//! - `dotenv`: the files that `baton env import` reads

pub mod dotenv;
mod lint;
mod parser;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

pub use lint::EnvFileConsumer;
use lint::{Lint, LintKind, lint_file};
pub use parser::{SED_FOR_ENGINES, SED_FOR_SYSTEMD, interpretations, is_valid_name, parse_entries};

use baton_api::health::{VariablesProblem, VariablesSeverity};
use baton_files::text_file;

/// Limit on the size of a file. By default, the kernel passes at most twice as much to a process.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Limit on the problems that are listed per file, and on the lines that are listed per problem.
const LISTED_MAX: usize = 20;

/// Returns whether a line begins with `export` or a byte order mark. systemd would drop that line,
/// and baton can fix it.
pub(crate) fn has_prefixes(file: &Path) -> bool {
    let is_dropped = |it: &Lint| it.kind == LintKind::Prefix;
    read(file).is_ok_and(|text| lint_file(&text, EnvFileConsumer::Systemd).iter().any(is_dropped))
}

/// Returns the names that a file sets.
pub(crate) fn names_in(file: &Path) -> Vec<String> {
    let text = read(file).unwrap_or_default();
    parse_entries(&text)
        .into_iter()
        .filter(|it| it.value.is_some())
        .map(|it| it.name.to_owned())
        .collect()
}

/// File to check for problems.
pub struct EnvFile<'a> {
    pub(crate) path: &'a Path,
    /// Name to use in messages.
    pub(crate) title: &'a str,
    pub(crate) consumer: EnvFileConsumer,
    /// Whether the service's unit already strips `export`, so that such lines take effect.
    pub(crate) strips_exports: bool,
}

impl EnvFile<'_> {
    /// Returns the problems, the worst first. They name variables, but never quote a value.
    pub(crate) fn problems(&self) -> Vec<VariablesProblem> {
        let Self { title, consumer, .. } = *self;
        let text = match read(self.path) {
            Ok(text) => text,
            Err(error) => {
                // A hook may still write the file.
                return vec![VariablesProblem {
                    gravity: VariablesSeverity::Lost,
                    text: format!("{title} cannot be read: {error}"),
                }];
            }
        };
        let (prefix_lints, other_lints): (Vec<_>, Vec<_>) =
            lint_file(&text, consumer).into_iter().partition(|it| it.kind == LintKind::Prefix);
        let location = |lint: &Lint| {
            format!(
                "line {}{}",
                lint.line,
                lint.name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default()
            )
        };
        let problem = |lint: &Lint| {
            let severity = match lint.kind {
                kind if kind.is_fatal(consumer) => VariablesSeverity::Fatal,
                LintKind::InvalidName => VariablesSeverity::Lost,
                _ => VariablesSeverity::Unclear,
            };
            VariablesProblem {
                gravity: severity,
                text: format!("{title}, {} {}", location(lint), lint.kind.describe(consumer)),
            }
        };
        let mut problems: Vec<_> = other_lints.iter().map(problem).collect();
        problems.sort_by_key(|it| it.gravity);
        if problems.len() > LISTED_MAX {
            let text =
                format!("{title} has {} more such lines", problems.drain(LISTED_MAX..).len());
            problems.push(VariablesProblem { gravity: VariablesSeverity::Unclear, text });
        }
        if !prefix_lints.is_empty() && !self.strips_exports {
            let locations =
                Vec::from_iter(prefix_lints.iter().take(LISTED_MAX).map(location)).join(", ");
            let more_suffix = prefix_lints
                .len()
                .checked_sub(LISTED_MAX)
                .filter(|it| *it > 0)
                .map(|it| format!(" and {it} more"));
            let each_suffix = if prefix_lints.len() > 1 { ": each" } else { "" };
            let text = format!(
                "{title}, {locations}{}{each_suffix} {}",
                more_suffix.unwrap_or_default(),
                LintKind::Prefix.describe(consumer)
            );
            problems.push(VariablesProblem { gravity: VariablesSeverity::Unclear, text });
        }
        problems
    }
}

fn read(file: &Path) -> io::Result<String> {
    // Opening a pipe would block, and reading it would consume the values that are meant for the
    // service.
    if !file.metadata()?.is_file() {
        return Ok(String::new());
    }
    text_file::read_verbatim(file, FILE_BYTES_MAX)
}
