//! Texts of HAProxy's configuration files: joins the edited file with the others, preserves line
//! endings, and shows diffs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use similar::{Algorithm, DiffTag, capture_diff_slices};

use super::syntax::ConfigVariables;
use baton_files::text_file;

/// Everything in the configuration except the edited file.
#[derive(Debug, Default)]
pub struct SurroundingFiles {
    /// Files that HAProxy loads before the edited file, each with its text.
    pub earlier: Vec<(PathBuf, String)>,
    /// Files that HAProxy loads after the edited file.
    pub later: Vec<(PathBuf, String)>,
    /// Variables with which HAProxy is started.
    pub environment: BTreeMap<String, String>,
}

impl SurroundingFiles {
    /// Returns the whole configuration, with `file_text` as the text of the edited file.
    pub(super) fn full_text(&self, file_text: &str) -> String {
        let texts = |files: &[(PathBuf, String)]| {
            String::from_iter(files.iter().map(|(_, text)| normalize_line_endings(text)))
        };
        texts(&self.earlier) + &normalize_line_endings(file_text) + &texts(&self.later)
    }

    /// Returns the number of lines before the edited file.
    pub(super) fn lines_before_edited_file(&self) -> usize {
        self.earlier.iter().map(|(_, text)| text.lines().count()).sum()
    }

    pub(super) fn variables(&self, file_text: &str) -> ConfigVariables {
        ConfigVariables::from_config(&self.full_text(file_text), &self.environment)
    }
}

/// Returns a text whose lines all end with LF.
pub fn normalize_line_endings(text: &str) -> String {
    text.lines().flat_map(|line| [line.trim_end_matches('\r'), "\n"]).collect()
}

/// Returns `new` with the line endings of `saved`. Unchanged lines keep their endings, and other
/// lines get the most common one.
pub fn restore_line_endings(saved: &str, new: &str) -> String {
    let (old, new) = (normalize_line_endings(saved), normalize_line_endings(new));
    if old == new {
        return saved.to_owned();
    }
    let [old, new, saved_lines] = [
        Vec::from_iter(old.lines()),
        Vec::from_iter(new.lines()),
        Vec::from_iter(saved.split_inclusive('\n')),
    ];
    let common_ending =
        if 2 * saved.matches("\r\n").count() > saved_lines.len() { "\r\n" } else { "\n" };
    let mut text = String::new();
    for step in capture_diff_slices(Algorithm::Myers, &old, &new) {
        let (tag, old_range, new_range) = step.as_tag_tuple();
        let lines =
            if tag == DiffTag::Equal { saved_lines.get(old_range) } else { new.get(new_range) };
        text.extend(
            lines
                .unwrap_or_default()
                .iter()
                .flat_map(|line| [*line, if line.ends_with('\n') { "" } else { common_ending }]),
        );
    }
    text
}

/// Returns the lines that differ in any byte, each prefixed with `-` or `+`.
pub fn diff(before: &str, after: &str) -> String {
    let [old, new] = [before, after].map(|text| Vec::from_iter(text.split_inclusive('\n')));
    let mut diff_lines = Vec::new();
    for step in capture_diff_slices(Algorithm::Myers, &old, &new)
        .iter()
        .filter(|it| it.tag() != DiffTag::Equal)
    {
        for (sign, lines) in [('-', old.get(step.old_range())), ('+', new.get(step.new_range()))] {
            let lines = lines.unwrap_or_default().iter();
            diff_lines.extend(lines.map(|line| {
                format!("{sign}{}", text_file::to_display_text(line.trim_end_matches(['\r', '\n'])))
            }));
        }
    }
    diff_lines.join("\n")
}
