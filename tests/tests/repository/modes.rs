//! Rule that one file of the code makes all files and directories, so that none gets its mode from a umask or a library.

use std::path::Path;
use std::process::Command;

use baton_tests::programs::run;

const THE_PLACE: &str = "node/files/src/access.rs";

/// Files that write only to control groups, whose modes the kernel sets.
const CONTROL_GROUPS: [&str; 2] =
    ["node/service/src/shim/containment.rs", "node/service/src/shim/launch.rs"];

const MAKERS: [&str; 10] = [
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
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let files =
        run(Command::new("find").args(["node", "cli", "-path", "*/src/*.rs"]).current_dir(&root))
            .code(0)
            .stdout;
    let is_exempt = |file: &str| {
        file == THE_PLACE
            || CONTROL_GROUPS.contains(&file)
            || file.contains("/tests")
            || file.contains("/power_cut/")
    };
    let mut found = Vec::new();
    for file in files.lines().filter(|file| !is_exempt(file)) {
        let text = std::fs::read_to_string(root.join(file)).unwrap();
        let code = text.split("mod tests {").next().unwrap();
        found.extend(
            MAKERS.iter().filter(|it| code.contains(**it)).map(|it| format!("{file}: {it}")),
        );
    }
    assert!(files.lines().count() > 300, "{files}");
    assert!(found.is_empty(), "use Access from {THE_PLACE} instead:\n{}", found.join("\n"));
}
