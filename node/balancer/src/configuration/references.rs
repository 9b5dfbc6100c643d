//! Lines that name a server, and so must follow when it is renamed.

use std::collections::BTreeMap;

use super::canary::MARK;
use super::servers::Backend;
use super::syntax::{backend_name, begins_section, keyword, split_comment, with_word_at, words};

/// Returns a line that refers to one of the renamed servers in a way that baton does not change, with that server's old and new name.
/// `is_own` says whether a line is in the file that baton changes.
pub fn find<'a>(
    lines: &[&str],
    is_own: impl Fn(usize) -> bool,
    backend: &Backend<'_>,
    names: &'a BTreeMap<String, String>,
) -> Option<(usize, (&'a String, &'a String))> {
    let is_letter =
        |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_' | '.' | ':' | '/');
    let refers = |at: usize, line: &str, old: &str| {
        let (mut parts, whole) =
            (split_comment(line).0.split(|it| !is_letter(it)), format!("{}/{old}", backend.name));
        let is_inside = backend.lines.contains(&at);
        match keyword(line) {
            _ if line.ends_with(MARK) => false,
            "server" if is_own(at) => false,
            "use-server" if is_inside && words(line).nth(1) == Some(old) => true,
            // The service would get another name in this header.
            "http-send-name-header" => is_inside,
            _ => {
                let is_about_servers =
                    line.contains("srv_name") || (is_inside && line.contains("srv_"));
                parts.any(|it| it == whole || (is_about_servers && it == old))
            }
        }
    };
    lines
        .iter()
        .enumerate()
        .find_map(|(at, line)| Some((at, names.iter().find(|(old, _)| refers(at, line, old))?)))
}

/// Returns a text in which each `track` has the new name of its server.
pub fn with_new_tracks(text: &str, backend: &str, names: &BTreeMap<String, String>) -> String {
    let mut section = None;
    let changed = |line| {
        if begins_section(line) {
            section = backend_name(line);
        }
        let position =
            words(line).position(|it| it == "track").filter(|_| keyword(line) == "server")? + 1;
        let tracked = words(line).nth(position)?;
        let (of, name) = tracked.split_once('/').unwrap_or((section?, tracked));
        let new = names.get(name).filter(|_| of == backend)?;
        Some(with_word_at(line, position, &format!("{}{new}", tracked.strip_suffix(name)?)))
    };
    let changed = Vec::from_iter(text.lines().map(changed));
    text.lines()
        .zip(&changed)
        .flat_map(|(line, new)| [new.as_deref().unwrap_or(line), "\n"])
        .collect()
}
