//! Edits an admin's site to add baton's small includes: the log for the error guard, the cookie for
//! canaries, and the maintenance page.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::files::is_managed;
use super::syntax::{ConfigFiles, Directive};

#[derive(derive_more::Display)]
pub(super) enum DirectiveEdit<'a> {
    #[display("after {_0}, add:  {_1}")]
    Add(&'a Directive<'a>, String),
    #[display("replace {_0} by:  {_1}")]
    Replace(&'a Directive<'a>, String),
}

/// Returns the files that these edits change, with their new texts.
pub(super) fn apply_edits(
    texts: &ConfigFiles,
    edits: &[DirectiveEdit<'_>],
) -> Vec<(PathBuf, String)> {
    let edit_file = |(file, old_text): &(PathBuf, String)| {
        // Many blocks may ask for the same edit.
        let mut changes = BTreeMap::new();
        for edit @ (DirectiveEdit::Add(line, new_text) | DirectiveEdit::Replace(line, new_text)) in
            edits
        {
            match edit {
                _ if line.file != file => None,
                DirectiveEdit::Add(..) => changes
                    .insert((line.span.end, separator(old_text, line) + new_text), line.span.end),
                DirectiveEdit::Replace(..) => {
                    changes.insert((line.span.start, new_text.clone()), line.span.end)
                }
            };
        }
        let mut text = old_text.clone();
        changes
            .iter()
            .rev()
            .for_each(|((start, new_text), end)| text.replace_range(start..end, new_text));
        (!changes.is_empty()).then(|| (file.clone(), text))
    };
    texts.iter().filter(|(file, _)| !is_managed(file)).filter_map(edit_file).collect()
}

/// Returns the white space to put before a new directive, in the style of its neighbor.
fn separator(text: &str, line: &Directive<'_>) -> String {
    let neighbor = line.block.first().filter(|inner| inner.file == line.file).unwrap_or(line);
    let line_prefix =
        text.get(..neighbor.span.start).unwrap_or_default().rsplit('\n').next().unwrap_or_default();
    match line_prefix.trim().is_empty() {
        true => format!("{}{line_prefix}", if text.contains("\r\n") { "\r\n" } else { "\n" }),
        false => " ".to_owned(),
    }
}
