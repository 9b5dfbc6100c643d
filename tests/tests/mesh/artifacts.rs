//! Plain files that are seeded from one node, and activated in stages.

use std::io::Write as _;

use baton_tests::binaries::run;
use baton_tests::mesh::{TestMesh, wait};
use serde_json::Value;

/// Logs its beginning and its end, and fails for a file that says `bad`.
const ACTIVATE: &str = "activate = 'cd $BATON_DIRECTORY; echo + $BATON_NODE $BATON_VERSION >>LOG; sleep 0.2; \
    echo - >>LOG; if grep -q bad model; then echo unknown tensor layout >&2; exit 1; fi'";

/// Adds a node to the group `models`, with its directory in `model-NUMBER`.
fn add_server(mesh: &mut TestMesh, settings: &str) {
    let directory = mesh.dir().join(format!("model-{}", mesh.nodes.len()));
    let settings = settings.replace("LOG", mesh.dir().join("log").to_str().unwrap());
    mesh.add_node_with(|data_dir| {
        let mut config = std::fs::File::options().append(true).open(data_dir.join("baton.toml"));
        writeln!(
            config.as_mut().unwrap(),
            "[groups.models]\ndirectory = {directory:?}\n{settings}"
        )
        .unwrap();
    });
}

/// Starts a mesh whose first node only seeds.
fn start(servers: usize, settings: &str) -> TestMesh {
    let mut mesh = TestMesh::start(1, "1");
    (0..servers).for_each(|_| add_server(&mut mesh, settings));
    wait("all members", || {
        let json = mesh.json(0, "group show models")?.to_string();
        json.contains(&format!("\"members\":{servers}")).then_some(())
    });
    mesh.settle();
    shell(&mesh, "baton group set models --min-healthy 500ms", 0);
    mesh
}

#[track_caller]
fn shell(mesh: &TestMesh, script: &str, code: i32) -> String {
    run(&mut mesh.shell(0, &format!("set -e; {{ {script}; }} 2>&1"))).assert_code(code).stdout
}

#[track_caller]
fn deploy(mesh: &TestMesh, version: &str, code: i32) -> String {
    let script =
        format!("printf {version} >model; baton deploy model -g models --version {version}");
    shell(mesh, &script, code)
}

/// Returns the largest number of activation commands that have run at once.
fn most_at_once(mesh: &TestMesh) -> i32 {
    let log = shell(mesh, "cat log", 0);
    let counts = log.lines().scan(0, |count, line| {
        *count += if line.starts_with('+') { 1 } else { -1 };
        Some(*count)
    });
    counts.max().unwrap()
}

#[test]
fn seeding_spreads_a_file_before_the_first_rollout_and_activates_nothing() {
    let mesh = start(2, ACTIVATE);
    let seed =
        "head -c 300000 /dev/urandom >model; baton release seed model -g models --wait -o json";
    let output = run(&mut mesh.shell(0, seed)).assert_code(0).stdout;
    let result: Value = serde_json::from_str(&output).unwrap();
    let servers = result["servers"].as_array().unwrap();
    assert_eq!(servers.len(), 2, "{result}");
    for server in servers {
        assert!(server["bytes_received"].as_u64().unwrap() >= 300_000, "{server}");
        assert!(server["seconds"].is_number() && server["state"] == "verified", "{server}");
    }
    shell(&mesh, "test ! -e log; test ! -e model-1/model", 0);

    let rejection = shell(&mesh, "baton release seed model -g web", 2);
    assert!(rejection.contains("--directory"), "{rejection}");
}

#[test]
fn failed_activation_rolls_back_and_a_new_server_activates_the_good_release() {
    let mut mesh = start(3, ACTIVATE);
    let mut output = deploy(&mesh, "v1", 0) + &deploy(&mesh, "bad", 3);
    assert!(output.contains("unknown tensor layout"), "{output}");
    assert_eq!(shell(&mesh, "cat model-?/model", 0), "v1v1v1");
    assert_eq!(shell(&mesh, "grep + log | cut -d' ' -f3 | xargs", 0), "v1 v1 v1 bad v1\n");

    add_server(&mut mesh, ACTIVATE);
    wait("the new server", || shell(&mesh, "cat log", 0).contains("n5 v1\n-").then_some(()));
    assert_eq!(most_at_once(&mesh), 1);

    output += &shell(&mesh, "baton rollout show -g models --wait", 0);
    for word in ["page", "port ", "balancer"] {
        assert!(!output.contains(word), "{word}: {output}");
    }
}

#[test]
fn slow_activation_survives_a_restart_of_the_daemon() {
    // Longer than the deadline of a plain release's probe.
    let activate = "activate = 'echo $BATON_VERSION >>LOG; test $BATON_VERSION = v1 || sleep 13'";
    let mut mesh = start(1, activate);
    shell(&mesh, "baton group set models --allow-downtime", 0);
    deploy(&mesh, "v1", 0);
    shell(&mesh, "printf v2 >model; baton deploy model -g models --version v2 --no-wait", 0);
    wait("the activation", || shell(&mesh, "cat log", 0).contains("v2").then_some(()));
    mesh.kill_daemon(1);
    mesh.start_daemon(1);
    shell(&mesh, "baton rollout show -g models --wait", 0);
    assert_eq!(shell(&mesh, "cat model-1/model", 0), "v2");
}

#[test]
fn first_deployment_ends_without_a_dead_server_and_names_it() {
    let mut mesh = start(4, "");
    mesh.kill_daemon(4);
    let output = deploy(&mesh, "v1", 0);
    assert!(output.contains("left out n5"), "{output}");
    mesh.start_daemon(4);
    wait("its release", || mesh.dir().join("model-4/model").exists().then_some(()));
}

#[test]
fn files_roll_back_if_after_ready_fails_only_for_the_new_release() {
    let hook = "hooks.after_ready = ['sh', '-c', '! grep -q bad $BATON_DIRECTORY/model']";
    let mesh = start(2, hook);
    deploy(&mesh, "v1", 0);
    let output = deploy(&mesh, "bad", 3);
    assert!(output.contains("after_ready failed"), "{output}");
    assert_eq!(shell(&mesh, "cat model-?/model", 0), "v1v1");
}

#[test]
fn twenty_servers_activate_under_the_cap_while_the_leader_is_killed() {
    let mut mesh = start(20, ACTIVATE);
    wait("five voters", || {
        (mesh.json(0, "status")?["voters"].as_array()?.len() == 5).then_some(())
    });
    shell(&mesh, "baton group set models --max-unavailable 3", 0);
    shell(
        &mesh,
        "printf v1 >model; touch log; baton deploy model -g models --version v1 --no-wait",
        0,
    );
    let count = |mesh: &TestMesh| {
        let log = std::fs::read_to_string(mesh.dir().join("log")).unwrap();
        let names = log.lines().filter_map(|line| line.split(' ').nth(1));
        std::collections::BTreeSet::from_iter(names).len()
    };
    let leader = mesh.leader();
    wait("some activations", || (count(&mesh) >= 7).then_some(()));
    mesh.kill_daemon(leader);
    mesh.start_daemon(leader);
    wait("most activations", || (count(&mesh) >= 14).then_some(()));
    wait("the rollout", || {
        (mesh.json(0, "rollout show -g models")?["phase"] == "done").then_some(())
    });
    assert_eq!(count(&mesh), 20);
    assert!(most_at_once(&mesh) <= 3, "{}", shell(&mesh, "cat log", 0));
}

#[test]
fn deployment_leaves_dead_servers_out_and_they_catch_up() {
    let mut mesh = start(6, ACTIVATE);
    shell(&mesh, "baton group set models --absent-after 10s", 0);
    deploy(&mesh, "v1", 0);
    let dead = [5, 6];
    dead.into_iter().for_each(|index| mesh.kill_daemon(index));
    for version in ["v2", "v3"] {
        let output = deploy(&mesh, version, 0);
        let last_lines = Vec::from_iter(output.lines().rev().take(2)).join("\n");
        assert!(["4 of 4", "n6", "n7"].iter().all(|it| last_lines.contains(it)), "{output}");
    }
    for index in dead {
        mesh.start_daemon(index);
        let file = mesh.dir().join(format!("model-{index}/model"));
        wait("it catches up", || std::fs::read_to_string(&file).ok().filter(|it| it == "v3"));
    }
    assert_eq!(most_at_once(&mesh), 1);
}

#[test]
fn rollback_command_and_button_finish_an_aborted_rollback() {
    let mesh = start(3, ACTIVATE);
    let shown = || shell(&mesh, "cat model-?/model", 0);
    let abort_after_the_first_server = |command: &str, version: &str| {
        let count = || shown().matches(version).count();
        let before = count();
        shell(&mesh, &format!("{command} -g models --no-wait"), 0);
        wait("the first server has switched", || (count() > before).then_some(()));
        shell(&mesh, "baton rollout abort -g models", 0);
    };
    deploy(&mesh, "v1", 0);
    deploy(&mesh, "v2", 0);
    shell(&mesh, "baton group set models --min-healthy 5s", 0);
    abort_after_the_first_server("baton rollback", "v1");
    let view = run(&mut mesh.shell(0, "baton rollout show -g models -o json")).stdout;
    let actions = &serde_json::from_str::<Value>(&view).unwrap()["actions"];
    assert_eq!(actions[0]["order"], "rollback", "{actions}");
    shell(
        &mesh,
        "baton group set models --min-healthy 0s --allow-unproven; baton rollback -g models",
        0,
    );
    assert_eq!(shown(), "v1v1v1");
}
