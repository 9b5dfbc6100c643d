//! Progress output during a slow deployment.

use std::fs::{self, File};

use baton_tests::mesh::{TestMesh, wait};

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
        let names_it =
            |line: &str| line.starts_with("task migrate on n") && line.ends_with(" s so far");
        fs::read_to_string(&output).unwrap().lines().any(names_it).then_some(())
    });

    let advice =
        mesh.cli(0, &["deploy", &mesh.release("v3", ""), "-g", "web"]).assert_code(5).stderr;
    assert!(advice.contains("baton rollout show -g web --wait"), "{advice}");

    fs::write(end, "").unwrap();
    assert!(first.wait().unwrap().success());
    mesh.assert_version("v2");
}
