//! Progress output during a slow deployment.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use baton_tests::mesh::{TestMesh, wait};
use serde_json::Value;

#[test]
fn slow_task_is_reported_and_second_deploy_suggests_waiting() {
    let mesh = TestMesh::start(2, "1");
    mesh.deploy("v1");
    let [output, end] = ["output", "end"].map(|name| mesh.dir().join(name));
    let task = format!(
        "[[task]]\nname = 'migrate'\ncommand = ['sh', '-c', 'until [ -e {} ]; do sleep 0.1; done']\n",
        end.display()
    );
    let source = mesh.release_with_drain("v2", &task);
    let mut deploy = mesh.command(0, &["deploy", &source, "-g", "web", "--version", "v2"]);
    let mut first = deploy.stdout(File::create(&output).unwrap()).spawn().unwrap();
    wait("a line about the task", || {
        let names_it = |line: &str| line.starts_with("task migrate runs on n");
        fs::read_to_string(&output).unwrap().lines().any(names_it).then_some(())
    });

    let advice =
        mesh.cli(0, &["deploy", &mesh.release("v3", ""), "-g", "web"]).assert_code(5).stderr;
    assert!(advice.contains("baton rollout show -g web --wait"), "{advice}");

    fs::write(end, "").unwrap();
    assert!(first.wait().unwrap().success());
    mesh.assert_version("v2");
}

#[test]
fn deployment_says_that_it_proves_a_server_and_where_its_time_went() {
    let mesh = TestMesh::start(2, "1");
    mesh.deploy("v1");
    mesh.cli(0, &["group", "set", "web", "--min-healthy", "6s"]).assert_code(0);
    let arguments = ["deploy", &mesh.release("v2", ""), "-g", "web", "-o", "json"];
    let output =
        baton_tests::binaries::run(mesh.command(0, &arguments).env("BATON_PROGRESS", "text"));
    let output = output.assert_code(0);
    assert!(output.stderr.contains(" is ready; proving it for 6 s (--min-healthy)"), "{output:?}");
    let rollout: Value = serde_json::from_str(output.stdout.lines().last().unwrap()).unwrap();
    let phases = rollout["phases"].as_array().unwrap();
    assert!(phases.iter().any(|time| time["phase"] == "min-healthy"), "{rollout}");
    let total: f64 = phases.iter().map(|time| time["seconds"].as_f64().unwrap()).sum();
    assert!(output.stderr.contains(&format!("took {total:.1} s: ")), "{output:?}");
}

#[test]
fn bytes_sent_include_the_portions_of_a_large_file() {
    let (mesh, size) = (TestMesh::start(2, "1"), 128 << 20);
    let source = mesh.release("v1", "");
    let mut noise = File::open("/dev/urandom").unwrap().take(size);
    io::copy(&mut noise, &mut File::create(Path::new(&source).join("large")).unwrap()).unwrap();
    let arguments = ["deploy", &source, "-g", "web", "--version", "v1", "-o", "json"];
    let output = mesh.cli(0, &arguments).assert_code(0).stdout;
    let rollout: Value = serde_json::from_str(output.lines().last().unwrap()).unwrap();
    assert!(rollout["transfer"]["bytes_sent"].as_u64().unwrap() >= size, "{rollout}");

    let small =
        mesh.cli(0, &["deploy", &mesh.release("v2", ""), "-g", "web"]).assert_code(0).stdout;
    let line = small.lines().find(|line| line.starts_with("sent ")).unwrap();
    assert!(line.ends_with("B between the servers") && !line.contains("MiB"), "{line}");
}

#[test]
fn deployment_and_rollback_name_their_commits_and_lists_show_the_subject() {
    let mesh = TestMesh::start(1, "1");
    mesh.cli(0, &["group", "set", "web", "--allow-downtime"]).assert_code(0);
    let source = mesh.release("v1", "");
    let shell = |script: &str| {
        let commit = "commit() { git add .; git -c user.name=team -c user.email=a@b commit -qm \"$1\" --allow-empty; }";
        let script = format!("set -e; cd {source}; {commit}; {script}");
        baton_tests::binaries::run(&mut mesh.shell(0, &script)).assert_code(0).stdout
    };
    assert!(!shell("git init -q; commit First; baton deploy .").contains("brings"));
    let deployed = shell("commit 'Round prices'; commit 'Fix \u{1b}[2Jtax'; baton deploy .");
    let rolled_back = shell("baton rollback");
    for (output, heading) in [(deployed, "brings"), (rolled_back, "the rollback takes away")] {
        let list = output.split_once(&format!("{heading} 2 commits:\n")).expect(&output).1;
        let lines = Vec::from_iter(list.lines().take(2).map(|line| &line[15..]));
        assert_eq!(lines, ["Fix  [2Jtax (team)", "Round prices (team)"]);
    }
    for command in ["rollout list", "release list", "status", "events"] {
        let output = shell(&format!("baton {command}"));
        assert!(output.contains("First (team)"), "{output}");
    }
}
