//! Commands that are sent twice.

use baton_tests::mesh::Mesh;
use baton_tests::programs::{Ended, run, service};

use crate::remote::{new_key, open_mesh};
use crate::settings::value;

fn typed(mesh: &Mesh, line: &str) -> Ended {
    eprintln!("$ {line}");
    run(mesh.shell(0, line).current_dir(mesh.dir()))
}

/// Writes a release that counts its starts, and does not start while the file `hold` exists.
fn put_release(mesh: &Mesh, version: &str, more: &str) {
    let (source, dir, service) =
        (mesh.release(version, ""), mesh.dir().display(), service().display());
    let script = format!(
        "echo >>{dir}/starts; while [ -e {dir}/hold ]; do sleep 0.1; done; exec {service} $1"
    );
    let spec = "service = 'web'\nrun.command = ['sh', 'start', '${port}']\nrun.env = { MODE = 'production' }\n\
                ready = { http = 'http://127.0.0.1:${port}/ready', interval = '100ms', deadline = '5m' }\n";
    std::fs::write(format!("{source}/start"), script).unwrap();
    std::fs::write(format!("{source}/baton.toml"), format!("{spec}{more}")).unwrap();
}

#[test]
fn each_command_that_starts_a_rollout_ends_as_if_it_was_sent_once() {
    let (mesh, address) = open_mesh();
    let remote =
        format!("BATON_KEY={} baton --remote {address}", new_key(&mesh, "ci", "web", "web"));
    ["v1", "v2", "v3", "v4", "other"].iter().for_each(|version| put_release(&mesh, version, ""));
    typed(&mesh, "baton group create web --servers n1,n2,n3").code(0);
    mesh.settle();
    typed(&mesh, "baton deploy ./source-v1 --version v1 && echo KEY=b >variables").code(0);
    let rollouts = || {
        let listed = typed(&mesh, "baton rollout list -o json").code(0).stdout;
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
        typed(&mesh, &format!("rm starts && touch hold && {command} --no-wait")).code(0);
        // The second command waits for the rollout, and one with another goal is refused.
        typed(&mesh, &format!("{command} --timeout 1s")).code(7);
        typed(&mesh, "baton deploy ./source-other").code(5);
        if command.contains("rollback") {
            let shown = typed(&mesh, "baton rollout show -o json").stdout;
            assert!(
                !shown.contains("\"rollback\""),
                "the page offers to reverse a rollback: {shown}"
            );
        }
        typed(&mesh, "rm hold && baton rollout show --wait").code(0);
        assert_eq!(rollouts()[1], before[0], "{command}");
        assert_eq!(std::fs::read(mesh.dir().join("starts")).unwrap().len(), starts, "{command}");
        mesh.assert_version(version);
        (0..3).for_each(|at| assert_eq!(value(&mesh, at).as_deref(), key, "{command}"));
    }
    typed(&mesh, "baton drain n3 && baton drain n3 && baton return n3").code(0);
}

#[test]
fn a_rollout_that_a_task_has_paused_takes_a_corrected_variable() {
    let mesh = Mesh::start(3, "1");
    typed(&mesh, "baton group create web --servers n1,n2,n3").code(0);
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
        typed(&mesh, &format!("baton deploy ./source-{version} --version {version}")).code(4);
        let said = typed(&mesh, &format!("printf {version} | baton env set KEY")).code(0).stdout;
        assert!(said.contains(&format!("baton deploy {version} -g web")), "{said}");
        typed(&mesh, retry).code(0);
        mesh.assert_version(version);
        (0..3).for_each(|at| assert_eq!(value(&mesh, at).as_deref(), Some(version)));
    }
    for command in [
        "echo MODE=development | baton env import --no-restart",
        "baton env list",
        "baton plan ./source-v3",
    ] {
        let said = typed(&mesh, &format!("{command} 2>&1")).code(0).stdout;
        assert!(said.contains("MODE overrides that in baton.toml"), "{said}");
    }
}
