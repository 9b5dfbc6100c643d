//! What "run this version" means to jobs of the shared CI script while another rollout is under way.

use std::process::{Command, Stdio};

use baton_tests::binaries::{baton, run};
use baton_tests::mesh::wait;

use super::{new_key, start_remote_mesh};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../integrations/ci/deploy.sh");

fn job(key: &str, address: &str, version: &str) -> Command {
    let mut command = Command::new(SCRIPT);
    command.envs([("BATON_KEY", key), ("BATON_REMOTE", address), ("BATON_GROUP", "web")]);
    command.envs([
        ("BATON_VERSION", version),
        ("BATON_APPROVAL", "pause"),
        ("BATON_TIMEOUT", "3m"),
    ]);
    command.env("BATON_PROGRAM", baton());
    command
}

#[test]
fn only_the_same_key_takes_its_canary_back_by_a_pasted_commit() {
    let (mesh, address) = start_remote_mesh();
    let [ann, bob] = ["ann", "bob"].map(|name| new_key(&mesh, name, "web", "web"));
    let commit = "543fe8c0d1e2f3a4b5c6d7e8f9a0b1c2d3e4f5a6";
    let deploy = |version| {
        run(job(&ann, &address, version).env("BATON_DIRECTORY", mesh.release(version, "")))
    };
    deploy(commit).assert_code(0);
    mesh.cli(0, &["group", "set", "web", "--stages", "30,100", "--gates", "approval"])
        .assert_code(0);
    let log = deploy("v2").assert_code(0).stdout;
    assert!(log.contains("1 of 3") && log.contains("awaits an approval"), "{log}");

    run(&mut job(&bob, &address, commit)).assert_code(5);
    deploy(commit).assert_code(5);
    // The checkout has a directory with the name of the version.
    let checkout = tempfile::tempdir().unwrap();
    std::fs::create_dir(checkout.path().join("543fe8c")).unwrap();
    for _ in 0..2 {
        let log =
            run(job(&ann, &address, " 543fe8c ").current_dir(&checkout)).assert_code(0).stdout;
        assert!(log.contains(&format!("web runs {commit}")), "{log}");
        mesh.assert_version(commit);
    }
}

#[test]
fn queued_jobs_deploy_in_the_order_of_their_start() {
    let (mesh, address) = start_remote_mesh();
    let (key, logs) = (new_key(&mesh, "ci", "web", "web"), tempfile::tempdir().unwrap());
    mesh.deploy("v1");
    // The rollout of v2 stands still until all jobs wait.
    mesh.cli(0, &["group", "set", "web", "--stages", "30,100", "--gates", "approval"])
        .assert_code(0);
    mesh.cli(0, &["deploy", &mesh.release("v2", ""), "-g", "web", "--version", "v2"])
        .assert_code(4);
    let jobs = ["v3", "v4", "v5"].map(|version| {
        let log = logs.path().join(version);
        let mut command = job(&key, &address, version);
        command.env("BATON_QUEUE", "true").env("BATON_DIRECTORY", mesh.release(version, ""));
        let child =
            command.stdin(Stdio::null()).stdout(std::fs::File::create(&log).unwrap()).spawn();
        wait("the job waits", || {
            std::fs::read_to_string(&log).ok()?.contains("waits for its turn").then_some(())
        });
        (child.unwrap(), log)
    });
    mesh.cli(0, &["group", "set", "web", "--gates", "none"]).assert_code(0);
    mesh.cli(0, &["rollout", "promote", "-g", "web"]).assert_code(0);
    for (mut child, log) in jobs {
        assert!(child.wait().unwrap().success(), "{}", std::fs::read_to_string(log).unwrap());
    }
    mesh.assert_version("v5");
}
