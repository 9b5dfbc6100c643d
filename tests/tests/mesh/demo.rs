//! Runs `baton demo` as a new user would. Its checks must pass, and it must leave no files or
//! processes behind, however it ends.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use baton_tests::binaries::{ExitOutput, baton, run};
use baton_tests::mesh::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Creates a directory for all files of the demo, which also starts there, and not in the
/// repository.
fn demo_dir() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("bd-").tempdir_in("/tmp").unwrap()
}

fn demo(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(baton());
    command.arg("demo").args(args).current_dir(dir).env("TMPDIR", dir);
    command
}

fn summary(output: &ExitOutput) -> Value {
    serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Returns a demo's leftovers: its files, and the processes that mention its directory.
fn leftovers(dir: &Path) -> Vec<String> {
    let files = std::fs::read_dir(dir).unwrap().flatten().map(|it| it.path());
    let mut left: Vec<_> = files.map(|path| path.display().to_string()).collect();
    let dir = dir.to_str().unwrap();
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let file = |name| std::fs::read(entry.path().join(name)).unwrap_or_default();
        let words = [file("environ"), file("cmdline")].concat();
        let words = String::from_utf8_lossy(&words).into_owned();
        if words.contains(dir) {
            left.push(format!("process {}: {words}", entry.file_name().display()));
        }
    }
    left
}

#[test]
fn twenty_nodes_are_upgraded_under_load_and_no_request_fails() {
    let dir = demo_dir();
    let output = run(&mut demo(dir.path(), &["--nodes", "20", "-o", "json"])).assert_code(0);
    let report = summary(&output);
    let number = |name: &str| report.pointer(name).and_then(Value::as_f64).unwrap_or(f64::NAN);
    assert!((1.0..=2.0).contains(&number("/most_down")), "{report:#}");
    assert_eq!(number("/requests_failed"), 0.0, "{report:#}");
    assert!(number("/requests_a_second") > 0.0, "{report:#}");
    assert_eq!((number("/on_wanted"), &report["wanted"]), (20.0, &"v2".into()), "{report:#}");
    assert!(number("/first/sent_by_seed") <= 1.5 * number("/first/bytes"), "{report:#}");
    let changed = number("/second/new_to_each_host");
    assert!(changed < number("/second/bytes") / 20.0, "{report:#}");
    assert!(number("/second/sent_by_seed") <= 2.0 * changed, "{report:#}");
    // CI installs HAProxy. Elsewhere, the demo may use its built-in balancer.
    let haproxy = std::env::var_os("BATON_SKIPS_NOTHING").is_some();
    assert!(!haproxy || report["balancer"] == "HAProxy", "{report:#}");
    assert_eq!(leftovers(dir.path()), [""; 0]);
}

#[test]
fn a_demo_of_three_nodes_fails_no_request() {
    let dir = demo_dir();
    let args = ["--nodes", "3", "--max-unavailable", "1", "-o", "json"];
    let report = summary(&run(&mut demo(dir.path(), &args)).assert_code(0));
    assert_eq!((&report["on_wanted"], &report["wanted"]), (&3.into(), &"v2".into()), "{report:#}");
    assert_eq!(report["requests_failed"], 0, "{report:#}");
    assert_eq!(leftovers(dir.path()), [""; 0]);
}

#[test]
fn a_version_that_never_gets_ready_is_stopped_within_the_cap_and_rolled_back() {
    let dir = demo_dir();
    let output = run(&mut demo(dir.path(), &["--bad", "-o", "json"])).assert_code(3);
    let report = summary(&output);
    // The first failure starts the rollback, before or after the second service has gone down.
    assert!((1..=2).contains(&report["most_down"].as_u64().unwrap()), "{report:#}");
    assert_eq!(report["requests_failed"], 0, "{report:#}");
    assert_eq!((&report["on_wanted"], &report["wanted"]), (&20.into(), &"v1".into()), "{report:#}");
    let reason = report["rolled_back_because"].as_str().unwrap();
    assert!(reason.contains("broken on purpose") && reason.contains("baton logs"), "{reason}");
    assert_eq!(leftovers(dir.path()), [""; 0]);
}

/// Starts a demo, and waits until its services run, so that there is something to leave behind.
fn start_demo(dir: &Path) -> Child {
    let mut command = demo(dir, &["--nodes", "3", "--max-unavailable", "1"]);
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let services = || leftovers(dir).iter().filter(|it| it.contains("demo-service")).count();
    wait("three services", || (services() >= 3).then_some(()));
    child.unwrap()
}

#[test]
fn nothing_is_left_of_a_demo_that_is_interrupted_or_killed() {
    for (signal, code) in [(Signal::INT, Some(130)), (Signal::KILL, None)] {
        let dir = demo_dir();
        let mut child = start_demo(dir.path());
        kill_process(Pid::from_child(&child), signal).unwrap();
        assert_eq!(child.wait().unwrap().code(), code);
        wait("nothing is left", || leftovers(dir.path()).is_empty().then_some(()));
    }
}
