//! The API as the guide shows it: responses match the OpenAPI description, and the event stream
//! resumes after a restart.

use baton_tests::binaries::find_installed;
use baton_tests::guide::command;
use baton_tests::mesh::{TestMesh, wait};
use serde_json::Value;

use super::run_browser_script;

const API: &str = include_str!("../../../steps/api.txt");

#[test]
fn responses_match_openapi_and_no_event_is_lost_across_a_restart() {
    let Some(curl) = find_installed("curl") else { return };
    let mut mesh = TestMesh::start(3, "1");
    mesh.add_keys(2, "log_format = 'json'");
    let file = mesh.dir().join("events");
    let mut client = mesh.command(2, &["events", "--follow", "-o", "json"]);
    let mut client = client.stdout(std::fs::File::create(&file).unwrap()).spawn().unwrap();
    // On a busy machine, a rollout may be blocked for a moment.
    let is_transient =
        |event: &Value| event["kind"] == "rollout-waiting" || event["kind"] == "rollout-resumed";
    let events = || -> Vec<Value> {
        let text = std::fs::read_to_string(&file).unwrap();
        let all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        all.filter(|event| event["rollout"].is_string() && !is_transient(event)).collect()
    };
    mesh.deploy("v1");
    wait("the end of the rollout", || (events().len() == 2).then_some(()));
    mesh.kill_daemon(2);
    wait("a leader", || {
        (mesh.json(0, "status")?["silent"] == serde_json::json!(["n3"])).then_some(())
    });
    mesh.cli(0, &["restart", "-g", "web", "--no-wait"]).assert_code(0);
    mesh.cli(0, &["rollout", "abort", "-g", "web"]).assert_code(0);
    mesh.start_daemon(2);
    wait("the events of the meantime", || (events().len() >= 4).then_some(()));
    client.kill().unwrap();
    client.wait().unwrap();
    let kinds: Vec<_> = events().iter().map(|event| event["kind"].clone()).collect();
    assert_eq!(kinds, ["rollout-started", "rollout-done", "rollout-started", "rollout-aborted"]);

    let log = std::fs::read_to_string(mesh.data_dir(2).join("log")).unwrap();
    let line = log.lines().find(|line| line.contains("rollout-aborted")).unwrap();
    assert_eq!(serde_json::from_str::<Value>(line).unwrap()["group"], "web");

    let socket = mesh.data_dir(0).join("baton.sock").display().to_string();
    mesh.add_fake_command(
        "curl",
        &format!("#!/bin/sh\nshift 2\nexec {} --unix-socket {socket} \"$@\"\n", curl.display()),
    );
    let output = |prefix| command(API, prefix).run_in_mesh(&mesh).stdout;
    assert!(
        output("curl --unix-socket /var/lib/baton/baton.sock http://baton/v1/status")
            .contains("\"notices\"")
    );
    assert!(output("curl --unix-socket /var/lib/baton/baton.sock -N").contains("\ndata: {"));
    assert!(output("baton events").contains("web: the rollout of v1 is done"));
    run_browser_script(None, &["api", &socket]);
}
