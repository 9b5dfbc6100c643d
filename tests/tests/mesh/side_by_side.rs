//! Rollouts in which each server runs the old and the new release on two ports, behind a real
//! HAProxy. For twenty nodes: `cargo run --release --bin rolling -- --blue-green`.

use baton_tests::blue_green::versions_during;
use baton_tests::haproxy;
use baton_tests::load_test::LoadTest;
use baton_tests::mesh::{MeshOptions, wait};

fn start(nodes: usize) -> Option<LoadTest> {
    Some(LoadTest::start(
        &haproxy::find()?,
        MeshOptions { nodes, side_by_side: true, ..MeshOptions::default() },
    ))
}

#[test]
fn rolling_and_canary_fail_no_request() {
    let Some(mut trial) = start(2) else { return };
    trial.under_load(250, 2_000, |mesh| mesh.deploy("v2")).assert_passed(0);
    trial.mesh.run_line("group set web --strategy canary --stages 5,100 --soak 2s", 0);
    trial.under_load(250, 2_000, |mesh| mesh.deploy("v3")).assert_passed(0);
}

#[test]
fn a_switch_to_green_and_back_fails_no_request() {
    let Some(mut trial) = start(2) else { return };
    let frontend = trial.balancer.haproxy.frontend_port;
    trial.under_load(100, 0, |mesh| _ = mesh.switch_and_back(frontend, "v2")).assert_passed(0);
    trial.mesh.run_line("group set web --keep 1s", 0);
    wait("v2 has retired", || {
        trial.mesh.nodes.iter().all(|it| it.versions() == ["v1"]).then_some(())
    });
}

#[test]
fn no_server_is_switched_to_a_green_that_fails() {
    let Some(mut trial) = start(2) else { return };
    let (frontend, mesh) = (trial.balancer.haproxy.frontend_port, &mut trial.mesh);
    mesh.add_config(1, "[gates.smoke]\ncommand = ['sh', '-c', 'for it in $BATON_GREEN; do curl -sSf --noproxy \\* $it || exit; done']\n");
    mesh.run_line("group set web --strategy blue-green --gates smoke", 0);
    // The visit would catch the errors before the gate does.
    let deploy = |version, mode| {
        let output = mesh.run_line(
            &format!(
                "deploy {} -g web --version {version} --no-error-guard",
                mesh.release(version, mode)
            ),
            3,
        );
        wait("green has retired", || {
            mesh.nodes.iter().all(|it| it.versions() == ["v1"]).then_some(())
        });
        output
    };
    let served = versions_during(
        frontend,
        |_| true,
        || {
            let output = deploy("v2", "errors");
            assert!(output.contains("the gate smoke failed") && output.contains("500"), "{output}");
            // Green cannot start on one server, because its port is taken.
            let port = mesh.nodes[1].second_port.unwrap();
            let _taken =
                wait("the port is free", || std::net::TcpListener::bind(("127.0.0.1", port)).ok());
            let output = deploy("v3", "");
            assert!(output.contains("n2 failed"), "{output}");
        },
    );
    assert_eq!(served, ["v1".to_owned()].into());
}
