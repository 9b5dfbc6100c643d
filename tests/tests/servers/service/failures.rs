//! Releases that fail: the rollout goes back, and quotes the service.

use baton_tests::lab::Lab;

use super::{assert_version, baton, build, deploy, prober, start};

/// Deploys a release that fails in this way, and returns the output.
fn fail(lab: &Lab, mode: &str) -> String {
    build(lab, "v2", "deadline = '4s'\n");
    lab["web1"].put_file("/root/build/MODE", mode);
    baton(lab, "deploy ./build -g web --version v2", 3).stdout
}

#[test]
fn a_release_that_never_gets_ready_is_rolled_back() {
    let Some(lab) = start(&["web1", "web2", "web3"], "") else { return };
    deploy(&lab, "v1", "", 0);
    let prober = prober(&lab);
    let said = fail(&lab, "unready");
    assert!(said.contains("no database"), "the service's own words: {said}");
    let seen = prober.finish();
    assert_eq!(seen.most_down, 1, "{seen:?}");
    assert_version(&lab, "v1");
}

#[test]
fn a_release_that_crashes_says_its_last_lines() {
    let Some(lab) = start(&["web1", "web2"], "") else { return };
    deploy(&lab, "v1", "", 0);
    let said = fail(&lab, "crash");
    assert!(said.contains("KeyError: DB_URL"), "{said}");
    assert_version(&lab, "v1");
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
