//! Reports tests that are skipped because they cannot run on this machine.

use std::io::Write as _;

/// Reports that the calling test is skipped. A runner hides the output of a test that passes, so
/// the report is also appended to the file that `BATON_SKIPPED` names. If `BATON_SKIPS_NOTHING` is
/// set, as in CI, the test fails instead.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(std::env::var_os("BATON_SKIPS_NOTHING").is_none(), "{reason}");
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let line = format!("SKIPPED: {test}: {reason}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os("BATON_SKIPPED") {
        let file = std::fs::File::options().create(true).append(true).open(path);
        file.unwrap().write_all(line.as_bytes()).unwrap();
    }
}
