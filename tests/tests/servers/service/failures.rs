//! Releases that fail: baton rolls back, and quotes the service's output.

use baton_tests::lab::Lab;

use super::{assert_version, baton, build, deploy, start, start_prober};

/// Deploys a release that fails in this way, and returns the output.
fn deploy_failing(lab: &Lab, mode: &str) -> String {
    // After a crash, baton waits up to 5 s for the journal of a busy machine.
    build(lab, mode, if mode == "crash" { "deadline = '15s'\n" } else { "deadline = '4s'\n" });
    lab["web1"].put_file("/root/build/MODE", mode);
    baton(lab, &format!("deploy ./build -g web --version {mode}"), 3).stdout
}

/// Waits until the metrics show this state of the last rollout, and no other.
fn wait_for_metric(lab: &Lab, state: &str) {
    let present = r#"sed -n 's/^baton_rollout_state.*state="\([^"]*\)".* 1$/\1/p'"#;
    let states = format!("curl --silent localhost:7403/metrics | {present}");
    lab["web1"].wait_for(&format!(r#"test "$({states})" = {state}"#));
}

#[test]
fn crashing_or_unready_release_rolls_back_and_shows_its_last_log_lines() {
    let Some(lab) = start(&["web1", "web2", "web3"], "") else { return };
    deploy(&lab, "v1", "", 0);
    wait_for_metric(&lab, "done");
    for (mode, expected) in [("crash", "KeyError: DB_URL"), ("unready", "no database")] {
        let prober = start_prober(&lab);
        let output = deploy_failing(&lab, mode);
        assert!(output.contains(expected), "the service's own words: {output}");
        let seen = prober.finish();
        assert_eq!(seen.max_down, 1, "{seen:?}");
        assert_version(&lab, "v1");
        wait_for_metric(&lab, "rolled-back");
    }
}

/// journald is paused until the service has crashed, as can happen on a busy machine.
#[test]
fn last_log_lines_are_shown_even_if_the_journal_lags() {
    let Some(lab) = start(&["web1"], "") else { return };
    let server = &lab["web1"];
    deploy(&lab, "v1", "", 0);
    let journal = server.output("systemctl show --value --property=MainPID systemd-journald");
    server.output(&format!("kill -STOP {journal}"));
    let output = std::thread::scope(|scope| {
        let deployed = scope.spawn(|| deploy_failing(&lab, "crash"));
        server.wait_for("pgrep --full '^journalctl --sync'");
        server.output(&format!("kill -CONT {journal}"));
        deployed.join().unwrap()
    });
    assert!(output.contains("KeyError: DB_URL"), "{output}");
}
