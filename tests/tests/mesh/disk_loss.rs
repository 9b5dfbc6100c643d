//! Recovery when a node's disk is lost, cloned, or restored from an older copy.

use std::process::{Child, Command, Stdio};

use baton_tests::binaries::{baton, run, run_with_input};
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::ports::free_port;
use baton_tests::prober::{PortProber, probe};

fn wait_for_end(mesh: &TestMesh) {
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait", "--timeout", "120s"]).assert_code(0);
}

#[test]
fn node_rejoins_after_its_disk_is_restored() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let index = 3;
    let state = mesh.data_dir(index).join("state.redb");
    let backup = mesh.dir().join("backup");
    mesh.kill_daemon(index);
    std::fs::copy(&state, &backup).unwrap();
    for _ in 0..2 {
        mesh.start_daemon(index);
        mesh.settle();
        // A node gets a permit only once the log knows of its new incarnation.
        run(&mut mesh.shell(index, "baton guard -- true")).assert_code(0);
        mesh.kill_daemon(index);
    }
    std::fs::copy(&backup, &state).unwrap();
    mesh.start_daemon(index);
    mesh.settle();
    let prober = PortProber::start(&mesh.ports());
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    wait_for_end(&mesh);
    mesh.assert_version("v2");
    assert!(prober.finish().max_down <= 1);
}

/// Starts a daemon on a copy of a node's disk, as if on another host, where none of the node's
/// other processes run. Like the disk of an older daemon, the copy does not record the original's
/// addresses.
fn start_clone(mesh: &TestMesh, index: usize) -> Child {
    let (origin, copy) = (mesh.data_dir(index), mesh.dir().join("copy"));
    assert!(Command::new("cp").arg("-a").args([origin, &copy]).status().unwrap().success());
    std::fs::remove_dir_all(copy.join("run")).unwrap();
    std::fs::remove_file(copy.join("addresses")).unwrap();
    let config = copy.join("baton.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    let other = |line: &str| match line.split_once(" = ") {
        Some(("data_dir", _)) => format!("data_dir = {copy:?}"),
        Some(("listen", _)) => format!("listen = \"127.0.0.1:{}\"", free_port()),
        Some(("vars", _)) => format!("vars = {{ port = \"{}\" }}", free_port()),
        _ => line.to_owned(),
    };
    let lines: Vec<_> = text.lines().map(other).collect();
    std::fs::write(&config, lines.join("\n")).unwrap();
    let mut daemon = Command::new(baton());
    daemon.arg("daemon").arg("--config").arg(config).stdin(Stdio::null()).stdout(Stdio::null());
    daemon.spawn().unwrap()
}

/// Both start with the same incarnation, and the other nodes admit them alternately.
#[test]
fn cloned_node_and_its_original_are_reported_and_get_no_permit() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let index = (1..4).find(|index| !mesh.is_voter(*index)).unwrap();
    let name = mesh.nodes[index].name.clone();
    mesh.kill_daemon(index);
    let mut clone = start_clone(&mesh, index);
    mesh.start_daemon(index);
    wait("the leader sees both", || {
        let status = mesh.json(mesh.leader(), "status")?;
        status["there_twice"].as_array()?.contains(&name.clone().into()).then_some(())
    });
    let prober = PortProber::start(&mesh.ports());
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    let reason = mesh.wait_for_blocker(0);
    let expected = format!("{name} is there twice, from a cloned or restored disk");
    assert!(reason.contains(&expected), "{reason}");
    assert_eq!(probe(mesh.nodes[index].service_port).as_deref(), Some("v1"), "it had no permit");
    clone.kill().unwrap();
    clone.wait().unwrap();
    mesh.kill_daemon(index);
    mesh.start_daemon(index);
    wait_for_end(&mesh);
    mesh.assert_version("v2");
    assert!(prober.finish().max_down <= 1);
}

/// Returns the voters without the first node.
fn other_voters(mesh: &TestMesh) -> Vec<usize> {
    let status = mesh.json(0, "status").unwrap();
    let votes = |index: &usize| {
        status["voters"].as_array().unwrap().contains(&mesh.nodes[*index].name.clone().into())
    };
    (1..mesh.nodes.len()).filter(votes).collect()
}

#[test]
fn mesh_survives_losing_two_of_three_voter_disks_in_sequence() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    let first_voters = other_voters(&mesh);
    assert_eq!(first_voters.len(), 2);
    for index in first_voters {
        let name = mesh.nodes[index].name.clone();
        mesh.kill_daemon(index);
        mesh.kill_all_processes(index);
        mesh.renew_token(0, &[]); // the removal below withdraws the token of the old node
        mesh.wipe(index);
        wait("another one votes in its place", || {
            let voters = other_voters(&mesh);
            (voters.len() == 2 && !voters.contains(&index)).then_some(())
        });
        mesh.start_daemon(index);
        // A name is not an identity: the new node is admitted when the old one is no longer a
        // member.
        let log = mesh.data_dir(index).join("log");
        wait("it is told that its name is taken", || {
            std::fs::read_to_string(&log)
                .ok()?
                .contains(&format!("another node is called {name}"))
                .then_some(())
        });
        mesh.cli(0, &["server", "remove", &name]).assert_code(0);
        for permit in mesh.json(0, "permit list").unwrap().as_array().unwrap() {
            if permit["node"] == name.as_str() {
                let id = permit["id"].as_str().unwrap();
                mesh.cli(
                    0,
                    &["rollout", "override", id, "--fenced", "--reason", "its disk is lost"],
                )
                .assert_code(0);
            }
        }
        wait("it is a member", || (mesh.json(0, "status")?["members"] == 4).then_some(()));
    }
    wait_for_end(&mesh);
    mesh.settle();
    wait("all run v2", || {
        let runs = |port: &u16| probe(*port).as_deref() == Some("v2");
        mesh.ports().iter().all(runs).then_some(())
    });
}

/// The same happens with two servers and a witness when one server is dead: no other node can vote
/// in its place.
#[test]
fn dead_server_is_replaced_under_its_name_when_all_nodes_vote() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let all_vote = |mesh: &TestMesh| {
        wait("all three vote", || (other_voters(mesh).len() == 2).then_some(()));
    };
    all_vote(&mesh);
    let living = mesh.cli(0, &["server", "replace", "n3"]).assert_code(2);
    assert!(living.stderr.contains("n3 is alive"), "{}", living.stderr);
    mesh.kill_daemon(2);
    mesh.kill_all_processes(2);
    mesh.wipe(2);
    let replaced = wait("it is seen to be dead", || {
        let output = mesh.cli(0, &["-o", "json", "server", "replace", "n3"]);
        (output.code == 0).then_some(output.stdout)
    });
    let replaced: serde_json::Value = serde_json::from_str(&replaced).unwrap();
    std::fs::write(mesh.data_dir(2).join("token"), replaced["token"].as_str().unwrap()).unwrap();
    mesh.start_daemon(2);
    all_vote(&mesh);
    mesh.deploy("v2");
    mesh.assert_version("v2");
}

#[test]
fn recovery_key_lets_another_server_replace_a_lost_founder() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    mesh.kill_daemon(0);
    mesh.kill_all_processes(0);
    let refused = mesh.cli(1, &["token"]);
    assert!(refused.code == 2 && refused.stderr.contains("baton recover"), "{refused:?}");

    let mistyped = mesh.recovery_key.replacen(&mesh.recovery_key[..4], "AAAA", 1);
    let refused = run_with_input(&mut mesh.command(1, &["recover"]), &mistyped);
    assert!(refused.code == 2 && refused.stderr.contains("mistyped"), "{refused:?}");
    run_with_input(&mut mesh.command(1, &["recover"]), &mesh.recovery_key).assert_code(0);
    mesh.kill_daemon(1);
    mesh.start_daemon(1);
    let name = mesh.nodes[0].name.clone();
    wait("the lost founder is removed", || {
        (mesh.cli(1, &["server", "remove", &name]).code == 0).then_some(())
    });
    let source = mesh.release("v2", "");
    mesh.cli(1, &["deploy", &source, "-g", "web", "--version", "v2"]).assert_code(0);
    for node in &mesh.nodes[1..4] {
        assert_eq!(probe(node.service_port).as_deref(), Some("v2"));
    }
    assert_new_server_gets_v2(&mut mesh, 1);
}

/// Adds a server, with a token of the node `index`.
fn assert_new_server_gets_v2(mesh: &mut TestMesh, index: usize) {
    mesh.renew_token(index, &[]);
    let new = mesh.add_node();
    wait("the new server runs the release", || {
        (probe(mesh.nodes[new].service_port).as_deref() == Some("v2")).then_some(())
    });
}

/// The founder and one more of the three voters are lost. Without a recovery, no rollout could ever
/// run again.
#[test]
fn mesh_recovers_from_losing_a_majority_of_voters() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let second = other_voters(&mesh)[0];
    let lost = [mesh.nodes[0].name.clone(), mesh.nodes[second].name.clone()];
    let left: Vec<_> = (1..4).filter(|index| *index != second).collect();
    for index in [0, second] {
        mesh.kill_daemon(index);
        mesh.kill_all_processes(index);
    }
    let next = left[0];
    let prober = PortProber::start(&[next, left[1]].map(|index| mesh.nodes[index].service_port));
    run_with_input(&mut mesh.command(next, &["recover"]), &mesh.recovery_key).assert_code(0);
    mesh.kill_daemon(next);
    mesh.start_daemon(next);
    // Right after its start, the server still hears of the lost leader from another one.
    let asked = wait("the loss is noticed", || {
        let refused = mesh.cli(next, &["recover"]);
        (refused.code == 2 && refused.stderr.contains("--off")).then_some(refused.stderr)
    });
    let command = asked.rsplit("baton ").next().unwrap().trim().to_owned();
    assert!(lost.iter().all(|name| command.contains(&format!("--off {name}"))), "{asked}");
    let args: Vec<_> = command.split(' ').collect();
    mesh.cli(next, &args).assert_code(0);

    let source = mesh.release("v2", "slow");
    mesh.cli(next, &["deploy", &source, "-g", "web", "--version", "v2"]).assert_code(0);
    for index in &left {
        assert_eq!(probe(mesh.nodes[*index].service_port).as_deref(), Some("v2"));
    }
    let downtime = prober.finish();
    assert!(downtime.max_down <= 1, "{downtime:?}");
    assert_new_server_gets_v2(&mut mesh, next);
    wait("three voters", || {
        (mesh.json(next, "status")?["voters"].as_array()?.len() == 3).then_some(())
    });
    let audit = mesh.cli(next, &["audit"]).assert_code(0).stdout;
    assert!(audit.contains("goes on as the only voter"), "{audit}");
}
