//! `baton rollout override`, which closes the permit of a holder that never comes back, and holders
//! that come back after it.

use std::time::Duration;

use baton_tests::mesh::{TestMesh, wait};
use baton_tests::prober::{PortProber, probe};
use serde_json::Value;

/// Starts a mesh of four nodes on v1 and a rollout of `version`, and waits until the last node is
/// frozen at `failpoint`.
fn frozen_at(failpoint: &str, version: &str) -> (TestMesh, usize) {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let index = 3;
    mesh.kill_daemon(index);
    mesh.start_with_failpoint(index, failpoint);
    mesh.settle();
    let source = mesh.release(version, "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version, "--no-wait"])
        .assert_code(0);
    wait("the holder is at its step", || mesh.is_frozen(index).then_some(()));
    (mesh, index)
}

/// Waits until the rollout is blocked for a reason that contains `about`, and returns the reason.
fn wait_for_blocker(mesh: &TestMesh, about: &str) -> String {
    wait("it says what blocks it", || {
        let reason = mesh.wait_for_blocker(0);
        reason.contains(about).then_some(reason)
    })
}

/// Returns the arguments of the command at the end of a reason.
fn suggested_command(reason: &str) -> Vec<&str> {
    let (_, command) = reason.rsplit_once("baton ").unwrap();
    command.split(' ').collect()
}

fn only_permit(mesh: &TestMesh) -> Value {
    let permits = mesh.json(0, "permit list").unwrap();
    let [permit] = permits.as_array().unwrap().as_slice() else { panic!("{permits}") };
    permit.clone()
}

#[test]
fn lost_holder_is_reported_and_admin_overrides_its_permit() {
    let (mut mesh, index) = frozen_at("Stopped", "v2");
    mesh.kill_daemon(index);
    mesh.kill_all_processes(index);
    let others: Vec<_> = mesh.ports().into_iter().take(index).collect();
    let prober = PortProber::start(&others);
    let reason = wait_for_blocker(&mesh, "holds permit");
    assert!(reason.starts_with("n4 holds permit"), "{reason}");
    let held = only_permit(&mesh);
    assert_eq!(held["node"], "n4", "{held}");

    let args = suggested_command(&reason);
    let unfenced: Vec<_> = args.iter().copied().filter(|word| *word != "--fenced").collect();
    let refused = mesh.cli(0, &unfenced);
    assert!(refused.code != 0 && refused.stderr.contains("fenced"), "{refused:?}");
    assert_eq!(only_permit(&mesh), held, "an override that states nothing closes nothing");
    mesh.cli(0, &args).assert_code(0);
    assert_eq!(mesh.json(0, "permit list").unwrap(), serde_json::json!([]));
    let audit = mesh.cli(0, &["audit"]).assert_code(0).stdout;
    assert!(audit.contains("stating that its node is fenced: WHY"), "{audit}");

    // The node is still missing. The reason must say so, and name the command to continue without
    // it.
    let reason = wait_for_blocker(&mesh, "quarantine").replace("NODE", "n4");
    mesh.cli(0, &suggested_command(&reason)).assert_code(0);
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"]).assert_code(0);
    assert!(prober.finish().max_down <= 1);
}

#[test]
fn removed_holder_counts_until_declared_fenced() {
    let mut mesh = TestMesh::start(5, "1");
    mesh.deploy("v1");
    // Voters cannot be removed.
    let index = (1..5).find(|index| !mesh.is_voter(*index)).unwrap();
    mesh.kill_daemon(index);
    mesh.start_with_failpoint(index, "Stopped");
    mesh.settle();
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    wait("the holder is at its step", || mesh.is_frozen(index).then_some(()));
    mesh.kill_daemon(index);
    mesh.kill_all_processes(index);
    let mut others = mesh.ports();
    others.remove(index);
    let watched = PortProber::start(&others);
    mesh.cli(0, &["server", "remove", &mesh.nodes[index].name]).assert_code(0);
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(watched.finish().ever_down, 0, "its permit is as good as before");
    let permit = only_permit(&mesh)["id"].as_str().unwrap().to_owned();
    let statement = ["--fenced", "--reason", "it is powered off"];
    let prober = PortProber::start(&others);
    mesh.cli(0, &[&["rollout", "override", &permit][..], &statement].concat()).assert_code(0);
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"]).assert_code(0);
    for port in &others {
        assert_eq!(probe(*port).as_deref(), Some("v2"));
    }
    assert!(prober.finish().max_down <= 1);
}

#[test]
fn a_node_that_comes_back_after_its_permit_was_overridden_starts_nothing() {
    for failpoint in ["Granted", "Begun"] {
        let (mesh, index) = frozen_at(failpoint, "v2");
        let prober = PortProber::start(&mesh.ports()[index..]);
        let permit = only_permit(&mesh)["id"].as_str().unwrap().to_owned();
        let statement = ["--fenced", "--reason", "it is out of the balancer"];
        mesh.cli(0, &[&["rollout", "override", &permit][..], &statement].concat()).assert_code(0);
        mesh.cli(0, &["rollout", "abort", "-g", "web"]).assert_code(0);
        // Longer than a request to begin stays valid.
        std::thread::sleep(Duration::from_secs(6));
        mesh.thaw(index);
        mesh.settle();
        std::thread::sleep(Duration::from_secs(4));
        assert_eq!(prober.finish().ever_down, 0, "{failpoint}");
        assert_eq!(probe(mesh.nodes[index].service_port).as_deref(), Some("v1"), "{failpoint}");
    }
}
