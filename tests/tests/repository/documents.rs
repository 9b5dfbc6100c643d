//! Checks that the files and pages that documents, messages and comments refer to exist.

use std::path::Path;

use crate::{ROOT, files};

/// Directories whose files the documents refer to by their full path.
const DIRECTORIES: [&str; 7] =
    ["protocol/", "node/", "cli/", "netsim/", "tests/", "docs/", "packaging/"];

#[test]
fn each_file_that_a_document_names_exists() {
    let is_path = |code: &&str| {
        DIRECTORIES.iter().any(|it| code.starts_with(it)) && !code.contains(['*', ' '])
    };
    let mut violations = Vec::new();
    for (path, text) in files(".md") {
        let code = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
        let missing = code.filter(is_path).filter(|named| !Path::new(ROOT).join(named).exists());
        violations.extend(missing.map(|named| format!("{path}: {named}")));
    }
    assert!(violations.is_empty(), "these files do not exist:\n{}", violations.join("\n"));
}

#[test]
fn each_page_that_a_message_or_a_comment_names_exists() {
    let mut named = Vec::new();
    for (path, text) in [".rs", ".toml", ".sh", ".yml"].into_iter().flat_map(files) {
        let words = text
            .split(|character: char| !character.is_alphanumeric() && !"/._-".contains(character))
            .map(|it| it.trim_end_matches('.'));
        let pages = words.filter(|word| {
            word.ends_with(".md")
                && (word.starts_with("docs/guide/") || word.starts_with("docs/reference/"))
        });
        named.extend(pages.map(|page| (path.clone(), page.to_owned())));
    }
    assert!(named.iter().any(|(path, _)| path.starts_with("node/source/")), "{named:?}");
    named.retain(|(path, page)| {
        !path.starts_with("tests/released/") && !Path::new(ROOT).join(page).exists()
    });
    assert_eq!(named, []);
}
