//! Releases that fail: the rollout goes back, and quotes the service.

use baton_tests::lab::Lab;

use super::{assert_version, baton, build, deploy, prober, start};

/// Deploys a release that fails in this way, and returns the output.
fn fail(lab: &Lab, mode: &str) -> String {
    // After a crash, baton waits up to 5 s for the journal of a busy machine.
    build(lab, mode, if mode == "crash" { "deadline = '15s'\n" } else { "deadline = '4s'\n" });
    lab["web1"].put_file("/root/build/MODE", mode);
    baton(lab, &format!("deploy ./build -g web --version {mode}"), 3).stdout
}

/// Waits until the metrics show this state of the last rollout, and no other.
fn await_metric(lab: &Lab, state: &str) {
    let present = r#"sed -n 's/^baton_rollout_state.*state="\([^"]*\)".* 1$/\1/p'"#;
    let states = format!("curl --silent localhost:7403/metrics | {present}");
    lab["web1"].wait_for(&format!(r#"test "$({states})" = {state}"#));
}

#[test]
fn a_release_that_crashes_or_never_gets_ready_goes_back_with_its_last_lines() {
    let Some(lab) = start(&["web1", "web2", "web3"], "") else { return };
    deploy(&lab, "v1", "", 0);
    await_metric(&lab, "done");
    for (mode, words) in [("crash", "KeyError: DB_URL"), ("unready", "no database")] {
        let prober = prober(&lab);
        let said = fail(&lab, mode);
        assert!(said.contains(words), "the service's own words: {said}");
        let seen = prober.finish();
        assert_eq!(seen.most_down, 1, "{seen:?}");
        assert_version(&lab, "v1");
        await_metric(&lab, "rolled-back");
    }
}

/// The journal stands still until the service has crashed, as it may on a busy machine.
#[test]
fn a_journal_that_is_late_still_gives_the_last_lines() {
    let Some(lab) = start(&["web1"], "") else { return };
    let server = &lab["web1"];
    deploy(&lab, "v1", "", 0);
    let journal = server.output("systemctl show --value --property=MainPID systemd-journald");
    server.output(&format!("kill -STOP {journal}"));
    let said = std::thread::scope(|scope| {
        let deployed = scope.spawn(|| fail(&lab, "crash"));
        server.wait_for("pgrep --full '^journalctl --sync'");
        server.output(&format!("kill -CONT {journal}"));
        deployed.join().unwrap()
    });
    assert!(said.contains("KeyError: DB_URL"), "{said}");
}
