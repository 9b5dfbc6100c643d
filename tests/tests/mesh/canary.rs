//! Canaries by share of users, behind a real HAProxy. For twenty nodes and 50,000 requests:
//! `cargo run --release --bin rolling -- --canary 2 --requests 50000`.

use baton_tests::mesh::{Balancer, Mesh, Plan, wait};
use baton_tests::trial::Trial;
use baton_tests::watched::Watched;
use baton_tests::{haproxy, users};

#[test]
fn a_canary_gets_its_share_and_keeps_its_users_and_no_request_fails() {
    let Some(program) = haproxy::find() else { return };
    let mut trial = Trial::start(&program, Plan { nodes: 2, canary: Some(5), ..Plan::default() });
    let shares = trial.first_stage("v2", 5, 5_000);
    assert!(shares.held(), "{shares}");

    // No agent answers, so that only the server-state file can tell the new HAProxy the weight.
    let front = trial.balancer.haproxy.front;
    (0..2).for_each(|at| trial.mesh.kill(at));
    trial.balancer.haproxy.restart(&program);
    let share = users::share_of("v2", &mut users::new(1_000), front);
    assert!((4.5..=5.5).contains(&share), "{share} % after a restart of HAProxy");
    (0..2).for_each(|at| trial.mesh.up(at));
    trial.mesh.settle();

    let mut users = users::new(100);
    users::visit_during(&mut users, front, || trial.promote());
    assert!(users.iter().all(|user| user.versions.is_sorted()), "{users:?}");
    trial.under_load(200, 2_000, |mesh| mesh.deploy("v3")).assert_held(1);
}

#[test]
fn a_share_that_haproxy_cannot_give_is_refused_with_the_line_to_change() {
    let Some(program) = haproxy::find() else { return };
    let mut trial = Trial::start(&program, Plan { nodes: 2, canary: Some(5), ..Plan::default() });
    let (mesh, haproxy) = (&trial.mesh, &mut trial.balancer.haproxy);
    let (source, config) =
        (mesh.release("v2", ""), std::fs::read_to_string(&haproxy.config).unwrap());
    for (good, bad, remedy) in [
        ("roundrobin", "leastconn", "change `balance leastconn` to `balance roundrobin`"),
        ("weight 100", "", "the option `weight 100` (it has 1)"),
        ("level admin", "level user", "the option `level operator`"),
    ] {
        std::fs::write(&haproxy.config, config.replace(good, bad)).unwrap();
        haproxy.restart(&program);
        wait(remedy, || {
            let plan = mesh.cli(1, &["plan", &source, "-g", "web"]);
            (plan.code == 2 && plan.stdout.contains(remedy)).then_some(())
        });
        let refused = mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2"]).code(2);
        assert!(refused.stderr.contains(remedy), "{refused:?}");
    }
    mesh.assert_version("v1");
}

#[test]
fn no_request_fails_behind_a_backend_with_a_cookie_of_its_own() {
    let Some(program) = haproxy::find() else { return };
    let mesh = Mesh::start_as(Plan { nodes: 2, balancer: Balancer::Read, ..Plan::default() });
    mesh.deploy("v1");
    let cookie = "cookie SERVER insert indirect dynamic\n    dynamic-cookie-key test";
    let balancer =
        Watched::start(&program, &mesh, |text| text.replace("option redispatch 1", cookie));
    users::visit_during(&mut users::new(20), balancer.haproxy.front, || {
        mesh.deploy_as("v2", "slow")
    });
}
