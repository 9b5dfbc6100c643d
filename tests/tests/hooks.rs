//! Commands of the administrator at the steps of a restart.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fs;

use baton_tests::mesh::{Mesh, wait};
use baton_tests::prober::pid;

#[test]
fn hooks_run_at_each_step_and_one_that_fails_holds_up_its_step() {
    let mut mesh = Mesh::start(2, "1");
    let dir = mesh.dir().to_owned();
    let deploy = |mesh: &Mesh, version: &str, options: &[&str]| {
        let source = mesh.release_with(version, "[drain]\ntimeout = \"4s\"\n");
        mesh.cli(0, &[&["deploy", &source, "-g", "web", "--version", version], options].concat())
    };
    deploy(&mesh, "v1", &[]).code(0);
    // Each hook notes its call, and then runs the file with its name, if there is one.
    let script = format!(
        "cd {}; echo $BATON_HOOK $BATON_NODE $BATON_GROUP $BATON_VERSION $(cat $BATON_RELEASE_DIR/VERSION) >>calls; \
         [ ! -e $BATON_HOOK ] || . ./$BATON_HOOK",
        dir.display()
    );
    let hooks = ["before_drain", "before_start", "after_ready"]
        .map(|hook| format!("{hook} = ['sh', '-c', '{script}']\n"));
    mesh.add_config(1, &format!("[groups.web.hooks]\ntimeout = '2s'\n{}", hooks.concat()));
    wait("the first hook", || fs::metadata(dir.join("calls")).ok());

    fs::write(
        dir.join("after_ready"),
        "[ $BATON_VERSION = v1 ] || { echo hello; echo no route; exit 7; }",
    )
    .unwrap();
    deploy(&mesh, "v2", &["--no-wait"]).code(0);
    let reason = mesh.obstacle(0);
    assert!(reason.contains("the hook after_ready failed: exit code 7: no route"), "{reason}");
    assert!(fs::read_to_string(mesh.data_dir(1).join("log")).unwrap().contains("hello"));
    fs::remove_file(dir.join("after_ready")).unwrap();
    mesh.cli(0, &["rollout", "status", "-g", "web", "--wait"]).code(0);
    let calls = fs::read_to_string(dir.join("calls")).unwrap();
    let restart = "after_ready n2 web v1 v1\nbefore_drain n2 web v1 v1\nbefore_start n2 web v2 v2\nafter_ready n2 web v2 v2\n";
    assert!(calls.contains(restart), "{calls}");

    fs::write(dir.join("before_start"), "[ $BATON_VERSION = v2 ]").unwrap();
    let said = deploy(&mesh, "v3", &[]).code(3).stdout;
    assert!(said.contains("the hook before_start failed: exit code 1"), "{said}");

    let process = pid(mesh.nodes[1].service_port).unwrap();
    fs::write(dir.join("before_drain"), "sleep 60").unwrap();
    let said = deploy(&mesh, "v4", &[]).code(3).stdout;
    assert!(said.contains("the hook before_drain failed: killed after 2s"), "{said}");
    assert_eq!(pid(mesh.nodes[1].service_port), Some(process), "the service was stopped");
    mesh.assert_version("v2");
}
