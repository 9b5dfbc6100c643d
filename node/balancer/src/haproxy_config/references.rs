//! Finds and updates the lines that refer to a server by name, for when baton renames that server.

use std::collections::BTreeMap;

use super::cookie::MARKER;
use super::server_lines::BackendSection;
use super::syntax::{backend_name, keyword, split_comment, starts_section, with_word_at, words};

/// Returns the index of a line that refers to a renamed server in a way that baton cannot update,
/// with the server's old and new name. `is_in_edited_file` says whether a line is in the edited
/// file.
pub fn find_unsupported<'a>(
    lines: &[&str],
    is_in_edited_file: impl Fn(usize) -> bool,
    backend: &BackendSection<'_>,
    renames: &'a BTreeMap<String, String>,
) -> Option<(usize, (&'a String, &'a String))> {
    let is_name_char =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':' | '/');
    let refers_to = |at: usize, line: &str, old_name: &str| {
        let (mut parts, qualified_name) = (
            split_comment(line).0.split(|it| !is_name_char(it)),
            format!("{}/{old_name}", backend.name),
        );
        let is_in_backend = backend.lines.contains(&at);
        match keyword(line) {
            _ if line.ends_with(MARKER) => false,
            "server" if is_in_edited_file(at) => false,
            "use-server" if is_in_backend && words(line).nth(1) == Some(old_name) => true,
            // The service would get another name in this header.
            "http-send-name-header" => is_in_backend,
            _ => {
                let is_about_servers =
                    line.contains("srv_name") || (is_in_backend && line.contains("srv_"));
                parts.any(|part| part == qualified_name || (is_about_servers && part == old_name))
            }
        }
    };
    lines.iter().enumerate().find_map(|(at, line)| {
        Some((at, renames.iter().find(|(old, _)| refers_to(at, line, old))?))
    })
}

/// Returns a text in which each `track` has the new name of its server.
pub fn update_tracks(text: &str, backend: &str, renames: &BTreeMap<String, String>) -> String {
    let mut section = None;
    let with_renamed_track = |line| {
        if starts_section(line) {
            section = backend_name(line);
        }
        let position =
            words(line).position(|it| it == "track").filter(|_| keyword(line) == "server")? + 1;
        let tracked = words(line).nth(position)?;
        let (tracked_backend, name) = tracked.split_once('/').unwrap_or((section?, tracked));
        let new_name = renames.get(name).filter(|_| tracked_backend == backend)?;
        Some(with_word_at(line, position, &format!("{}{new_name}", tracked.strip_suffix(name)?)))
    };
    let changed_lines = Vec::from_iter(text.lines().map(with_renamed_track));
    text.lines()
        .zip(&changed_lines)
        .flat_map(|(line, new)| [new.as_deref().unwrap_or(line), "\n"])
        .collect()
}
