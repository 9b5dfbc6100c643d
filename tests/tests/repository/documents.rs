//! Rules for the documents and doc comments of this repository.

use std::path::Path;

use crate::{ROOT, files};

/// Directories whose files the documents name by their whole path.
const DIRECTORIES: [&str; 7] =
    ["protocol/", "node/", "cli/", "netsim/", "tests/", "docs/", "packaging/"];

/// Words that only point to a subject.
const VAGUE_OPENINGS: [&str; 8] =
    ["It ", "Its ", "What ", "Who ", "One ", "Those ", "That ", "Which "];

fn doc_comment(line: &str) -> Option<&str> {
    let line = line.trim_start();
    line.strip_prefix("///").or(line.strip_prefix("//!"))
}

#[test]
fn each_doc_comment_names_its_subject() {
    let mut violations = Vec::new();
    for (path, text) in files(".rs") {
        let earlier = [""].into_iter().chain(text.lines());
        for (index, (before, line)) in earlier.zip(text.lines()).enumerate() {
            let first = doc_comment(line).filter(|_| doc_comment(before).is_none());
            let words = first.and_then(|it| it.strip_prefix(' ')).unwrap_or_default();
            if VAGUE_OPENINGS.iter().any(|it| words.starts_with(it)) {
                violations.push(format!("{path}:{}: {words}", index + 1));
            }
        }
    }
    assert!(
        violations.is_empty(),
        "these doc comments lack their subject:\n{}",
        violations.join("\n")
    );
}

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
