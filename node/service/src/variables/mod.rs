//! Files with the variables of a service: `env_file`, and the output of `env_command`.
//!
//! * `entries`: their syntax; `oddities`: lines that are probably meant otherwise
//! * `dotenv`: the files that `baton env import` reads

pub mod dotenv;
mod entries;
mod oddities;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

pub use entries::{SED_FOR_ENGINES, SED_FOR_SYSTEMD, entries, is_plain_name, readings};
pub use oddities::Reader;
use oddities::{OddLine, Oddity, odd_lines};

use baton_api::health::{Gravity, VariablesProblem};
use baton_files::saved;

/// Largest file in bytes. By default, the kernel gives a process at most twice as much.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Problems of one file that are named, and lines of one problem.
const NAMED_MAX: usize = 20;

/// Whether systemd would drop a line of the file that baton can mend.
pub(crate) fn has_prefixes(file: &Path) -> bool {
    let is_dropped = |it: &OddLine| it.oddity == Oddity::Prefix;
    read(file).is_ok_and(|text| odd_lines(&text, Reader::Systemd).iter().any(is_dropped))
}

/// Returns the names that a file sets.
pub(crate) fn names_in(file: &Path) -> Vec<String> {
    let text = read(file).unwrap_or_default();
    entries(&text)
        .into_iter()
        .filter(|it| it.value.is_some())
        .map(|it| it.name.to_owned())
        .collect()
}

/// File whose problems are to be named.
pub struct Source<'a> {
    pub(crate) path: &'a Path,
    /// Name for people.
    pub(crate) title: &'a str,
    pub(crate) reader: Reader,
    /// Whether the service gets the lines with `export` already.
    pub(crate) is_mended: bool,
}

impl Source<'_> {
    /// Returns the problems, the worst first. They have the names of variables, and no value.
    pub(crate) fn problems(&self) -> Vec<VariablesProblem> {
        let Self { title, reader, .. } = *self;
        let text = match read(self.path) {
            Ok(text) => text,
            Err(error) => {
                // A hook may still write the file.
                return vec![VariablesProblem {
                    gravity: Gravity::Lost,
                    text: format!("{title} cannot be read: {error}"),
                }];
            }
        };
        let (prefixed, others): (Vec<_>, Vec<_>) =
            odd_lines(&text, reader).into_iter().partition(|it| it.oddity == Oddity::Prefix);
        let place = |it: &OddLine| {
            format!(
                "line {}{}",
                it.line,
                it.name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default()
            )
        };
        let problem = |it: &OddLine| {
            let gravity = match it.oddity {
                oddity if oddity.is_fatal(reader) => Gravity::Fatal,
                Oddity::Name => Gravity::Lost,
                _ => Gravity::Unclear,
            };
            VariablesProblem {
                gravity,
                text: format!("{title}, {} {}", place(it), it.oddity.in_words(reader)),
            }
        };
        let mut problems: Vec<_> = others.iter().map(problem).collect();
        problems.sort_by_key(|it| it.gravity);
        if problems.len() > NAMED_MAX {
            let text = format!("{title} has {} more such lines", problems.drain(NAMED_MAX..).len());
            problems.push(VariablesProblem { gravity: Gravity::Unclear, text });
        }
        if !prefixed.is_empty() && !self.is_mended {
            let places = Vec::from_iter(prefixed.iter().take(NAMED_MAX).map(place)).join(", ");
            let more = prefixed
                .len()
                .checked_sub(NAMED_MAX)
                .filter(|it| *it > 0)
                .map(|it| format!(" and {it} more"));
            let each = if prefixed.len() > 1 { ": each" } else { "" };
            let text = format!(
                "{title}, {places}{}{each} {}",
                more.unwrap_or_default(),
                Oddity::Prefix.in_words(reader)
            );
            problems.push(VariablesProblem { gravity: Gravity::Unclear, text });
        }
        problems
    }
}

fn read(file: &Path) -> io::Result<String> {
    // Opening a pipe would block, and take the values from the service.
    if !file.metadata()?.is_file() {
        return Ok(String::new());
    }
    saved::read(file, FILE_BYTES_MAX)
}
