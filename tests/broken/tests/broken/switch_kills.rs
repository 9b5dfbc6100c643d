//! Kills processes at the steps of a blue-green rollout. No user may reach green before its gate
//! has passed, and the rollout must finish.
//!
//! Each test kills at one step. With `BATON_ALL_STEPS=1`, it kills at every step.

use baton_tests::blue_green::versions_during;
use baton_tests::haproxy;
use baton_tests::load_test::LoadTest;
use baton_tests::mesh::{MeshOptions, wait};
use baton_tests::prober::{pid, probe};
use baton_tests::processes::kill_all;

/// Steps of one server, from its permit until blue has stopped.
const STEPS: [&str; 10] = [
    "Granted",
    "Begun",
    "BegunRecorded",
    "Started",
    "Prepared",
    "Closed",
    "Shifted",
    "Draining",
    "Drained",
    "Stopped",
];

/// Index of the node that freezes at the step.
const FROZEN_NODE: usize = 2;

/// Runs a rollout and calls `kill` at `step`, passing green's version. With `BATON_ALL_STEPS`, runs
/// one rollout for each step.
fn kill_at(step: &str, kill: impl Fn(&mut LoadTest, &str)) {
    let Some(program) = haproxy::find() else { return };
    let mut trial = LoadTest::start(
        &program,
        MeshOptions { nodes: 3, side_by_side: true, ..MeshOptions::default() },
    );
    let (dir, front) = (trial.mesh.dir().to_owned(), trial.balancer.haproxy.frontend_port);
    trial.mesh.add_config(
        1,
        &format!(
            "[gates.mark]\ncommand = ['sh', '-c', 'touch {}/$BATON_VERSION']\n",
            dir.display()
        ),
    );
    trial.mesh.run_line("group set web --strategy blue-green --gates mark --keep 0s", 0);
    let steps = if std::env::var_os("BATON_ALL_STEPS").is_some() { &STEPS[..] } else { &[step] };
    for step in steps {
        let is_unproven = |version: &str| version != "v1" && !dir.join(version).exists();
        let unproven = versions_during(front, is_unproven, || roll_out(&mut trial, step, &kill));
        assert!(unproven.is_empty(), "users have reached {unproven:?}");
    }
}

/// Rolls out a version that is named after the step.
fn roll_out(trial: &mut LoadTest, step: &str, kill: impl Fn(&mut LoadTest, &str)) {
    let mesh = &mut trial.mesh;
    mesh.kill_daemon(FROZEN_NODE);
    mesh.start_with_failpoint(FROZEN_NODE, step);
    mesh.settle();
    mesh.run_line(
        &format!("deploy {} -g web --version {step} --no-wait", mesh.release(step, "")),
        0,
    );
    wait(step, || mesh.is_frozen(FROZEN_NODE).then_some(()));
    kill(trial, step);
    let mesh = &trial.mesh;
    mesh.thaw(FROZEN_NODE);
    let view = wait("the rollout ends", || {
        mesh.json(0, "rollout show -g web")
            .filter(|view| view["over"] == true && view["version"] == step)
    });
    eprintln!("{step}: {}", view["phase"]);
    let version =
        view[if view["phase"] == "done" { "version" } else { "previous" }].as_str().unwrap();
    wait("one instance is left on each server", || {
        mesh.nodes.iter().all(|node| node.versions() == [version]).then_some(())
    });
}

fn kill_daemon(trial: &mut LoadTest, index: usize) {
    trial.mesh.kill_daemon(index);
    trial.mesh.start_daemon(index);
}

/// Kills the instance on the frozen node whose version `is_chosen` accepts. At the steps in
/// `absent_at`, no such instance exists.
fn kill_instance(
    trial: &LoadTest,
    step: &str,
    absent_at: &[&str],
    is_chosen: impl Fn(String) -> bool,
) {
    if absent_at.contains(&step) {
        return;
    }
    // An instance that has just started does not listen yet.
    let victim = wait("the instance answers", || {
        let mut ports = trial.mesh.nodes[FROZEN_NODE].ports();
        pid(ports.find(|port| probe(*port).is_some_and(&is_chosen))?)
    });
    kill_all(&[victim]);
}

#[test]
fn rollout_ends_if_daemon_is_killed() {
    kill_at("Shifted", |trial, _| kill_daemon(trial, FROZEN_NODE));
}

#[test]
fn rollout_ends_if_leader_is_killed() {
    kill_at("Shifted", |trial, _| {
        let leader = wait("a leader", || {
            trial.mesh.json(0, "status")?["leader"].as_str().map(str::to_owned)
        });
        match trial.mesh.nodes.iter().position(|node| node.name == leader) {
            Some(index) => kill_daemon(trial, index),
            None => {
                trial.balancer.kill_witness();
                trial.balancer.start_witness();
            }
        }
    });
}

#[test]
fn rollout_ends_if_haproxy_is_killed() {
    kill_at("Prepared", |trial, _| trial.balancer.haproxy.restart(&haproxy::find().unwrap()));
}

#[test]
fn rollout_ends_if_green_is_killed() {
    kill_at("Shifted", |trial, green| {
        kill_instance(trial, green, &STEPS[..3], |version| version == green)
    });
}

#[test]
fn rollout_ends_if_blue_is_killed() {
    kill_at("Prepared", |trial, green| {
        kill_instance(trial, green, &["Stopped"], |version| version != green)
    });
}
