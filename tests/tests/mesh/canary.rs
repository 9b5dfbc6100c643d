//! Canary rollouts that send a percentage of the users to the new release, behind a real HAProxy.
//! For twenty nodes and 50,000 requests: `cargo run --release --bin rolling -- --canary 2
//! --requests 50000`.

use baton_tests::load_test::LoadTest;
use baton_tests::mesh::{BalancerMode, MeshOptions, TestMesh, wait};
use baton_tests::monitored_haproxy::MonitoredHaproxy;
use baton_tests::{haproxy, users};

#[test]
fn a_canary_gets_its_share_and_keeps_its_users_and_no_request_fails() {
    let Some(program) = haproxy::find() else { return };
    let mut trial = LoadTest::start(
        &program,
        MeshOptions { nodes: 2, canary: Some(5), ..MeshOptions::default() },
    );
    let shares = trial.measure_first_stage("v2", 5, 5_000);
    assert!(shares.passed(), "{shares}");

    // With no agent-check responding, the restarted HAProxy can get the weights only from its
    // server-state file.
    let front = trial.balancer.haproxy.frontend_port;
    (0..2).for_each(|at| trial.mesh.kill_daemon(at));
    trial.balancer.haproxy.restart(&program);
    let share = users::share_of("v2", &mut users::new_users(1_000), front);
    assert!((4.5..=5.5).contains(&share), "{share} % after a restart of HAProxy");
    (0..2).for_each(|at| trial.mesh.start_daemon(at));
    trial.mesh.settle();

    let mut users = users::new_users(100);
    users::visit_during(&mut users, front, || trial.promote());
    assert!(users.iter().all(|user| user.versions.is_sorted()), "{users:?}");
    trial.under_load(200, 2_000, |mesh| mesh.deploy("v3")).assert_passed(1);
}

#[test]
fn canary_of_one_deployment_gets_its_share_until_it_is_promoted_and_changes_no_policy() {
    let Some(program) = haproxy::find() else { return };
    let options =
        MeshOptions { nodes: 2, balancer: BalancerMode::Monitored, ..MeshOptions::default() };
    let mesh = TestMesh::start_with(options);
    mesh.deploy("v1");
    let balancer = MonitoredHaproxy::start(&program, &mesh, |text| text);
    let deploy = ["deploy", &mesh.release("v2", ""), "--version", "v2", "--canary", "5%"];
    let paused = mesh.cli(0, &deploy).assert_code(4).stdout;
    assert!(paused.contains("stage 1: 5 % of the users on 1 of 2 servers"), "{paused}");
    let share = users::share_of("v2", &mut users::new_users(1_000), balancer.haproxy.frontend_port);
    assert!((4.5..=5.5).contains(&share), "{share} %");
    mesh.cli(0, &["rollout", "promote"]).assert_code(0);
    mesh.cli(0, &["rollout", "show", "--wait"]).assert_code(0);
    mesh.deploy("v3");

    let rule = mesh.cli(0, &["group", "set", "web", "--canary", "5"]).assert_code(0).stdout;
    assert!(rule.contains("5 %, then 100 % of the users") && rule.contains("approval"), "{rule}");
    let typo = mesh.cli(0, &["group", "set", "wbe", "--canary", "5"]).assert_code(2).stderr;
    assert!(typo.contains("there is no group wbe; the mesh has web"), "{typo}");
}

#[test]
fn canary_is_rejected_with_a_fix_if_haproxy_cannot_give_its_share() {
    let Some(program) = haproxy::find() else { return };
    let mut trial = LoadTest::start(
        &program,
        MeshOptions { nodes: 2, canary: Some(5), ..MeshOptions::default() },
    );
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
        let refused =
            mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2"]).assert_code(2);
        assert!(refused.stderr.contains(remedy), "{refused:?}");
    }
    mesh.assert_version("v1");
}

#[test]
fn no_request_fails_behind_a_backend_with_a_custom_cookie() {
    let Some(program) = haproxy::find() else { return };
    let mesh = TestMesh::start_with(MeshOptions {
        nodes: 2,
        balancer: BalancerMode::Monitored,
        ..MeshOptions::default()
    });
    mesh.deploy("v1");
    let cookie = "cookie SERVER insert indirect dynamic\n    dynamic-cookie-key test";
    let balancer = MonitoredHaproxy::start(&program, &mesh, |text| {
        text.replace("option redispatch 1", cookie)
    });
    users::visit_during(&mut users::new_users(20), balancer.haproxy.frontend_port, || {
        mesh.deploy_with_mode("v2", "slow")
    });
}
