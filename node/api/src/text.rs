//! Text helpers for messages: shortened path lists, a warning about overridden variables, and
//! removal of terminal colors.

use crate::fix::Fix;
use crate::shell::suggest;
use std::path::PathBuf;

const LISTED_PATHS_MAX: usize = 10;

/// Lists the first [`LISTED_PATHS_MAX`] paths and counts the rest. The shallowest paths come first.
pub fn list_paths(paths: &[PathBuf]) -> String {
    let mut paths = paths.to_vec();
    paths.sort_by_key(|path| (path.iter().count(), path.clone()));
    list_first_paths(&paths, LISTED_PATHS_MAX)
}

/// Lists the first `limit` paths and counts the rest. File names are untrusted, so control
/// characters are escaped.
pub fn list_first_paths(paths: &[PathBuf], limit: usize) -> String {
    let escape = |character: char| {
        if character.is_control() {
            character.escape_default().to_string()
        } else {
            character.to_string()
        }
    };
    let escaped_name = |path: &PathBuf| path.to_string_lossy().chars().map(escape).collect();
    let names: Vec<String> = paths.iter().map(escaped_name).collect();
    match names.split_at_checked(limit) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Returns a warning that these group variables override the release's values, or `None` if `names`
/// is empty.
pub fn override_warning<'a>(
    group: &str,
    names: impl IntoIterator<Item = &'a String>,
) -> Option<String> {
    let names = Vec::from_iter(names.into_iter().map(String::as_str));
    (!names.is_empty()).then(|| {
        format!(
            "the group's value of {} overrides that in baton.toml. If that is not intended: {}",
            names.join(", "),
            suggest(Fix::unset_variable(names.join(" "), group))
        )
    })
}

/// Removes terminal escape codes, such as colors.
pub fn strip_ansi_codes(output: &str) -> String {
    anstream::adapter::strip_str(output).to_string()
}
