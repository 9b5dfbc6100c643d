//! Kills the container engine, its client or baton's daemon at each step of a rollout. Afterward,
//! exactly one container must run, with the right version.

use baton_tests::binaries::baton;
use baton_tests::lab::{Lab, LabServer};
use serde_json::Value;

/// Steps of one server, from the arrival of the image until its container is ready.
const STEPS: [&str; 7] =
    ["HalfLoaded", "Drained", "CurrentMoved", "UnitWritten", "RestartOrdered", "Started", "Ready"];

const RELEASE: &str =
    "service = 'shop'\n[container]\n[ready]\nhttp = 'http://127.0.0.1/'\ninterval = '300ms'\n";

/// Prints the number of containers that have a process, whatever the engine says.
const COUNT_CONTAINERS: &str = "ps -C serve -o pidns= | sort -u | wc -l";

/// Prints the id of the daemon's process.
const DAEMON_PID: &str = "systemctl show -P MainPID baton";

fn start(engine: &str) -> Option<Lab> {
    let lab = Lab::start(["web1"])?;
    let web = &lab["web1"];
    lab.install_baton();
    web.copy_file(&baton().with_file_name("baton-broken"), "/usr/bin/baton");
    web.put_file(
        "/etc/baton/node.toml",
        format!("[groups.web.container]\nengine = '{engine}'\nnetwork = 'host'\n"),
    );
    web.put_file("/root/baton.toml", RELEASE);
    web.start_engine(engine, false);
    lab.form_mesh();
    web.build_image(engine, "v0");
    web.output("baton group set web --min-healthy 1s --allow-downtime && baton deploy --image shop:v0 -g web");
    Some(lab)
}

/// Rolls out a version. At `step`, kills the processes whose ids the shell command `victims`
/// prints.
fn roll_out(web: &LabServer, version: &str, step: &str, victims: &str) {
    web.output(&format!("systemctl set-environment BATON_FAILPOINT={step} && systemctl restart baton && systemctl unset-environment BATON_FAILPOINT"));
    let deploy = format!("baton deploy --image shop:{version} -g web --no-wait");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            web.wait_for(&format!("baton rollout list -g web | grep -w {version} || {deploy}"))
        });
        web.wait_for(&format!("ps -o state= $({DAEMON_PID}) | grep T"));
        web.wait_for(&format!("kill -9 $({victims})"));
        web.shell("systemctl kill --kill-whom=main --signal=CONT baton");
    });
    web.wait_for(r#"baton rollout show -g web -o json | grep '"over": *true'"#);
}

fn kill_at_each_step(engine: &str, victims: &str) {
    let Some(lab) = start(engine) else { return };
    let web = &lab["web1"];
    for (number, step) in (1..).zip(STEPS) {
        let version = format!("v{number}");
        web.build_image(engine, &version);
        roll_out(web, &version, step, victims);
        let view: Value =
            serde_json::from_str(&web.output("baton rollout show -g web -o json")).unwrap();
        eprintln!("{victims} at {step}: {}", view["phase"]);
        let expected = match view["phase"].as_str() {
            Some("done") => &view["version"],
            Some("rolled-back") if victims != DAEMON_PID => &view["previous"],
            _ => panic!("{victims} at {step}: {view}"),
        };
        // After a late kill, systemd may still be restarting the container.
        web.wait_for(&format!("[ $(curl -sf -m 30 localhost) = {expected} ] && [ $({COUNT_CONTAINERS}) = 1 ] && [ $({engine} ps -aq | wc -l) = 1 ]"));
    }
}

/// Gives each kind of victim a server of its own, as these tests mostly wait.
fn kill_each(engine: &str, owner: &str) {
    std::thread::scope(|scope| {
        for victims in [format!("pidof {owner}"), format!("pidof {engine}"), DAEMON_PID.to_owned()]
        {
            scope.spawn(move || kill_at_each_step(engine, &victims));
        }
    });
}

#[test]
fn docker_runs_one_container_after_any_kill() {
    kill_each("docker", "dockerd");
}

/// A kill between the start of a container and Docker's record of it is too rare to wait for. The
/// test undoes the record instead.
#[test]
fn container_forgotten_by_docker_releases_its_port() {
    let Some(lab) = start("docker") else { return };
    let web = &lab["web1"];
    let old = web.output("pgrep --oldest --exact httpd");
    let forget =
        r#"sed -i 's/"Running":true/"Running":false/' /var/lib/docker/containers/*/config.v2.json"#;
    web.output(&format!("kill -STOP $(pidof dockerd) && {forget} && kill -9 $(pidof dockerd)"));
    web.wait_for(&format!(
        "! kill -0 {old} && curl -sf -m 30 localhost && [ $({COUNT_CONTAINERS}) = 1 ]"
    ));
}

/// podman has no daemon. A process `conmon` owns each container.
#[test]
fn podman_runs_one_container_after_any_kill() {
    kill_each("podman", "conmon");
}
