//! Times at which a group takes no new release.

use baton_tests::guide::exact_steps;
use baton_tests::mesh::Mesh;

const GATES: &str = include_str!("../../steps/gates.txt");
const OPERATION: &str = include_str!("../../steps/operation.txt");

/// Two windows that cover the whole week.
const ALWAYS: &str = "Fri 15:00..Mon 08:00,Mon 08:00..Fri 15:00";

#[test]
fn a_freeze_window_holds_back_new_releases_and_stages_but_not_the_way_back() {
    let mut mesh = Mesh::start(2, "1");
    mesh.add_config(1, "[gates.errors]\ncommand = ['true']\n");
    let set = |options: &[&str]| mesh.cli(0, &[&["group", "set", "web"], options].concat());
    let rollout = |words: &[&str]| mesh.cli(0, &[&["rollout"], words, &["-g", "web"]].concat());
    let deploy = |version: &str, options: &[&str]| {
        let source = mesh.release(version, "");
        mesh.cli(0, &[&["deploy", &source, "-g", "web", "--version", version], options].concat())
    };
    mesh.deploy("v1");
    assert!(set(&["--freeze", "weekend"]).code(2).stderr.contains("Fri 15:00..Mon 08:00"));
    assert!(set(&["--time-zone", "Berlin"]).code(2).stderr.contains("list-timezones"));

    let [ask_a_person] = exact_steps(GATES, "By a person");
    ask_a_person.run_in(&mesh).code(0);
    assert!(deploy("v2", &[]).code(4).stdout.contains("baton rollout promote -g web"));
    let [freeze] = exact_steps(OPERATION, "Freeze windows");
    freeze.run_in(&mesh).code(0);
    let status = mesh.cli(0, &["status"]).stdout;
    for window in ["Fri 15:00..Mon 08:00", "2030-12-24 00:00..2031-01-02 08:00"] {
        assert!(status.contains(&format!("{window} (Europe/Berlin)")), "{status}");
    }
    set(&["--gates", "none", "--freeze", ALWAYS, "--time-zone", "Europe/Berlin"]).code(0);
    rollout(&["resume"]).code(0);
    let paused = rollout(&["status", "--wait"]).code(4).stdout;
    assert!(paused.contains("(Europe/Berlin) has begun"), "{paused}");
    rollout(&["promote"]).code(0);
    rollout(&["status", "--wait"]).code(0);

    assert!(deploy("v3", &[]).code(8).stderr.contains("--ignore-freeze"));
    mesh.cli(1, &["plan", "v3", "-g", "web"]).code(8);
    mesh.assert_version("v2");
    rollout(&["rollback"]).code(0);
    mesh.assert_version("v1");
    deploy("v3", &["--ignore-freeze"]).code(0);
    assert!(mesh.cli(0, &["audit"]).code(0).stdout.contains("ignore freeze windows"));
    set(&["--freeze", "none"]).code(0);
    mesh.deploy("v4");
}
