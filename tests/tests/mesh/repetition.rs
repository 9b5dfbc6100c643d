//! Commands that are sent twice must have the same effect as if they were sent once.

use baton_tests::binaries::{ExitOutput, run, testd_binary};
use baton_tests::mesh::TestMesh;

use crate::remote::{new_key, start_remote_mesh};
use crate::settings::service_key_value;

fn run_shell(mesh: &TestMesh, line: &str) -> ExitOutput {
    eprintln!("$ {line}");
    run(mesh.shell(0, line).current_dir(mesh.dir()))
}

/// Writes a release that counts its starts, and does not start while the file `hold` exists.
fn put_release(mesh: &TestMesh, version: &str, more: &str) {
    let (source, dir, service) =
        (mesh.release(version, ""), mesh.dir().display(), testd_binary().display());
    let script = format!(
        "echo >>{dir}/starts; while [ -e {dir}/hold ]; do sleep 0.1; done; exec {service} $1"
    );
    let spec = "service = 'web'\nrun.command = ['sh', 'start', '${port}']\nrun.env = { MODE = 'production' }\n\
                ready = { http = 'http://127.0.0.1:${port}/ready', interval = '100ms', deadline = '5m' }\n";
    std::fs::write(format!("{source}/start"), script).unwrap();
    std::fs::write(format!("{source}/baton.toml"), format!("{spec}{more}")).unwrap();
}

#[test]
fn repeating_a_command_starts_only_one_rollout() {
    let (mesh, address) = start_remote_mesh();
    let remote =
        format!("BATON_KEY={} baton --remote {address}", new_key(&mesh, "ci", "web", "web"));
    ["v1", "v2", "v3", "v4", "other"].iter().for_each(|version| put_release(&mesh, version, ""));
    run_shell(&mesh, "baton group create web --servers n1,n2,n3").assert_code(0);
    mesh.settle();
    run_shell(&mesh, "baton deploy ./source-v1 --version v1 && echo KEY=b >variables")
        .assert_code(0);
    let rollouts = || {
        let listed = run_shell(&mesh, "baton rollout list -o json").assert_code(0).stdout;
        let listed: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap();
        Vec::from_iter(listed.iter().map(|rollout| rollout["id"].as_str().unwrap().to_owned()))
    };
    for (command, starts, version, key) in [
        ("baton deploy ./source-v2 --version v2", 3, "v2", None),
        ("baton rollback", 3, "v1", None),
        ("baton rollback --to v2", 3, "v2", None),
        ("baton deploy ./source-v3", 3, "v3", None),
        (&format!("{remote} deploy ./source-v4"), 3, "v4", None),
        (&format!("{remote} deploy ./source-v2 --queue"), 3, "v2", None),
        ("baton rollback", 3, "v4", None),
        ("baton restart", 3, "v4", None),
        ("baton restart --server n2", 1, "v4", None),
        ("printf a | baton env set KEY", 3, "v4", Some("a")),
        ("baton env import variables", 3, "v4", Some("b")),
        ("baton env undo", 3, "v4", Some("a")),
        ("baton env unset KEY", 3, "v4", None),
        ("baton group set web --var color=red", 3, "v4", None),
    ] {
        let before = rollouts();
        run_shell(&mesh, &format!("rm starts && touch hold && {command} --no-wait")).assert_code(0);
        // The repeated command waits for the rollout. A command with a different goal is rejected.
        run_shell(&mesh, &format!("{command} --timeout 1s")).assert_code(7);
        run_shell(&mesh, "baton deploy ./source-other").assert_code(5);
        if command.contains("rollback") {
            let shown = run_shell(&mesh, "baton rollout show -o json").stdout;
            assert!(
                !shown.contains("\"rollback\""),
                "the page offers to reverse a rollback: {shown}"
            );
        }
        run_shell(&mesh, "rm hold && baton rollout show --wait").assert_code(0);
        assert_eq!(rollouts()[1], before[0], "{command}");
        assert_eq!(std::fs::read(mesh.dir().join("starts")).unwrap().len(), starts, "{command}");
        mesh.assert_version(version);
        (0..3).for_each(|at| assert_eq!(service_key_value(&mesh, at).as_deref(), key, "{command}"));
    }
    run_shell(&mesh, "baton drain n3 && baton drain n3 && baton return n3").assert_code(0);
}

#[test]
fn rollout_paused_by_a_task_uses_a_corrected_variable() {
    let mesh = TestMesh::start(3, "1");
    run_shell(&mesh, "baton group create web --servers n1,n2,n3").assert_code(0);
    mesh.settle();
    for (version, retry) in [
        ("v1", "baton deploy ./source-v1 --version v1"),
        ("v2", "baton deploy ./source-v2 --version v2"),
        ("v3", "baton task again migrate && baton rollout show --wait"),
    ] {
        put_release(
            &mesh,
            version,
            "[[task]]\nname = 'migrate'\ncommand = ['sh', '-c', 'printenv KEY | grep -xf VERSION']\n",
        );
        run_shell(&mesh, &format!("baton deploy ./source-{version} --version {version}"))
            .assert_code(4);
        let output = run_shell(&mesh, &format!("printf {version} | baton env set KEY"))
            .assert_code(0)
            .stdout;
        assert!(output.contains(&format!("baton deploy {version} -g web")), "{output}");
        run_shell(&mesh, retry).assert_code(0);
        mesh.assert_version(version);
        (0..3).for_each(|at| assert_eq!(service_key_value(&mesh, at).as_deref(), Some(version)));
    }
    for command in [
        "echo MODE=development | baton env import --no-restart",
        "baton env list",
        "baton plan ./source-v3",
    ] {
        let output = run_shell(&mesh, &format!("{command} 2>&1")).assert_code(0).stdout;
        assert!(output.contains("MODE overrides that in baton.toml"), "{output}");
    }
}

#[test]
fn admins_who_change_different_keys_at_once_all_succeed() {
    let mesh = TestMesh::start(3, "1");
    let socket = mesh.data_dir(1).join("baton.sock");
    let post = |path: &str, body: &str| {
        let socket = socket.display();
        format!("curl -sSf --unix-socket {socket} --json '{body}' http://baton/v1/groups/web{path}")
    };
    let changes = [
        "baton group set web --soak 7s".to_owned(),
        "baton group set web --jobs off".to_owned(),
        "baton group create web --disposable /cache".to_owned(),
        post("", r#"{"change": {"watch_ms": 9000}}"#),
        post("/definition", r#"{"separate_files": true, "person": "ann"}"#),
    ];
    std::thread::scope(|threads| {
        for (index, line) in changes.iter().enumerate() {
            let mut command = mesh.shell(index % 3, line);
            threads.spawn(move || run(&mut command).assert_code(0));
        }
    });
    let keys = ["soak = \"7s\"", "jobs = false", "\"/cache\"", "watch = \"9s\"", "files = true"];
    baton_tests::mesh::wait("the document has all changes", || {
        let document = run_shell(&mesh, "baton group show web").assert_code(0).stdout;
        keys.iter().all(|key| document.contains(key)).then_some(())
    });
}
