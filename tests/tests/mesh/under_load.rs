//! Rollouts under load behind a real HAProxy, checked by the client, HAProxy's log and the prober.
//! For five runs with twenty nodes and 20,000 requests:
//! `cargo run --release --bin rolling -- --times 5`.

use baton_tests::haproxy;
use baton_tests::load_test::LoadTest;
use baton_tests::mesh::MeshOptions;
use baton_tests::soak;

#[test]
fn no_request_fails_through_a_rolling_rollout() {
    let Some(program) = haproxy::find() else { return };
    let plan = MeshOptions { nodes: 8, max_unavailable: "2", ..MeshOptions::default() };
    let mut trial = LoadTest::start(&program, plan);
    let report = trial.under_load(200, 2_000, |mesh| mesh.deploy("v2"));
    report.assert_passed(2);
}

#[test]
fn short_soak_test_passes() {
    let Some(haproxy) = haproxy::find() else { return };
    let haproxy = haproxy.as_path();
    let settings = soak::SoakOptions {
        haproxy,
        rollouts: 3,
        nodes: 4,
        cap: 1,
        per_second: 30,
        seed: 4,
        fault: None,
    };
    let summary = soak::run(settings, |line| eprintln!("{line}"));
    assert!(summary.passed() && summary.rollouts == 3, "{summary:#?}");
}
