//! Negative controls: with a deliberate mistake in baton, the prober or the client must notice errors. Without it,
//! they must notice none under the same load.

use std::path::Path;
use std::time::Duration;

use baton_tests::client::Client;
use baton_tests::haproxy;
use baton_tests::mesh::{Balancer, Mesh, Plan, wait};
use baton_tests::prober::{Prober, probe};
use baton_tests::trial::{Judged, Trial};
use baton_tests::watched::Watched;

/// Requests per second: enough that a service that stops without a drain has some.
const RATE: u32 = 200;

fn broken() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_baton-broken"))
}

/// Runs a rollout of this many nodes under load; `None` if HAProxy is not installed.
fn rollout(nodes: usize, cap: &str, mutant: Option<&str>) -> Option<Judged> {
    let program = haproxy::find()?;
    let plan = Plan { nodes, max_unavailable: cap, program: broken(), mutant, ..Plan::default() };
    let mut trial = Trial::start(&program, plan);
    Some(trial.under_load(RATE, 0, |mesh| {
        // The error guard may blame the release for the requests that the mistake fails.
        let source = mesh.release("v2", "");
        mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-error-guard"])
            .code(0);
        mesh.assert_version("v2");
    }))
}

#[test]
fn a_load_without_a_rollout_and_one_with_it_fail_no_request() {
    let Some(program) = haproxy::find() else { return };
    let plan = Plan { nodes: 3, program: broken(), ..Plan::default() };
    let mut trial = Trial::start(&program, plan);
    let calm = trial.under_load(RATE, 0, |_| std::thread::sleep(Duration::from_secs(5)));
    calm.assert_held(0);
    trial.under_load(RATE, 0, |mesh| mesh.deploy("v2")).assert_held(1);
}

#[test]
fn a_cap_that_is_ignored_is_seen() {
    let Some(judged) = rollout(5, "1", Some("CapIgnored")) else { return };
    assert!(judged.seen.most_down > 1, "by the prober: {judged}");
    assert!(judged.second > 1, "by the second count: {judged}");
}

#[test]
fn a_drain_that_is_left_out_is_seen() {
    let Some(judged) = rollout(4, "1", Some("DrainLeftOut")) else { return };
    assert!(judged.served.failed > 0, "by the client: {judged}");
    assert!(judged.logged.failed > 0, "by HAProxy: {judged}");
}

/// The test of gates expects exit code 4 here, and a server on the old version.
#[test]
fn a_gate_that_passes_on_missing_data_is_seen() {
    let mutant = Some("GateWithoutResult");
    let mut mesh = Mesh::start_as(Plan { nodes: 2, program: broken(), mutant, ..Plan::default() });
    mesh.deploy("v1");
    mesh.add_config(1, "[gates.errors]\nhttp = \"http://127.0.0.1:1/\"\n");
    mesh.cli(0, &["group", "set", "web", "--stages", "10,100", "--gates", "errors"]).code(0);
    mesh.deploy("v2");
}

/// Returns how many requests fail in a rollout of two nodes. The balancer sends requests to the first one again only
/// when the rollout has gone as far as it will without that. `None` if HAProxy is not installed.
fn failed_behind_a_slow_balancer(mutant: Option<&str>) -> Option<u64> {
    let program = haproxy::find()?;
    let balancer = Balancer::Read;
    let mesh =
        Mesh::start_as(Plan { nodes: 2, program: broken(), mutant, balancer, ..Plan::default() });
    mesh.deploy("v1");
    let balancer = Watched::start(&program, &mesh, |text| text);
    let client = Client::start(balancer.haproxy.front, 50);
    let source = mesh.release("v2", "slow");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).code(0);
    let first = &mesh.nodes[mesh.holder(0)];
    balancer.haproxy.ask(&format!("set server web/{} state maint", first.name));
    wait("the first server has it", || (newer(&mesh) > 0).then_some(()));
    match mutant {
        Some(_) => wait("the other one follows", || (newer(&mesh) == 2).then_some(())),
        None => drop(mesh.obstacle(0)),
    }
    balancer.haproxy.ask(&format!("set server web/{} state ready", first.name));
    mesh.cli(0, &["rollout", "status", "-g", "web", "--wait"]).code(0);
    Some(client.finish().failed)
}

#[test]
fn a_permit_that_closes_before_the_balancer_sees_its_node_is_seen() {
    let Some(failed) = failed_behind_a_slow_balancer(Some("UnseenByBalancer")) else { return };
    assert!(failed > 0);
    assert_eq!(failed_behind_a_slow_balancer(None), Some(0));
}

/// Returns the number of services that answer as version v2.
fn newer(mesh: &Mesh) -> usize {
    let versions = mesh.nodes.iter().map(|node| probe(node.service_port));
    versions.flatten().filter(|version| version == "v2").count()
}

/// Returns the most services down at once, of twelve with a cap of two. A holder dies in the middle of its restart
/// and is removed from the mesh. Its permit must still count.
fn most_down_after_a_holder_is_removed(mutant: Option<&str>) -> usize {
    let plan =
        Plan { nodes: 12, max_unavailable: "2", program: broken(), mutant, ..Plan::default() };
    let mut mesh = Mesh::start_as(plan);
    mesh.deploy("v1");
    let (leader, prober) = (mesh.leader(), Prober::start(&mesh.ports()));
    let source = mesh.release("v2", "slow");
    mesh.cli(0, &["seed", &source, "--version", "v2"]).code(0);
    mesh.cli(leader, &["deploy", "v2", "-g", "web", "--no-wait"]).code(0);
    // No server follows the first one before it is ready, so the first one must not be the one that is lost.
    wait("the first server has it", || (newer(&mesh) > 0).then_some(()));
    // Voters cannot be removed.
    let free: Vec<_> = (1..12).filter(|at| !mesh.votes(*at)).collect();
    // Check the permit as well: a service that is only slow to answer looks the same.
    let lost = wait("a holder's service is down", || {
        let permits = mesh.json(leader, "permits")?;
        let begun = permits.as_array()?.iter().filter(|permit| permit["begun"] == true);
        let holders: Vec<_> = begun.map(|permit| permit["node"].clone()).collect();
        let down = |at: &usize| {
            let node = &mesh.nodes[*at];
            probe(node.service_port).is_none() && holders.iter().any(|it| *it == *node.name)
        };
        free.iter().copied().find(down)
    });
    mesh.kill(lost);
    mesh.kill_service(lost);
    let name = mesh.nodes[lost].name.clone();
    mesh.cli(leader, &["nodes", "remove", &name]).code(0);
    // The mistake measures a permit's age in log entries, so add some.
    for seconds in 1..=12 {
        let healthy = format!("{seconds}00ms");
        mesh.cli(leader, &["group", "set", "web", "--min-healthy", &healthy]).code(0);
    }
    wait("all others have it", || (newer(&mesh) == 11).then_some(()));
    prober.finish().most_down
}

#[test]
fn a_permit_that_expires_is_seen() {
    assert!(most_down_after_a_holder_is_removed(Some("PermitExpires")) > 2);
    assert_eq!(most_down_after_a_holder_is_removed(None), 2);
}
