//! Freeze windows: periods in which a group accepts no new release.

use baton_tests::guide::exact_steps;
use baton_tests::mesh::TestMesh;

const GATES: &str = include_str!("../../steps/gates.txt");
const OPERATION: &str = include_str!("../../steps/operation.txt");

/// Two windows that cover the whole week.
const ALWAYS: &str = "Fri 15:00..Mon 08:00,Mon 08:00..Fri 15:00";

#[test]
fn freeze_window_blocks_new_releases_and_stages_but_not_rollbacks() {
    let mut mesh = TestMesh::start(2, "1");
    mesh.add_config(1, "[gates.errors]\ncommand = ['true']\n");
    let set = |options: &[&str]| mesh.cli(0, &[&["group", "set", "web"], options].concat());
    let rollout = |args: &[&str]| mesh.cli(0, &[&["rollout"], args, &["-g", "web"]].concat());
    let deploy = |version: &str, options: &[&str]| {
        let source = mesh.release(version, "");
        mesh.cli(0, &[&["deploy", &source, "-g", "web", "--version", version], options].concat())
    };
    mesh.deploy("v1");
    assert!(set(&["--freeze", "weekend"]).assert_code(2).stderr.contains("Fri 15:00..Mon 08:00"));
    assert!(set(&["--time-zone", "Berlin"]).assert_code(2).stderr.contains("list-timezones"));

    let [require_approval] = exact_steps(GATES, "By a person");
    require_approval.run_in_mesh(&mesh).assert_code(0);
    assert!(deploy("v2", &[]).assert_code(4).stdout.contains("baton rollout promote -g web"));
    let [freeze] = exact_steps(OPERATION, "Freeze windows");
    freeze.run_in_mesh(&mesh).assert_code(0);
    let status = mesh.cli(0, &["status"]).stdout;
    for window in ["Fri 15:00..Mon 08:00", "2030-12-24 00:00..2031-01-02 08:00"] {
        assert!(status.contains(&format!("{window} (Europe/Berlin)")), "{status}");
    }
    set(&["--gates", "none", "--freeze", ALWAYS, "--time-zone", "Europe/Berlin"]).assert_code(0);
    rollout(&["resume"]).assert_code(0);
    let paused = rollout(&["show", "--wait"]).assert_code(4).stdout;
    assert!(paused.contains("(Europe/Berlin) has begun"), "{paused}");
    rollout(&["promote"]).assert_code(0);
    rollout(&["show", "--wait"]).assert_code(0);

    assert!(deploy("v3", &[]).assert_code(8).stderr.contains("--ignore-freeze"));
    mesh.cli(1, &["plan", "v3", "-g", "web"]).assert_code(8);
    mesh.assert_version("v2");
    mesh.cli(0, &["rollback", "-g", "web"]).assert_code(0);
    mesh.assert_version("v1");
    deploy("v3", &["--ignore-freeze"]).assert_code(0);
    assert!(mesh.cli(0, &["audit"]).assert_code(0).stdout.contains("ignore freeze windows"));
    set(&["--freeze", "none"]).assert_code(0);
    mesh.deploy("v4");
}
