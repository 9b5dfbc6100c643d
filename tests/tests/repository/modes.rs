//! Checks that only one source file creates files and directories, so that none gets its mode from
//! the umask or a library. Also checks that only one removes directory trees, so that no removal
//! enters a mount.

use std::path::Path;
use std::process::Command;

use baton_tests::binaries::run;

const ACCESS_FILE: &str = "node/files/src/access.rs";

/// Files that write only to control groups, whose modes the kernel sets.
const CONTROL_GROUPS: [&str; 2] =
    ["node/service/src/shim/containment.rs", "node/service/src/shim/launch.rs"];

const CREATING_CALLS: [&str; 10] = [
    "File::create",
    "fs::write",
    "fs::create_dir",
    "DirBuilder",
    ".create_new(true)",
    "tempfile::temp",
    "tempfile::Builder",
    "NamedTempFile::new",
    "TempDir::new",
    ".mode(0o",
];

#[test]
fn only_one_file_makes_files_and_directories() {
    let found =
        uses_of(&CREATING_CALLS, |file| file == ACCESS_FILE || CONTROL_GROUPS.contains(&file));
    assert!(found.is_empty(), "use Access from {ACCESS_FILE} instead:\n{}", found.join("\n"));
}

#[test]
fn only_one_file_removes_trees() {
    let found = uses_of(&["remove_dir_all"], |_| false);
    assert!(found.is_empty(), "use baton_files::remove instead:\n{}", found.join("\n"));
}

/// Returns each source file of the product that contains one of these texts, along with the text.
fn uses_of(texts: &[&str], is_exempt: impl Fn(&str) -> bool) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let files =
        run(Command::new("find").args(["node", "cli", "-path", "*/src/*.rs"]).current_dir(&root))
            .assert_code(0)
            .stdout;
    assert!(files.lines().count() > 300, "{files}");
    let is_test = |file: &str| file.contains("/tests") || file.contains("/power_cut/");
    let mut found = Vec::new();
    for file in files.lines().filter(|file| !is_test(file) && !is_exempt(file)) {
        let text = std::fs::read_to_string(root.join(file)).unwrap();
        let code = text.split("mod tests {").next().unwrap();
        found.extend(
            texts.iter().filter(|text| code.contains(**text)).map(|text| format!("{file}: {text}")),
        );
    }
    found
}
