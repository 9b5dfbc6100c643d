//! Tasks of releases, such as migrations: each runs once, on one server, before or after the rollout.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::PathBuf;

use baton_tests::guide::exact_steps;
use baton_tests::mesh::Mesh;
use baton_tests::prober::probe;

const GUIDE: &str = include_str!("../../docs/guide/tasks.md");

/// Writes a release with tasks. Each has a name, its time, and a shell script.
fn release(mesh: &Mesh, version: &str, tasks: &[(&str, &str, String)]) -> String {
    let source = mesh.release(version, "");
    let path = PathBuf::from(&source).join("baton.toml");
    let mut text = std::fs::read_to_string(&path).unwrap();
    for (name, when, script) in tasks {
        text += &format!(
            "\n[[task]]\nname = \"{name}\"\nwhen = \"{when}\"\ncommand = [\"sh\", \"-c\", \"{script}\"]\n"
        );
    }
    std::fs::write(path, text).unwrap();
    source
}

/// File to which tasks write, and the script that adds a line to it.
fn ledger(mesh: &Mesh) -> (PathBuf, impl Fn(&str) -> String + use<>) {
    let path = mesh.dir().join("ledger");
    let shown = path.display().to_string();
    (path, move |line| format!("echo {line} >>{shown}"))
}

fn lines(path: &PathBuf) -> Vec<String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn tasks_run_once_before_and_after_a_rollout_also_on_the_first_deployment() {
    let mesh = Mesh::start(3, "1");
    let (path, writes) = ledger(&mesh);
    let versions = ["v1", "v2"];
    for version in versions {
        let tasks = [
            ("migrate", "before", writes("$BATON_VERSION migrate")),
            ("clean", "after", writes("$BATON_VERSION clean")),
        ];
        let source = release(&mesh, version, &tasks);
        mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version]).code(0);
        mesh.assert_version(version);
        // A pipeline that is run again must not repeat the tasks.
        mesh.cli(1, &["deploy", version, "-g", "web"]).code(0);
    }
    mesh.cli(0, &["rollout", "rollback", "-g", "web", "--to", "v1"]).code(0);
    assert_eq!(lines(&path), ["v1 migrate", "v1 clean", "v2 migrate", "v2 clean"]);
    let audit = mesh.cli(2, &["audit"]).code(0).stdout;
    assert!(audit.contains("task migrate of web: succeeded"), "{audit}");
}

#[test]
fn a_failed_task_pauses_the_rollout_until_a_person_decides() {
    let mesh = Mesh::start(3, "1");
    mesh.deploy("v1");
    let (path, writes) = ledger(&mesh);
    let cause = mesh.dir().join("cause");
    std::fs::write(&cause, "").unwrap();
    let script = format!("{}; ! test -e {}", writes("migrate"), cause.display());
    let fail = |version| {
        let source = release(&mesh, version, &[("migrate", "before", script.clone())]);
        mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version]).code(4)
    };
    let said = fail("v2").stdout;
    assert!(said.contains("the task migrate has failed: exit code 1"), "{said}");
    assert!(said.contains("baton task again migrate -g web"), "{said}");
    let refused = mesh.cli(0, &["rollout", "resume", "-g", "web"]).code(2).stderr;
    assert!(refused.contains("baton task done migrate -g web"), "{refused}");
    mesh.assert_version("v1");
    assert_eq!(lines(&path), ["migrate"]);

    let [again, done, abort] = exact_steps(GUIDE, "If a task fails");
    let end = ["rollout", "status", "-g", "web", "--wait"];
    std::fs::remove_file(&cause).unwrap();
    again.run_in(&mesh).code(0);
    mesh.cli(0, &end).code(0);
    mesh.assert_version("v2");
    assert_eq!(lines(&path), ["migrate", "migrate"]);

    std::fs::write(&cause, "").unwrap();
    fail("v3");
    abort.run_in(&mesh).code(0);
    mesh.cli(0, &end).code(1);
    mesh.assert_version("v2");
    let history = mesh.cli(0, &["rollout", "list", "-g", "web"]).code(0).stdout;
    assert!(history.contains("after the task migrate had failed"), "{history}");

    fail("v4");
    done.run_in(&mesh).code(0);
    mesh.cli(0, &end).code(0);
    mesh.assert_version("v4");
    assert_eq!(lines(&path), ["migrate"; 4], "only `task again` repeats a task");
}

#[test]
fn no_server_runs_a_release_whose_task_goes_on() {
    let mesh = Mesh::start(3, "1");
    mesh.deploy("v1");
    let ports = mesh.ports();
    // The task fails if a server answers with the new version.
    let asks = ports.iter().map(|port| format!("curl -s http://127.0.0.1:{port}/ready"));
    let asks = asks.collect::<Vec<_>>().join("; ");
    let script = format!("sleep 2; ! ({asks}) | grep v2");
    let source = release(&mesh, "v2", &[("check", "before", script)]);
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2"]).code(0);
    for port in ports {
        assert_eq!(probe(port).as_deref(), Some("v2"));
    }
}
