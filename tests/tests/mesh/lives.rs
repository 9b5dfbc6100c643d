//! Disks that are lost, or restored from an older copy.

use std::process::{Child, Command, Stdio};

use baton_tests::mesh::{Mesh, wait};
use baton_tests::ports::free_port;
use baton_tests::prober::{Prober, probe};
use baton_tests::programs::{baton, run, run_with_input};

fn wait_for_end(mesh: &Mesh) {
    mesh.cli(0, &["rollout", "status", "-g", "web", "--wait", "--timeout", "120s"]).code(0);
}

#[test]
fn a_node_on_a_restored_disk_takes_its_place_again() {
    let mut mesh = Mesh::start(4, "1");
    mesh.deploy("v1");
    let at = 3;
    let state = mesh.data_dir(at).join("state.redb");
    let backup = mesh.dir().join("backup");
    mesh.kill(at);
    std::fs::copy(&state, &backup).unwrap();
    for _ in 0..2 {
        mesh.up(at);
        mesh.settle();
        // A node gets a permit only once the log knows of its new incarnation.
        run(&mut mesh.shell(at, "baton guard -- true")).code(0);
        mesh.kill(at);
    }
    std::fs::copy(&backup, &state).unwrap();
    mesh.up(at);
    mesh.settle();
    let prober = Prober::start(&mesh.ports());
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).code(0);
    wait_for_end(&mesh);
    mesh.assert_version("v2");
    assert!(prober.finish().most_down <= 1);
}

/// Starts a daemon on a copy of a node's disk, as on another host: none of the node's other processes run there. The copy is
/// one of an older daemon's disk, which does not say where its original is.
fn clone_of(mesh: &Mesh, at: usize) -> Child {
    let (origin, copy) = (mesh.data_dir(at), mesh.dir().join("copy"));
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
    daemon.arg("node").arg("--config").arg(config).stdin(Stdio::null()).stdout(Stdio::null());
    daemon.spawn().unwrap()
}

/// Both start with the same incarnation, and the other nodes admit them in turns.
#[test]
fn a_clone_and_its_origin_get_no_permit_and_are_named() {
    let mut mesh = Mesh::start(4, "1");
    mesh.deploy("v1");
    let at = (1..4).find(|at| !mesh.votes(*at)).unwrap();
    let name = mesh.nodes[at].name.clone();
    mesh.kill(at);
    let mut clone = clone_of(&mesh, at);
    mesh.up(at);
    wait("the leader sees both", || {
        let status = mesh.json(mesh.leader(), "status")?;
        status["there_twice"].as_array()?.contains(&name.clone().into()).then_some(())
    });
    let prober = Prober::start(&mesh.ports());
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).code(0);
    let reason = mesh.obstacle(0);
    let words = format!("{name} is there twice, from a cloned or restored disk");
    assert!(reason.contains(&words), "{reason}");
    assert_eq!(probe(mesh.nodes[at].service_port).as_deref(), Some("v1"), "it had no permit");
    clone.kill().unwrap();
    clone.wait().unwrap();
    mesh.kill(at);
    mesh.up(at);
    wait_for_end(&mesh);
    mesh.assert_version("v2");
    assert!(prober.finish().most_down <= 1);
}

/// Returns the voters without the first node.
fn other_voters(mesh: &Mesh) -> Vec<usize> {
    let status = mesh.json(0, "status").unwrap();
    let votes = |at: &usize| {
        status["voters"].as_array().unwrap().contains(&mesh.nodes[*at].name.clone().into())
    };
    (1..mesh.nodes.len()).filter(votes).collect()
}

#[test]
fn the_disks_of_two_of_three_voters_are_lost_one_after_the_other_and_nothing_else_is() {
    let mut mesh = Mesh::start(4, "1");
    mesh.deploy("v1");
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).code(0);
    let first_voters = other_voters(&mesh);
    assert_eq!(first_voters.len(), 2);
    for at in first_voters {
        let name = mesh.nodes[at].name.clone();
        mesh.kill(at);
        mesh.kill_service(at);
        mesh.renew_token(0, &[]); // the removal below withdraws the token of the old node
        mesh.wipe(at);
        wait("another one votes in its place", || {
            let voters = other_voters(&mesh);
            (voters.len() == 2 && !voters.contains(&at)).then_some(())
        });
        mesh.up(at);
        // A name is not an identity: the new node is admitted when the old one is no longer a member.
        let log = mesh.data_dir(at).join("log");
        wait("it is told that its name is taken", || {
            std::fs::read_to_string(&log)
                .ok()?
                .contains(&format!("another node is called {name}"))
                .then_some(())
        });
        mesh.cli(0, &["nodes", "remove", &name]).code(0);
        for permit in mesh.json(0, "permits").unwrap().as_array().unwrap() {
            if permit["node"] == name.as_str() {
                let id = permit["id"].as_str().unwrap();
                mesh.cli(
                    0,
                    &["rollout", "override", id, "--fenced", "--reason", "its disk is lost"],
                )
                .code(0);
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

/// The same happens with two servers and a witness when one server is dead: no other node can vote in its place.
#[test]
fn one_command_replaces_a_dead_server_under_its_name_where_every_node_votes() {
    let mut mesh = Mesh::start(3, "1");
    mesh.deploy("v1");
    let all_vote = |mesh: &Mesh| {
        wait("all three vote", || (other_voters(mesh).len() == 2).then_some(()));
    };
    all_vote(&mesh);
    let living = mesh.cli(0, &["nodes", "replace", "n3"]).code(2);
    assert!(living.stderr.contains("n3 is alive"), "{}", living.stderr);
    mesh.kill(2);
    mesh.kill_service(2);
    mesh.wipe(2);
    let replaced = wait("it is seen to be dead", || {
        let ended = mesh.cli(0, &["-o", "json", "nodes", "replace", "n3"]);
        (ended.code == 0).then_some(ended.stdout)
    });
    let replaced: serde_json::Value = serde_json::from_str(&replaced).unwrap();
    std::fs::write(mesh.data_dir(2).join("token"), replaced["token"].as_str().unwrap()).unwrap();
    mesh.up(2);
    all_vote(&mesh);
    mesh.deploy("v2");
    mesh.assert_version("v2");
}

#[test]
fn the_recovery_key_lets_another_server_take_the_place_of_a_lost_founder() {
    let mut mesh = Mesh::start(4, "1");
    mesh.deploy("v1");
    mesh.kill(0);
    mesh.kill_service(0);
    let refused = mesh.cli(1, &["token"]);
    assert!(refused.code == 2 && refused.stderr.contains("baton recover"), "{refused:?}");

    let mistyped = mesh.recovery_key.replacen(&mesh.recovery_key[..4], "AAAA", 1);
    let refused = run_with_input(&mut mesh.command(1, &["recover"]), &mistyped);
    assert!(refused.code == 2 && refused.stderr.contains("mistyped"), "{refused:?}");
    run_with_input(&mut mesh.command(1, &["recover"]), &mesh.recovery_key).code(0);
    mesh.kill(1);
    mesh.up(1);
    let name = mesh.nodes[0].name.clone();
    wait("the lost founder is removed", || {
        (mesh.cli(1, &["nodes", "remove", &name]).code == 0).then_some(())
    });
    let source = mesh.release("v2", "");
    mesh.cli(1, &["deploy", &source, "-g", "web", "--version", "v2"]).code(0);
    for at in 1..4 {
        assert_eq!(probe(mesh.nodes[at].service_port).as_deref(), Some("v2"));
    }
    a_new_server_gets_v2(&mut mesh, 1);
}

/// Adds a server, with a token of the node `at`.
fn a_new_server_gets_v2(mesh: &mut Mesh, at: usize) {
    mesh.renew_token(at, &[]);
    let new = mesh.grow();
    wait("the new server runs the release", || {
        (probe(mesh.nodes[new].service_port).as_deref() == Some("v2")).then_some(())
    });
}

/// The founder and one more of the three voters are lost. No rollout could ever go on.
#[test]
fn a_mesh_that_has_lost_the_majority_of_its_voters_goes_on_after_one_command() {
    let mut mesh = Mesh::start(4, "1");
    mesh.deploy("v1");
    let second = other_voters(&mesh)[0];
    let lost = [mesh.nodes[0].name.clone(), mesh.nodes[second].name.clone()];
    let left: Vec<_> = (1..4).filter(|at| *at != second).collect();
    for at in [0, second] {
        mesh.kill(at);
        mesh.kill_service(at);
    }
    let next = left[0];
    let prober = Prober::start(&[next, left[1]].map(|at| mesh.nodes[at].service_port));
    run_with_input(&mut mesh.command(next, &["recover"]), &mesh.recovery_key).code(0);
    mesh.kill(next);
    mesh.up(next);
    // Right after its start, the server still hears of the lost leader from another one.
    let asked = wait("the loss is noticed", || {
        let refused = mesh.cli(next, &["recover"]);
        (refused.code == 2 && refused.stderr.contains("--off")).then_some(refused.stderr)
    });
    let command = asked.rsplit("baton ").next().unwrap().trim().to_owned();
    assert!(lost.iter().all(|name| command.contains(&format!("--off {name}"))), "{asked}");
    let words: Vec<_> = command.split(' ').collect();
    mesh.cli(next, &words).code(0);

    let source = mesh.release("v2", "slow");
    mesh.cli(next, &["deploy", &source, "-g", "web", "--version", "v2"]).code(0);
    for at in &left {
        assert_eq!(probe(mesh.nodes[*at].service_port).as_deref(), Some("v2"));
    }
    let seen = prober.finish();
    assert!(seen.most_down <= 1, "{seen:?}");
    a_new_server_gets_v2(&mut mesh, next);
    wait("three voters", || {
        (mesh.json(next, "status")?["voters"].as_array()?.len() == 3).then_some(())
    });
    let audit = mesh.cli(next, &["audit"]).code(0).stdout;
    assert!(audit.contains("goes on as the only voter"), "{audit}");
}
