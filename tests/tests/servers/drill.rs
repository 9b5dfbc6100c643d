//! Tests of the `drill` binary, which runs random operations and faults against a mesh and checks
//! rules such as "served" and "kept".
//!
//! One short drill must pass. Each other test violates one rule on purpose, and the drill must
//! report it.

use std::process::Command;

use baton_tests::binaries::{ExitOutput, run};
use baton_tests::lab::Lab;
use serde_json::{Value, json};

fn run_drill(prepare: impl FnOnce(&mut Command, &std::path::Path)) -> Option<ExitOutput> {
    Lab::start([])?;
    let (directory, mut command) =
        (tempfile::tempdir().unwrap(), Command::new(env!("CARGO_BIN_EXE_drill")));
    prepare(command.arg("--into").arg(directory.path()), directory.path());
    Some(run(&mut command))
}

/// Runs a plan, whose first line is the setup.
fn run_steps(lines: &[Value]) -> Option<ExitOutput> {
    let text = String::from_iter(lines.iter().map(|line| format!("{line}\n")));
    run_drill(|command, directory| {
        std::fs::write(directory.join("steps"), text).unwrap();
        command.arg(directory.join("steps"));
    })
}

/// Runs steps on one server that is its own balancer, and asserts that the drill fails with the
/// expected text.
#[track_caller]
fn assert_drill_fails(steps: &[Value], expected: &str) {
    let setup = json!({"kind": "process", "servers": 1, "front": "nginx", "balancers": ["web1"], "released": false, "default_pace": false});
    let Some(ended) = run_steps(&[&[setup], steps].concat()) else { return };
    let output = ended.assert_code(1).stdout;
    assert!(output.contains(expected) && output.contains("laptop$ baton init acme"), "{output}");
}

/// Returns a step that fakes a baton subcommand on the laptop: it prints `text` and does nothing
/// else.
fn fake_command(command: &str, text: &str) -> Value {
    let script = format!(
        r#"[ "$1" = {command} ] && [ "$2" != -o ] && echo {text} || exec /usr/bin/baton "$@""#
    );
    json!({"shell": ["laptop", format!("echo '{script}' >/usr/local/bin/baton && chmod +x /usr/local/bin/baton")]})
}

#[test]
fn short_drill_passes() {
    let Some(ended) = run_drill(|command, _| _ = command.args(["--seed", "602", "--steps", "3"]))
    else {
        return;
    };
    assert!(ended.assert_code(0).stdout.contains("0 of 1 drills failed"));
}

/// `web1` has founded the mesh, and so leads at first.
#[test]
fn plain_release_survives_broken_disks_a_damaged_state_and_an_aborted_rollback() {
    let setup = json!({"kind": "plain", "servers": 3, "front": "behind", "balancers": [], "released": false, "default_pace": false});
    let (deploy, mend) = (json!({"do": ["deploy", "whole"]}), json!("mend"));
    let steps = [
        setup,
        json!({"break": ["hung-disk", 0]}),
        deploy.clone(),
        mend.clone(),
        json!({"break": ["damaged-state", 1]}),
        mend.clone(),
        json!({"break": ["power-cut", 2]}),
        deploy,
        mend,
        json!({"do": [{"deploy-bad": "front-page"}, "whole"]}),
        json!({"do": ["deploy", "whole"]}),
        json!({"do": ["abort-rollback", "whole"]}),
    ];
    let Some(ended) = run_steps(&steps) else { return };
    assert!(ended.assert_code(0).stdout.contains("0 of 1 drills failed"));
}

#[test]
fn refused_advice_violates_rule_advice() {
    let problem = r#""1 problem needs you" && echo "What needs you" && echo "  go back: baton rollback -g web""#;
    assert_drill_fails(
        &[fake_command("status", problem)],
        r#"rule "advice": baton advises `baton rollback -g web`, and refuses it"#,
    );
}

#[test]
fn unexplained_failed_requests_violate_rule_served() {
    let pause =
        json!({"shell": ["web1", "systemctl stop nginx && sleep 3 && systemctl start nginx"]});
    assert_drill_fails(&[pause], r#"rule "served": failed requests"#);
}

#[test]
fn healthy_status_with_stopped_nginx_violates_rule_true() {
    assert_drill_fails(
        &[fake_command("status", "All is well"), json!({"break": ["stopped-balancer", 0]})],
        r#"rule "true": after"#,
    );
}

#[test]
fn deployment_that_does_nothing_violates_rule_done() {
    assert_drill_fails(
        &[fake_command("deploy", "done"), json!({"do": ["deploy", "whole"]})],
        r#"rule "done": pages that contradict"#,
    );
}

#[test]
fn ineffective_fix_violates_rule_way_out() {
    let mask = json!({"shell": ["web1", "systemctl mask nginx"]});
    // baton would refuse its second suggestion, which is for an nginx that runs. That is another rule.
    let script = r#"[ "$3" = lb ] || exec /usr/bin/baton "$@""#;
    let without_lb = json!({"shell": ["laptop", format!("echo '{script}' >/usr/local/bin/baton && chmod +x /usr/local/bin/baton")]});
    assert_drill_fails(
        &[mask, without_lb, json!({"break": ["stopped-balancer", 0]}), json!("mend")],
        r#"rule "way out""#,
    );
}

#[test]
fn deleted_shop_order_violates_rule_kept() {
    let delete = json!({"shell": ["web1", "find /var/lib -name ledger -exec sed -i 2d {} +"]});
    assert_drill_fails(&[delete], r#"rule "kept": confirmed orders that are on no disk: 1,"#);
}

#[test]
fn refusal_without_a_working_fix_violates_rule_way_out() {
    let restart = json!({"do": ["restart", "whole"]});
    for (text, expected) in [
        ("no && exit 2", "the message names no fix"),
        ("no: baton group list && exit 2", "`baton group list` does not help"),
    ] {
        assert_drill_fails(&[fake_command("restart", text), restart.clone()], expected);
    }
}

#[test]
fn drill_without_a_step_does_not_pass() {
    assert_drill_fails(&[], "has run no step");
}
