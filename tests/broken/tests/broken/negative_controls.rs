//! Negative controls, which show that the other tests can fail. With a deliberate bug (a mutant) in
//! baton, the prober or the client must detect errors. Without the bug, they must detect none under
//! the same load.

use std::path::Path;
use std::time::Duration;

use baton_tests::client::LoadClient;
use baton_tests::haproxy;
use baton_tests::load_test::{LoadTest, LoadTestReport};
use baton_tests::mesh::{BalancerMode, MeshOptions, TestMesh, wait};
use baton_tests::monitored_haproxy::MonitoredHaproxy;
use baton_tests::prober::{PortProber, probe};

/// Requests per second. The rate is high enough that a service that stops without a drain has
/// requests in flight.
const RATE: u32 = 200;

fn broken_binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_baton-broken"))
}

/// Runs a rollout of this many nodes under load; `None` if HAProxy is not installed.
fn rollout(nodes: usize, cap: &str, mutant: Option<&str>) -> Option<LoadTestReport> {
    let program = haproxy::find()?;
    let plan = MeshOptions {
        nodes,
        max_unavailable: cap,
        binary: broken_binary(),
        mutant,
        ..MeshOptions::default()
    };
    let mut trial = LoadTest::start(&program, plan);
    Some(trial.under_load(RATE, 0, |mesh| {
        // The error guard may blame the release for requests that fail because of the mutant.
        let source = mesh.release("v2", "");
        mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-error-guard"])
            .assert_code(0);
        mesh.assert_version("v2");
    }))
}

#[test]
fn no_request_fails_without_a_mutant() {
    let Some(program) = haproxy::find() else { return };
    let plan = MeshOptions { nodes: 3, binary: broken_binary(), ..MeshOptions::default() };
    let mut trial = LoadTest::start(&program, plan);
    let calm = trial.under_load(RATE, 0, |_| std::thread::sleep(Duration::from_secs(5)));
    calm.assert_passed(0);
    trial.under_load(RATE, 0, |mesh| mesh.deploy("v2")).assert_passed(1);
}

#[test]
fn ignored_cap_is_detected() {
    let Some(result) = rollout(5, "1", Some("CapIgnored")) else { return };
    assert!(result.downtime.max_down > 1, "by the prober: {result}");
    assert!(result.cross_checked_max_down > 1, "by the second count: {result}");
}

#[test]
fn skipped_drain_is_detected() {
    let Some(result) = rollout(4, "1", Some("DrainLeftOut")) else { return };
    assert!(result.served.failed > 0, "by the client: {result}");
    assert!(result.haproxy_log.failed > 0, "by HAProxy: {result}");
}

/// Without the mutant, the gate tests expect exit code 4 here, and a server on the old version.
#[test]
fn gate_passing_on_missing_data_is_detected() {
    let mutant = Some("GateWithoutResult");
    let mut mesh = TestMesh::start_with(MeshOptions {
        nodes: 2,
        binary: broken_binary(),
        mutant,
        ..MeshOptions::default()
    });
    mesh.deploy("v1");
    mesh.add_config(1, "[gates.errors]\nhttp = \"http://127.0.0.1:1/\"\n");
    mesh.cli(0, &["group", "set", "web", "--stages", "10,100", "--gates", "errors"]).assert_code(0);
    mesh.deploy("v2");
}

/// Returns how many requests fail in a rollout of two nodes, or `None` if HAProxy is not installed.
/// The balancer keeps the first node out of service until the rollout has finished its restarts or
/// is blocked.
fn failed_behind_a_slow_balancer(mutant: Option<&str>) -> Option<u64> {
    let program = haproxy::find()?;
    let balancer = BalancerMode::Monitored;
    let mesh = TestMesh::start_with(MeshOptions {
        nodes: 2,
        binary: broken_binary(),
        mutant,
        balancer,
        ..MeshOptions::default()
    });
    mesh.deploy("v1");
    let balancer = MonitoredHaproxy::start(&program, &mesh, |text| text);
    let client = LoadClient::start(balancer.haproxy.frontend_port, 50);
    let source = mesh.release("v2", "slow");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    let first = &mesh.nodes[mesh.holder(0)];
    balancer.haproxy.send_command(&format!("set server web/{} state maint", first.name));
    wait("the first server has it", || (count_on_v2(&mesh) > 0).then_some(()));
    match mutant {
        Some(_) => wait("the other one follows", || (count_on_v2(&mesh) == 2).then_some(())),
        None => drop(mesh.wait_for_blocker(0)),
    }
    balancer.haproxy.send_command(&format!("set server web/{} state ready", first.name));
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait"]).assert_code(0);
    Some(client.finish().failed)
}

#[test]
fn permit_closed_before_balancer_sees_node_is_detected() {
    let Some(failed) = failed_behind_a_slow_balancer(Some("UnseenByBalancer")) else { return };
    assert!(failed > 0);
    assert_eq!(failed_behind_a_slow_balancer(None), Some(0));
}

fn count_on_v2(mesh: &TestMesh) -> usize {
    let versions = mesh.nodes.iter().map(|node| probe(node.service_port));
    versions.flatten().filter(|version| version == "v2").count()
}

/// Returns the maximum number of services that are down at once, in a group of twelve with a cap of
/// two. A permit holder dies in the middle of its restart and is removed from the mesh. Its permit
/// must still count.
fn most_down_after_a_holder_is_removed(mutant: Option<&str>) -> usize {
    let plan = MeshOptions {
        nodes: 12,
        max_unavailable: "2",
        binary: broken_binary(),
        mutant,
        ..MeshOptions::default()
    };
    let mut mesh = TestMesh::start_with(plan);
    mesh.deploy("v1");
    let (leader, prober) = (mesh.leader(), PortProber::start(&mesh.ports()));
    let source = mesh.release("v2", "slow");
    mesh.cli(0, &["release", "seed", &source, "--version", "v2"]).assert_code(0);
    mesh.cli(leader, &["deploy", "v2", "-g", "web", "--no-wait"]).assert_code(0);
    // No server follows the first one before it is ready, so the first one must not be the one that
    // is lost.
    wait("the first server has it", || (count_on_v2(&mesh) > 0).then_some(()));
    // Voters cannot be removed.
    let free: Vec<_> = (1..12).filter(|index| !mesh.is_voter(*index)).collect();
    // Check the permit as well: a service that is only slow to answer looks the same.
    let lost = wait("a holder's service is down", || {
        let permits = mesh.json(leader, "permit list")?;
        let begun = permits.as_array()?.iter().filter(|permit| permit["begun"] == true);
        let holders: Vec<_> = begun.map(|permit| permit["node"].clone()).collect();
        let down = |index: &usize| {
            let node = &mesh.nodes[*index];
            probe(node.service_port).is_none() && holders.iter().any(|it| *it == *node.name)
        };
        free.iter().copied().find(down)
    });
    mesh.kill_daemon(lost);
    mesh.kill_all_processes(lost);
    let name = mesh.nodes[lost].name.clone();
    mesh.cli(leader, &["server", "remove", &name]).assert_code(0);
    // The mutant measures a permit's age in log entries, so add some.
    for seconds in 1..=12 {
        let healthy = format!("{seconds}00ms");
        mesh.cli(leader, &["group", "set", "web", "--min-healthy", &healthy]).assert_code(0);
    }
    wait("all others have it", || (count_on_v2(&mesh) == 11).then_some(()));
    prober.finish().max_down
}

#[test]
fn expiring_permit_is_detected() {
    assert!(most_down_after_a_holder_is_removed(Some("PermitExpires")) > 2);
    assert_eq!(most_down_after_a_holder_is_removed(None), 2);
}
