//! Tasks of releases, such as migrations: each runs once, on one server, before or after the
//! rollout.

use baton_tests::guide::exact_steps;
use baton_tests::lab::Lab;

use super::{SCRATCH_DIR, address, assert_version, baton, deploy, start, web_servers};

const GUIDE: &str = include_str!("../../../steps/tasks.txt");

/// Returns the TOML table of a task that runs a shell script.
fn task(name: &str, when: &str, script: &str) -> String {
    format!("[[task]]\nname = '{name}'\nwhen = '{when}'\ncommand = ['sh', '-c', '{script}']\n")
}

/// Returns a script that adds a line to the ledger of its server. The servers of a lab share one
/// clock.
fn append_script(line: &str) -> String {
    format!("echo $(date +%s%N) {line} >>{SCRATCH_DIR}/ledger")
}

/// Returns the lines of all ledgers, in the order in which they were written.
fn ledger(lab: &Lab) -> Vec<String> {
    let all: String = web_servers(lab)
        .map(|server| server.shell(&format!("cat {SCRATCH_DIR}/ledger")).stdout)
        .collect();
    let mut lines: Vec<_> = all.lines().filter_map(|line| line.split_once(' ')).collect();
    lines.sort_unstable();
    lines.into_iter().map(|(_, line)| line.to_owned()).collect()
}

#[test]
fn tasks_run_once_before_and_after_a_rollout_also_on_the_first_deployment() {
    let Some(lab) = start(&["web1", "web2"], "") else { return };
    let tasks = task("migrate", "before", &append_script("$BATON_VERSION migrate"))
        + &task("clean", "after", &append_script("$BATON_VERSION clean"));
    let key = baton(&lab, "key new web2 --all-groups", 0).stdout;
    lab["web2"].put_file("/root/key", key);
    lab["web2"].output("baton key use <key");
    for version in ["v1", "v2"] {
        deploy(&lab, version, &tasks, 0);
        assert_version(&lab, version);
        // A pipeline that is run again must not repeat the tasks.
        lab["web2"].output(&format!("baton deploy {version} -g web"));
    }
    baton(&lab, "rollback -g web --to v1", 0);
    assert_eq!(ledger(&lab), ["v1 migrate", "v1 clean", "v2 migrate", "v2 clean"]);
    let audit = lab["web2"].output("baton audit");
    assert!(audit.contains("task migrate of web: succeeded"), "{audit}");
    check_rollout_waits_for_task(&lab);
}

fn check_rollout_waits_for_task(lab: &Lab) {
    // The task fails unless every server still answers with the old version.
    let pages: Vec<_> =
        web_servers(lab).map(|it| format!("http://{}/ready", address(it))).collect();
    let script = format!("sleep 2; test $(curl -s {}) = v1v1", pages.join(" "));
    deploy(lab, "v3", &task("check", "before", &script), 0);
    assert_version(lab, "v3");
}

#[test]
fn failed_task_pauses_the_rollout_until_an_admin_decides() {
    let Some(lab) = start(&["web1", "web2"], "") else { return };
    deploy(&lab, "v1", "", 0);
    let cause = |how: &str| {
        web_servers(&lab)
            .for_each(|server| _ = server.output(&format!("{how} {SCRATCH_DIR}/cause")))
    };
    let migrate = task(
        "migrate",
        "before",
        &format!("{}; ! test -e {SCRATCH_DIR}/cause", append_script("migrate")),
    );
    let fail = |version| deploy(&lab, version, &migrate, 4);
    cause("touch");
    let output = fail("v2");
    assert!(output.contains("the task migrate has failed: exit code 1"), "{output}");
    assert!(output.contains("baton task again migrate -g web"), "{output}");
    let rejected = baton(&lab, "rollout resume -g web", 2).stderr;
    assert!(rejected.contains("baton task done migrate -g web"), "{rejected}");
    assert_version(&lab, "v1");
    assert_eq!(ledger(&lab), ["migrate"]);

    let [again, done, abort] = exact_steps(GUIDE, "If a task fails");
    let end = "rollout show -g web --wait";
    cause("rm");
    again.follow(&lab, 0);
    baton(&lab, end, 0);
    assert_version(&lab, "v2");
    assert_eq!(ledger(&lab), ["migrate", "migrate"]);

    cause("touch");
    fail("v3");
    abort.follow(&lab, 0);
    baton(&lab, end, 1);
    assert_version(&lab, "v2");
    let history = baton(&lab, "rollout list -g web", 0).stdout;
    assert!(history.contains("after the task migrate had failed"), "{history}");

    fail("v4");
    done.follow(&lab, 0);
    baton(&lab, end, 0);
    assert_version(&lab, "v4");
    assert_eq!(ledger(&lab), ["migrate"; 4], "only `task again` repeats a task");
}

#[test]
fn a_failed_task_shows_its_error_although_much_output_follows() {
    let Some(lab) = start(&["web1"], "") else { return };
    let script = "echo aborted >&2; echo no column price >&2; seq -f 'from line %g' 30 >&2; sleep 1; seq -f 'migrated %g' 50; exit 1";
    let task = format!("[[task]]\nname = 'migrate'\ncommand = ['sh', '-c', \"{script}\"]");
    let output = deploy(&lab, "v1", &task, 4);
    assert!(
        ["no column price", "from line 30", "migrated 50"].iter().all(|it| output.contains(it)),
        "{output}"
    );
    let (_, more) = output.split_once("All its lines: ").expect(&output);
    assert!(lab["web1"].output(more.lines().next().unwrap()).contains("from line 15"));
}
