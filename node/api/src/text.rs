//! Lists of paths in messages.

use std::path::PathBuf;

/// Paths that a message names.
const LISTED_PATHS_MAX: usize = 10;

/// Names the first paths, and counts the others. Those at the top of their directory come first.
pub fn list_paths(paths: &[PathBuf]) -> String {
    let mut paths = paths.to_vec();
    paths.sort_by_key(|path| (path.iter().count(), path.clone()));
    list_first_paths(&paths, LISTED_PATHS_MAX)
}

/// Names the first `limit` paths, and counts the others. Anybody may have chosen a name, so its control characters are escaped.
pub fn list_first_paths(paths: &[PathBuf], limit: usize) -> String {
    let escape = |character: char| {
        if character.is_control() {
            character.escape_default().to_string()
        } else {
            character.to_string()
        }
    };
    let name = |path: &PathBuf| path.to_string_lossy().chars().map(escape).collect();
    let names: Vec<String> = paths.iter().map(name).collect();
    match names.split_at_checked(limit) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Says that these variables of a group override those of the release; `None` if there are none.
pub fn override_warning<'a>(
    group: &str,
    names: impl IntoIterator<Item = &'a String>,
) -> Option<String> {
    let names = Vec::from_iter(names.into_iter().map(String::as_str));
    (!names.is_empty()).then(|| {
        format!(
            "the group's value of {} overrides that in baton.toml. If that is not intended: baton env unset {} -g {group}",
            names.join(", "),
            names.join(" ")
        )
    })
}

/// Returns the output of a program without the codes for a terminal, such as those of colors.
pub fn strip_ansi_codes(output: &str) -> String {
    anstream::adapter::strip_str(output).to_string()
}
