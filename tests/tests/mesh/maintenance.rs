//! Maintenance of servers under the same cap as rollouts: `baton guard`, `baton drain` and
//! `baton return`.

use std::process::{Child, Command, Stdio};

use baton_tests::binaries::{ExitOutput, baton, run};
use baton_tests::client::LoadClient;
use baton_tests::haproxy;
use baton_tests::mesh::{BalancerMode, MeshOptions, TestMesh, wait};
use baton_tests::monitored_haproxy::MonitoredHaproxy;

/// Returns `baton guard` with a shell script as its command, for the daemon of a node.
fn guard(mesh: &TestMesh, at: usize, script: &str) -> Command {
    let mut guard = Command::new(baton());
    guard.env("BATON_DATA_DIR", mesh.data_dir(at));
    guard.args(["guard", "-g", "web", "--", "sh", "-c", script]);
    guard
}

fn permits(mesh: &TestMesh, at: usize) -> usize {
    wait("the permits", || Some(mesh.json(at, "permit list")?.as_array()?.len()))
}

/// Starts a command under `baton guard` that runs until the test kills it, and waits until it has
/// started.
fn start_guarded_command(mesh: &TestMesh, at: usize) -> Child {
    let begun = mesh.dir().join("begun");
    let script = format!("touch {}; exec sleep 1000", begun.display());
    let child = guard(mesh, at, &script).stdin(Stdio::null()).spawn().unwrap();
    wait("the command runs", || begun.exists().then_some(()));
    child
}

#[test]
fn concurrent_guards_and_a_rollout_take_out_one_server_at_a_time() {
    let mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let source = mesh.release("v2", "");
    let mut deploy = mesh.command(0, &["deploy", &source, "-g", "web", "--version", "v2"]);
    let deploy = deploy.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
    // Each command fails if another one runs: the directory exists then.
    let lock = mesh.dir().join("lock");
    let script = format!("mkdir {0} && sleep 1 && rmdir {0}", lock.display());
    let commands: Vec<_> =
        (0..3).map(|at| guard(&mesh, at, &script).stdin(Stdio::null()).spawn().unwrap()).collect();
    let mut most = 0;
    let ended = commands.into_iter().chain([deploy]).map(|mut child| {
        loop {
            most = most.max(permits(&mesh, 0));
            if let Some(status) = child.try_wait().unwrap() {
                break status.code();
            }
        }
    });
    assert_eq!(ended.collect::<Vec<_>>(), [Some(0); 4]);
    assert_eq!((most, permits(&mesh, 0)), (1, 0));
    mesh.assert_version("v2");
}

#[test]
fn failed_guard_keeps_server_drained_and_status_shows_the_fix() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let failed = run(&mut guard(&mesh, 1, "exit 100")).assert_code(100);
    assert!(failed.stderr.contains("baton return n2"), "{}", failed.stderr);
    let assert_shows_fix = |mesh: &TestMesh, args: &[&str]| {
        let ExitOutput { stdout, .. } = mesh.cli(0, args).assert_code(0);
        assert!(stdout.contains("exit code 100") && stdout.contains("baton return n2"), "{stdout}");
    };
    assert_shows_fix(&mesh, &["status"]);
    assert_shows_fix(&mesh, &["server", "list"]);
    assert_shows_fix(&mesh, &["permit", "list"]);
    mesh.kill_daemon(1);
    mesh.start_daemon(1);
    mesh.settle();
    let waits = mesh.cli(0, &["drain", "n3", "--timeout", "3s"]).assert_code(7);
    assert!(waits.stderr.contains("n2 is out of service"), "{}", waits.stderr);
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    assert!(mesh.wait_for_blocker(0).contains("baton return n2"));
    mesh.cli(2, &["return", "n2"]).assert_code(0);
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"]).assert_code(0);
    assert_eq!(permits(&mesh, 0), 0);
}

#[test]
fn the_permit_outlives_the_command_line_and_the_daemon() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let mut guard = start_guarded_command(&mesh, 1);
    mesh.kill_daemon(1);
    mesh.start_daemon(1);
    guard.kill().unwrap();
    guard.wait().unwrap();
    mesh.settle();
    wait("the server is out again, and the status says how to return it", || {
        let status = mesh.cli(0, &["status"]).stdout;
        status.contains("when the work is over: baton return n2").then_some(())
    });
    mesh.cli(0, &["return", "n2"]).assert_code(0);
    assert_eq!(permits(&mesh, 0), 0);
    mesh.cli(0, &["drain", "n3"]).assert_code(0);
    mesh.cli(1, &["return", "n3"]).assert_code(0);
}

#[test]
fn no_request_fails_while_a_command_restarts_the_service() {
    let Some(program) = haproxy::find() else { return };
    let plan =
        MeshOptions { nodes: 2, balancer: BalancerMode::Monitored, ..MeshOptions::default() };
    let mesh = TestMesh::start_with(plan);
    mesh.deploy("v1");
    let balancer = MonitoredHaproxy::start(&program, &mesh, |text| text);
    let client = LoadClient::start(balancer.haproxy.frontend_port, 100);
    let script = format!("kill -9 {}; sleep 1", mesh.service_pid(1));
    run(&mut guard(&mesh, 1, &script)).assert_code(0);
    assert_eq!(balancer.haproxy.state("n2"), "UP 100");
    let served = client.finish_after(200);
    assert_eq!(served.failed, 0, "{served:?}");
}
