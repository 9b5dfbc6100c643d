//! A server that cannot write its state, or finds it damaged, does not stop the mesh.

use baton_tests::broken_disk::{BrokenDisk, SyncDefect};
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::prober::{PortProber, probe};
use baton_tests::skip::skip;
use rustix::process::{Signal, kill_process};

fn start_with_three_voters() -> TestMesh {
    let mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    wait("three voters", || (0..3).all(|index| mesh.is_voter(index)).then_some(()));
    mesh
}

fn check_leader_steps_aside(defect: SyncDefect, cause: &str) {
    if !rustix::process::geteuid().is_root() {
        return skip("only root may trace a daemon");
    }
    let mesh = start_with_three_voters();
    mesh.cli(0, &["group", "set", "web", "--absent-after", "10s"]).assert_code(0);
    let leader = mesh.leader();
    let name = &mesh.nodes[leader].name;
    let disk = BrokenDisk::start(mesh.daemon_pid(leader), defect);
    let source = mesh.release("v2", "");
    let deployed = mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2"]);
    let output = deployed.assert_code(0).stdout;
    assert!(output.contains(&format!("left out {name}")) && output.contains("2 of 2"), "{output}");
    for index in 0..3 {
        let status = mesh.cli(index, &["status"]).stdout;
        assert!(status.contains(&format!("{name}: cannot write its state: {cause}")), "{status}");
    }
    assert_eq!(probe(mesh.nodes[leader].service_port).as_deref(), Some("v1"));
    drop(disk);
    wait("it catches up", || probe(mesh.nodes[leader].service_port).filter(|it| it == "v2"));
    wait("all is well", || mesh.cli(0, &["status"]).stdout.contains("All is well").then_some(()));
}

#[test]
fn leader_with_a_hung_disk_steps_aside_and_returns() {
    check_leader_steps_aside(SyncDefect::Hangs, "its disk does not answer");
}

#[test]
fn leader_with_a_failing_disk_steps_aside_and_returns() {
    check_leader_steps_aside(SyncDefect::Fails, "its disk fails: I/O error: Input/output error");
}

/// Stops a daemon, and changes the name of the group in its state.
fn damage_state(mesh: &mut TestMesh, index: usize) -> Vec<u8> {
    let (record, path) =
        (mesh.data_dir(index).join("voters"), mesh.data_dir(index).join("state.redb"));
    let voters = mesh.json(0, "status").unwrap()["voters"].as_array().unwrap().len();
    wait("the voters are recorded", || {
        let record: serde_json::Value =
            serde_json::from_slice(&std::fs::read(&record).ok()?).ok()?;
        (record["contacts"]["voters"]["nodes"].as_array()?.len() == voters).then_some(())
    });
    let daemon = mesh.daemon_pid(index);
    kill_process(daemon, Signal::TERM).unwrap();
    let stat = || std::fs::read_to_string(format!("/proc/{}/stat", daemon.as_raw_nonzero()));
    wait("it has ended", || stat().unwrap().contains(") Z ").then_some(()));
    mesh.kill_daemon(index);
    let mut bytes = std::fs::read(&path).unwrap();
    for at in Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"\x03web"))) {
        bytes[at + 1] ^= 1;
    }
    std::fs::write(&path, &bytes).unwrap();
    bytes
}

/// The last start needs the two earlier voters to vote again.
#[test]
fn each_voter_in_turn_fetches_its_damaged_state_again_and_keeps_its_service() {
    let mut mesh = start_with_three_voters();
    let prober = PortProber::start(&mesh.ports());
    for index in 0..3 {
        let damaged = damage_state(&mut mesh, index);
        mesh.start_daemon(index);
        wait("it has a log of its own again", || {
            let state = baton_node::state_db::read_copy(&mesh.data_dir(index).join("state.redb"));
            state.ok()?.contains_key(&baton_base::disk::DiskKey::Voter).then_some(())
        });
        wait("it votes again", || mesh.is_voter(index).then_some(()));
        let kept = std::fs::read(mesh.data_dir(index).join("state.redb.damaged")).unwrap();
        assert!(kept == damaged);
    }
    assert_eq!(prober.finish().max_down, 0);
    mesh.deploy("v2");
    mesh.assert_version("v2");
}

#[test]
fn only_voter_refuses_a_damaged_state_and_its_advice_works() {
    let mut mesh = TestMesh::start(2, "1");
    mesh.deploy("v1");
    let damaged = damage_state(&mut mesh, 0);
    let refusal = mesh.run_in_foreground(0).assert_code(4).stderr;
    assert!(refusal.contains("n2 has, run there: baton recover --off n1."), "{refusal}");
    assert!(std::fs::read(mesh.data_dir(0).join("state.redb")).unwrap() == damaged);
    let recover = || mesh.command(1, &["recover", "--off", "n1"]);
    wait("n2 takes over", || {
        let output = baton_tests::binaries::run_with_input(&mut recover(), &mesh.recovery_key);
        (output.code == 0).then_some(())
    });
    wait("n2 leads", || (mesh.json(1, "status")?["leader"] == "n2").then_some(()));
    assert_eq!(probe(mesh.nodes[0].service_port).as_deref(), Some("v1"));
}
