//! Rollouts with real processes, checked from outside by a prober that polls the services' ports.

use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

use baton_tests::mesh::{TestMesh, wait};
use baton_tests::prober::{PortProber, pid, probe};
use baton_tests::processes::ProcessRole;
use baton_tests::resource_usage::ResourceUsage;

#[test]
fn an_upgrade_takes_down_one_at_a_time_and_reaches_all() {
    let mesh = TestMesh::start(5, "1");
    mesh.deploy("v1");
    let prober = PortProber::start(&mesh.ports());
    mesh.deploy("v2");
    let downtime = prober.finish();
    assert_eq!(downtime.max_down, 1, "{downtime:?}");
    assert_eq!(downtime.ever_down, 5, "each was restarted once: {downtime:?}");
}

#[test]
fn rollback_to_a_deleted_release_is_rejected_until_it_is_reseeded() {
    let mesh = TestMesh::start(2, "1");
    for version in 1..=7 {
        mesh.deploy(&format!("v{version}"));
    }
    let back = |to: &str| mesh.cli(1, &["rollback", "-g", "web", "--to", to]);
    let refused = back("v1").assert_code(2);
    let expected = "no server has v1 any more; web can go back to v6, v5, v4, v3, v2.";
    assert!(refused.stderr.contains(expected), "{}", refused.stderr);
    let refused = mesh.cli(0, &["deploy", "v1", "-g", "web"]).assert_code(2).stderr;
    assert!(refused.contains("no server has v1 any more: build it again"), "{refused}");
    let source = mesh.release("v1", "");
    mesh.cli(0, &["release", "seed", &source, "--version", "v1"]).assert_code(0);
    back("v1").assert_code(0);
    mesh.assert_version("v1");
}

#[test]
fn descriptor_leak_is_rolled_back_and_does_not_affect_the_shim() {
    let mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let shims = |mesh: &TestMesh| -> Vec<u64> {
        let all = (0..3).flat_map(|index| mesh.processes(index));
        let shims = all.filter(|process| process.role == ProcessRole::Shim);
        shims.map(|shim| ResourceUsage::of_process(shim.pid).unwrap().descriptors).collect()
    };
    let before = shims(&mesh);
    let source = mesh.release("v2", "leak");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2"]).assert_code(3);
    mesh.assert_version("v1");
    let after = shims(&mesh);
    assert!(after.iter().zip(&before).all(|(after, before)| *after <= before + 5), "{after:?}");
}

#[test]
fn rollout_continues_after_the_coordinator_is_killed() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let leader = mesh.leader();
    let other = (leader + 1) % 4;
    let source = mesh.release("v2", "");
    mesh.cli(0, &["release", "seed", &source, "--version", "v2"]).assert_code(0);
    let prober = PortProber::start(&mesh.ports());
    mesh.cli(other, &["deploy", "v2", "-g", "web", "--no-wait"]).assert_code(0);
    mesh.holder(other);
    mesh.kill_daemon(leader);
    wait("another one leads", || {
        let status = mesh.json(other, "status")?;
        (status["leader"].as_str()? != mesh.nodes[leader].name).then_some(())
    });
    mesh.start_daemon(leader);
    mesh.cli(other, &["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"]).assert_code(0);
    let downtime = prober.finish();
    assert_eq!(downtime.max_down, 1, "{downtime:?}");
    mesh.assert_version("v2");
}

#[test]
fn killed_holder_keeps_its_permit_and_resumes() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy_with_mode("v1", "drained");
    let leader = mesh.leader();
    let source = mesh.release("v2", "");
    mesh.cli(0, &["release", "seed", &source, "--version", "v2"]).assert_code(0);
    let prober = PortProber::start(&mesh.ports());
    // Open connections keep a service from being stopped. The leader's service gets none, so that
    // the leader finishes its restart. Another test covers the death of the leader.
    let mut ports = mesh.ports();
    ports.remove(leader);
    let connect = |port: &u16| TcpStream::connect(("127.0.0.1", *port)).unwrap();
    let open: Vec<_> = ports.iter().map(connect).collect();
    mesh.cli(leader, &["deploy", "v2", "-g", "web", "--no-wait"]).assert_code(0);
    let holder = wait("a holder that does not lead", || {
        Some(mesh.holder(leader)).filter(|holder| *holder != leader)
    });
    let name = mesh.nodes[holder].name.clone();
    wait("it drains", || {
        let permits = mesh.json(leader, "permit list")?;
        (permits[0]["begun"] == true).then_some(())
    });
    let ports = mesh.ports();
    let pids = || ports.iter().map(|port| wait("its pid", || pid(*port))).collect::<Vec<_>>();
    let before = pids();
    mesh.kill_daemon(holder);
    wait("the rollout waits for the holder", || {
        mesh.wait_for_blocker(leader).contains(&format!("{name} holds permit")).then_some(())
    });
    // The permit must stay open even after its request to begin has expired, which takes 5 s.
    std::thread::sleep(Duration::from_secs(3));
    let permits = mesh.json(leader, "permit list").unwrap();
    let holders: Vec<_> = permits.as_array().unwrap().iter().map(|it| &it["node"]).collect();
    assert_eq!(holders, [&name], "its permit is open, and with a cap of 1 nobody else has one");
    assert_eq!(pids(), before, "nobody's service was due to stop, not even the holder's");
    mesh.start_daemon(holder);
    drop(open);
    mesh.cli(leader, &["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"])
        .assert_code(0);
    let downtime = prober.finish();
    assert_eq!(downtime.max_down, 1, "{downtime:?}");
    mesh.assert_version("v2");
}

#[test]
fn server_that_is_already_down_counts_against_the_cap() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let leader = mesh.leader();
    // Neither the leader nor the node that signs releases.
    let dead = (1..4).find(|index| *index != leader).unwrap();
    mesh.kill_daemon(dead);
    mesh.kill_all_processes(dead);
    assert_eq!(probe(mesh.nodes[dead].service_port), None);
    wait("its last report is too old", || {
        let status = mesh.json(leader, "status")?;
        let cause = status["groups"][0]["unavailable"][&mesh.nodes[dead].name].as_str()?;
        cause.contains("silent").then_some(())
    });
    let source = mesh.release("v2", "");
    let mut others = mesh.ports();
    others.remove(dead);
    let prober = PortProber::start(&others);
    mesh.cli(0, &["release", "seed", &source, "--version", "v2"]).assert_code(0);
    mesh.cli(leader, &["deploy", "v2", "-g", "web", "--no-wait"]).assert_code(0);
    let reason = mesh.wait_for_blocker(leader);
    assert!(reason.contains(&format!("{} is silent", mesh.nodes[dead].name)), "{reason}");
    let downtime = prober.finish();
    assert_eq!(downtime.max_down, 0, "the cap of 1 was used up: {downtime:?}");
}

#[test]
fn without_a_quorum_nothing_is_granted_and_chunks_still_spread() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let status = mesh.json(0, "status").unwrap();
    let voters: Vec<_> = status["voters"].as_array().unwrap().clone();
    let lost: Vec<_> =
        (1..4).filter(|index| voters.contains(&mesh.nodes[*index].name.clone().into())).collect();
    for index in &lost[..2] {
        mesh.kill_daemon(*index);
    }
    let living = (1..4).find(|index| !lost[..2].contains(index)).unwrap();
    let prober = PortProber::start(&mesh.ports());
    let source = mesh.release("v2", "");
    let deploying = mesh
        .command(0, &["deploy", &source, "-g", "web", "--version", "v2"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    wait("the release reaches the other living node", || {
        let releases = mesh.json(living, "release list")?;
        let found = releases.as_array()?.iter().find(|it| it["version"] == "v2")?;
        (found["staged_here"] == true).then_some(())
    });
    let output = deploying.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(6), "{stderr}");
    assert!(stderr.contains("quorum"), "{stderr}");
    let downtime = prober.finish();
    assert_eq!(downtime.max_down, 0, "{downtime:?}");
    mesh.assert_version("v1");
}

#[test]
fn waiting_command_reports_a_lost_quorum() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    mesh.kill_daemon(1);
    mesh.kill_daemon(2);
    let waited = mesh.cli(0, &["rollout", "show", "-g", "web", "--wait"]).assert_code(6);
    assert!(waited.stderr.contains("no quorum"), "{}", waited.stderr);
    mesh.start_daemon(1);
    mesh.start_daemon(2);
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait"]).assert_code(0);
    mesh.assert_version("v2");
}

#[test]
fn a_node_finds_the_mesh_again_when_its_bootstrap_address_is_gone() {
    let mut mesh = TestMesh::start(4, "1");
    // The first node admitted all others, so they were given only its address.
    let mark = "later-than-the-voters";
    mesh.cli(0, &["key", "new", mark, "--all-groups"]).assert_code(0);
    wait("the last one has the log and the others' addresses on its disk", || {
        let disk = std::fs::read(mesh.data_dir(3).join("state.redb")).ok()?;
        let disk = String::from_utf8_lossy(&disk);
        (disk.contains(mark) && (1..3).all(|index| disk.contains(&mesh.address(index))))
            .then_some(())
    });
    mesh.kill_daemon(0);
    mesh.kill_daemon(3);
    mesh.start_daemon(3);
    wait("the last one meets the others", || {
        let status = mesh.json(3, "status")?;
        (status["connected"] == 3 && status["leader"].is_string()).then_some(())
    });
}

#[test]
fn plan_that_allows_downtime_does_not_count_a_dead_server() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let leader = mesh.leader();
    mesh.kill_daemon((leader + 1) % 3);
    let plan = format!("plan {} -g web --version v2", mesh.release("v2", ""));
    let unavailable = |options: &str| {
        let arguments = format!("{plan} -o json{options}");
        let output = mesh.cli(leader, &Vec::from_iter(arguments.split(' ')));
        let plan: serde_json::Value = serde_json::from_str(&output.stdout).ok()?;
        Some(plan["unavailable"].as_array()?.len())
    };
    wait("the plan names the dead server", || unavailable("").filter(|count| *count == 1));
    assert_eq!(unavailable(" --allow-downtime"), Some(0));
}

#[test]
fn messages_name_their_server_and_the_missing_one() {
    let mut mesh = TestMesh::start(2, "1");
    mesh.deploy("v1");
    let name = |index| mesh.json(index, "status").unwrap()["node"].as_str().unwrap().to_owned();
    let (founder, other) = (name(0), name(1));
    let refusal = mesh.cli(1, &["token"]).assert_code(2).stderr;
    let expected = format!("{other} does not hold the mesh's key: run this on {founder}, which");
    assert!(refusal.contains(&expected), "{refusal}");

    mesh.kill_daemon(0);
    let expected =
        format!("{other} reaches no leader (it has no connection to the voter {founder})");
    wait("the rollout names the missing voter", || {
        let output = mesh.cli(1, &["rollout", "show", "-g", "web"]);
        output.stdout.contains(&expected).then_some(())
    });
}
