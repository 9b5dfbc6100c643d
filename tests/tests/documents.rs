//! Rules for the documents and doc comments of this repository.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use baton_tests::programs::run;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Directories whose files the documents name by their whole path.
const DIRECTORIES: [&str; 7] =
    ["protocol/", "node/", "cli/", "netsim/", "tests/", "docs/", "debian/"];

/// Words that only point to a subject.
const POINTERS: [&str; 8] = ["It ", "Its ", "What ", "Who ", "One ", "Those ", "That ", "Which "];

/// Returns the path and the text of each file with this ending that git does not ignore.
fn files(ending: &str) -> Vec<(String, String)> {
    let mut list = Command::new("git");
    list.current_dir(ROOT).args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    let paths = run(list.arg(format!("*{ending}"))).code(0).stdout;
    // git also lists a file whose deletion is not staged yet.
    let present = paths.lines().filter(|path| Path::new(ROOT).join(path).exists());
    let read = |path| std::fs::read_to_string(Path::new(ROOT).join(path)).unwrap();
    let files: Vec<_> = present.map(|path| (path.to_owned(), read(path))).collect();
    assert!(!files.is_empty(), "git lists no file with the ending {ending}");
    files
}

fn doc_comment(line: &str) -> Option<&str> {
    let line = line.trim_start();
    line.strip_prefix("///").or(line.strip_prefix("//!"))
}

#[test]
fn each_doc_comment_names_its_subject() {
    let mut faults = Vec::new();
    for (path, text) in files(".rs") {
        let earlier = [""].into_iter().chain(text.lines());
        for (index, (before, line)) in earlier.zip(text.lines()).enumerate() {
            let first = doc_comment(line).filter(|_| doc_comment(before).is_none());
            let words = first.and_then(|it| it.strip_prefix(' ')).unwrap_or_default();
            if POINTERS.iter().any(|it| words.starts_with(it)) {
                faults.push(format!("{path}:{}: {words}", index + 1));
            }
        }
    }
    assert!(faults.is_empty(), "these doc comments lack their subject:\n{}", faults.join("\n"));
}

#[test]
fn each_file_that_a_document_names_exists() {
    let is_path = |code: &&str| {
        DIRECTORIES.iter().any(|it| code.starts_with(it)) && !code.contains(['*', ' '])
    };
    let mut faults = Vec::new();
    for (path, text) in files(".md") {
        let code = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
        let missing = code.filter(is_path).filter(|named| !Path::new(ROOT).join(named).exists());
        faults.extend(missing.map(|named| format!("{path}: {named}")));
    }
    assert!(faults.is_empty(), "these files do not exist:\n{}", faults.join("\n"));
}
