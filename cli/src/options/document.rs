//! Reads a group's document (its settings in declarative form) from a file.

use std::path::Path;

use baton_api::exit::{CommandError, Exit};
use baton_document::GroupDocument;
use baton_document::text::DOCUMENT_BYTES_MAX;
use baton_files::text_file;

/// Reads a document in TOML, or in JSON as Ansible, Puppet and Chef write it. The path `-` means
/// standard input.
pub fn read(file: &Path) -> Result<GroupDocument, CommandError> {
    let (name, text) = match file == Path::new("-") {
        true => {
            ("the document".to_owned(), text_file::read_from(std::io::stdin(), DOCUMENT_BYTES_MAX))
        }
        false => (file.display().to_string(), text_file::read_toml(file, DOCUMENT_BYTES_MAX)),
    };
    let parsed = text.map_err(|error| error.to_string()).and_then(|text| match text.as_str() {
        json if json.trim_start().starts_with('{') => {
            serde_json::from_slice(json.as_bytes()).map_err(|error| error.to_string())
        }
        toml => GroupDocument::from_toml(toml),
    });
    let checked = parsed.and_then(|document| {
        match document
            .persist
            .iter()
            .chain(&document.disposable)
            .any(|path| path.contains(text_file::is_escaped_byte))
        {
            true => Err("a path is not in UTF-8".to_owned()),
            false => Ok(document),
        }
    });
    checked.map_err(|reason| CommandError::refused(format!("{name}: {reason}")))
}

/// Returns the error for a file that is older than the group's current `generation`. Applying it
/// could undo a later change.
pub fn outdated_file_error(generation: u64) -> CommandError {
    let message = format!(
        "nothing was changed. If the difference above is right, write generation = {generation} into the file, or remove that line"
    );
    CommandError { exit: Exit::Conflict, message }
}
