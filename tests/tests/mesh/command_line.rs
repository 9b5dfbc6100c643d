//! Conventions that all commands share: consistent subcommands, an optional group name if there is
//! only one group, and the same view of the mesh's health.

use std::process::Command;

use baton_tests::binaries::run;
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::ports::free_port;

#[test]
fn group_name_is_optional_until_there_are_two_groups() {
    let mut mesh = TestMesh::start(2, "1");
    for version in ["v1", "v2"] {
        mesh.cli(0, &["deploy", &mesh.release(version, ""), "--version", version]).assert_code(0);
    }
    mesh.assert_version("v2");
    mesh.cli(0, &["rollback"]).assert_code(0);
    mesh.assert_version("v1");

    assert_eq!(mesh.json(0, "group show").unwrap()["name"], "web");
    assert_eq!(mesh.json(0, "server show n2").unwrap()["name"], "n2");
    let unknown = mesh.cli(0, &["server", "show", "n9"]).assert_code(2);
    assert!(unknown.stderr.contains("baton server list"), "{unknown:?}");
    assert_eq!(mesh.json(0, "follow list").unwrap(), serde_json::json!([]));
    assert_eq!(mesh.json(0, "release list").unwrap().as_array().unwrap().len(), 2);

    let pattern = mesh.cli(0, &["group", "set", "--persist", "*.db"]).assert_code(2);
    assert!(pattern.stderr.contains("persist has no patterns"), "{pattern:?}");

    mesh.add_config(1, "[groups.api]\n");
    wait("the second group", || (mesh.json(0, "group list")?.as_array()?.len() == 2).then_some(()));
    assert_eq!(mesh.json(0, "rollout show").unwrap()["group"], "web", "api has no rollout");
    let unnamed = mesh.cli(0, &["deploy", "v2"]).assert_code(2);
    assert!(unnamed.stderr.contains("-g: api, web"), "{unnamed:?}");
    mesh.assert_version("v1");
}

#[test]
fn plan_accepts_release_files_and_repositories_and_changes_nothing() {
    let mesh = TestMesh::start(2, "1");
    mesh.deploy("v1");
    let source = mesh.release("v2", "");
    let file = mesh.dir().join("v2.release");
    let file = file.to_str().unwrap();
    let sign = ["release", "sign", &source, "--version", "v2", "--to", file];
    let key = mesh.cli(0, &["key", "new", "ci", "--service", "web"]).assert_code(0).stdout;
    run(mesh.command(0, &sign).env("BATON_KEY", key.trim())).assert_code(0);
    let commit = "git init -q && git add . && git -c user.name=A -c user.email=a@example.org commit -qm First && git tag v2";
    run(mesh.shell(0, commit).current_dir(&source)).assert_code(0);

    let of_directory = mesh.json(0, &format!("plan {source}")).unwrap();
    assert_eq!(of_directory["restarts"], serde_json::json!(["n1", "n2"]));
    for what in [file, &format!("git+file://{source}#v2")] {
        let plan = mesh.json(0, &format!("plan {what} --no-wait --timeout 1m")).unwrap();
        assert_eq!(plan["restarts"], of_directory["restarts"], "{what}");
        assert!(
            plan["problems"].as_array().unwrap().iter().all(|it| it["blocks"] == false),
            "{plan}"
        );
    }
    assert_eq!(mesh.json(0, "release list").unwrap().as_array().unwrap().len(), 1);
    mesh.assert_version("v1");
}

#[test]
fn status_doctor_the_page_and_the_metrics_agree_on_whether_all_is_well() {
    let mut mesh = TestMesh::start(3, "1");
    let [page, metrics] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    mesh.add_keys(
        0,
        &format!("web_listen = '{page}'\nmetrics_listen = '{metrics}'\nweb_sign_in = false"),
    );
    mesh.deploy("v1");
    let get =
        |address: &str| run(Command::new("curl").args(["-sSf", address])).assert_code(0).stdout;
    let is_well = |mesh: &TestMesh| {
        [
            mesh.cli(0, &["status"]).stdout.contains("All is well"),
            get(&page).contains("All is well"),
            get(&format!("{metrics}/metrics"))
                .lines()
                .any(|line| line.starts_with("baton_problems") && line.ends_with(" 0")),
        ]
    };
    wait("all to be well", || (is_well(&mesh) == [true; 3]).then_some(()));

    mesh.kill_daemon(2);
    wait("a problem everywhere", || (is_well(&mesh) == [false; 3]).then_some(()));
    let doctor = mesh.cli(0, &["doctor"]).assert_code(4);
    assert!(doctor.stdout.contains("n3"), "{doctor:?}");

    mesh.start_daemon(2);
    wait("all to be well again", || (is_well(&mesh) == [true; 3]).then_some(()));
}
