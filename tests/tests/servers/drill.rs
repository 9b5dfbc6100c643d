//! A short drill, and a fault on purpose for each of its rules.

use std::process::Command;

use baton_tests::lab::Lab;
use baton_tests::programs::{Ended, run};
use serde_json::{Value, json};

fn drill(prepare: impl FnOnce(&mut Command, &std::path::Path)) -> Option<Ended> {
    Lab::start([])?;
    let (directory, mut command) =
        (tempfile::tempdir().unwrap(), Command::new(env!("CARGO_BIN_EXE_drill")));
    prepare(command.arg("--into").arg(directory.path()), directory.path());
    Some(run(&mut command))
}

/// Runs steps on one server that is its own balancer, and asserts that the drill fails with these words.
#[track_caller]
fn assert_caught(steps: &[Value], words: &str) {
    let setup = json!({"kind": "process", "servers": 1, "front": "nginx", "balancers": ["web1"], "released": false, "default_pace": false});
    let text = String::from_iter([setup].iter().chain(steps).map(|line| format!("{line}\n")));
    let Some(ended) = drill(|command, directory| {
        std::fs::write(directory.join("steps"), text).unwrap();
        command.arg(directory.join("steps"));
    }) else {
        return;
    };
    let said = ended.code(1).stdout;
    assert!(said.contains(words) && said.contains("laptop$ baton init acme"), "{said}");
}

/// Returns the step after which the laptop's baton answers a command with a text, and does nothing.
fn lie(command: &str, text: &str) -> Value {
    let script = format!(
        r#"[ "$1" = {command} ] && [ "$2" != -o ] && echo {text} || exec /usr/bin/baton "$@""#
    );
    json!({"shell": ["laptop", format!("echo '{script}' >/usr/local/bin/baton && chmod +x /usr/local/bin/baton")]})
}

#[test]
fn a_short_seed_passes() {
    let Some(ended) = drill(|command, _| _ = command.args(["--seed", "602", "--steps", "3"]))
    else {
        return;
    };
    assert!(ended.code(0).stdout.contains("0 of 1 drills failed"));
}

#[test]
fn requests_that_fail_without_a_reason_are_not_served() {
    let pause =
        json!({"shell": ["web1", "systemctl stop nginx && sleep 3 && systemctl start nginx"]});
    assert_caught(&[pause], r#"rule "served": failed requests"#);
}

#[test]
fn all_is_well_beside_a_stopped_nginx_is_not_true() {
    assert_caught(
        &[lie("status", "All is well"), json!({"break": ["stopped-balancer", 0]})],
        r#"rule "true": after"#,
    );
}

#[test]
fn a_deployment_that_does_nothing_is_not_done() {
    assert_caught(
        &[lie("deploy", "done"), json!({"do": ["deploy", "whole"]})],
        r#"rule "done": pages that contradict"#,
    );
}

#[test]
fn a_fix_that_does_not_work_is_no_way_out() {
    let mask = json!({"shell": ["web1", "systemctl mask nginx"]});
    assert_caught(
        &[mask, json!({"break": ["stopped-balancer", 0]}), json!("mend")],
        r#"rule "way out""#,
    );
}

#[test]
fn a_deleted_order_is_not_kept() {
    let delete = json!({"shell": ["web1", "find /var/lib -name ledger -exec sed -i 2d {} +"]});
    assert_caught(&[delete], r#"rule "kept": confirmed orders that are on no disk: 1,"#);
}
