//! Finds and updates the lines that refer to a server by name, for when baton renames that server.

use std::collections::BTreeMap;

use super::canary::MARKER;
use super::server_lines::BackendSection;
use super::syntax::{backend_name, keyword, split_comment, starts_section, with_word_at, words};

/// Returns the index of a line that refers to a renamed server in a way that baton cannot update,
/// with the server's old and new name. `is_in_edited_file` says whether a line is in the edited
/// file.
pub fn find_unsupported<'a>(
    lines: &[&str],
    is_in_edited_file: impl Fn(usize) -> bool,
    backend: &BackendSection<'_>,
    names: &'a BTreeMap<String, String>,
) -> Option<(usize, (&'a String, &'a String))> {
    let is_name_char =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':' | '/');
    let refers = |at: usize, line: &str, old: &str| {
        let (mut parts, whole) = (
            split_comment(line).0.split(|it| !is_name_char(it)),
            format!("{}/{old}", backend.name),
        );
        let is_inside = backend.lines.contains(&at);
        match keyword(line) {
            _ if line.ends_with(MARKER) => false,
            "server" if is_in_edited_file(at) => false,
            "use-server" if is_inside && words(line).nth(1) == Some(old) => true,
            // The service would get another name in this header.
            "http-send-name-header" => is_inside,
            _ => {
                let is_about_servers =
                    line.contains("srv_name") || (is_inside && line.contains("srv_"));
                parts.any(|part| part == whole || (is_about_servers && part == old))
            }
        }
    };
    lines
        .iter()
        .enumerate()
        .find_map(|(at, line)| Some((at, names.iter().find(|(old, _)| refers(at, line, old))?)))
}

/// Returns a text in which each `track` has the new name of its server.
pub fn update_tracks(text: &str, backend: &str, names: &BTreeMap<String, String>) -> String {
    let mut section = None;
    let changed = |line| {
        if starts_section(line) {
            section = backend_name(line);
        }
        let position =
            words(line).position(|it| it == "track").filter(|_| keyword(line) == "server")? + 1;
        let tracked = words(line).nth(position)?;
        let (tracked_backend, name) = tracked.split_once('/').unwrap_or((section?, tracked));
        let new = names.get(name).filter(|_| tracked_backend == backend)?;
        Some(with_word_at(line, position, &format!("{}{new}", tracked.strip_suffix(name)?)))
    };
    let changed = Vec::from_iter(text.lines().map(changed));
    text.lines()
        .zip(&changed)
        .flat_map(|(line, new)| [new.as_deref().unwrap_or(line), "\n"])
        .collect()
}
