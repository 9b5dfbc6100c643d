//! Checks on the repository itself (documents, dependencies, generated pages, compatibility with
//! released versions), and wrappers for tests that are scripts.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod dependencies;
mod documents;
mod guide;
mod imports;
mod links;
mod modes;
mod reference;
mod released;
mod scripts;
mod spellings;
mod subjects;
mod tiers;

use std::path::Path;
use std::process::Command;

use baton_tests::binaries::run;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns the path and the text of each file with this ending that git does not ignore.
fn files(suffix: &str) -> Vec<(String, String)> {
    let mut list = Command::new("git");
    list.current_dir(ROOT).args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    let paths = run(list.arg(format!("*{suffix}"))).assert_code(0).stdout;
    // git also lists a file whose deletion is not staged yet.
    let existing = paths.lines().filter(|path| Path::new(ROOT).join(path).exists());
    let read = |path| std::fs::read_to_string(Path::new(ROOT).join(path)).unwrap();
    let files: Vec<_> = existing.map(|path| (path.to_owned(), read(path))).collect();
    assert!(!files.is_empty(), "git lists no file with the ending {suffix}");
    files
}
