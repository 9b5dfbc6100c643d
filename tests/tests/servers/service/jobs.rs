//! Scheduled jobs. The shortest schedule is a minute, so each test has several jobs at once.

use std::time::{Duration, Instant};

use baton_tests::guide::{command, exact_steps};
use baton_tests::lab::Lab;
use serde_json::Value;

use super::{SCRATCH_DIR, assert_version, baton, deploy, json, start, web_servers};

const GUIDE: &str = include_str!("../../../steps/jobs.txt");

/// Returns the TOML table of a job that runs a shell script every minute.
fn job(name: &str, script: &str) -> String {
    format!(
        "[[job]]\nname = '{name}'\nschedule = '* * * * *'\ncommand = ['sh', '-c', '{script}']\n"
    )
}

/// Returns the lines that the jobs have written to a file, on all servers that are on.
fn written_lines(lab: &Lab, file: &str) -> Vec<String> {
    let on = web_servers(lab).filter(|it| it.is_on());
    let all: String =
        on.map(|server| server.shell(&format!("cat {SCRATCH_DIR}/{file}")).stdout).collect();
    let mut lines: Vec<_> = all.lines().map(str::to_owned).collect();
    lines.sort_unstable();
    lines
}

/// Waits until `server` shows a run of the job that is in `state` and was due later than `after`.
/// That may take a minute plus an election.
#[track_caller]
fn wait_for_run(lab: &Lab, server: &str, name: &str, (state, after): (&str, u64)) -> Value {
    let started = Instant::now();
    loop {
        let shown = json(&lab[server], &format!("job show {name} -g web")).unwrap_or_default();
        let is_match = |run: &&Value| run["state"] == state && due_time(run) > after;
        if let Some(run) = shown["runs"].as_array().and_then(|runs| runs.iter().rfind(is_match)) {
            return run.clone();
        }
        assert!(
            started.elapsed() < Duration::from_secs(150),
            "no run of {name} is {state}: {shown}"
        );
        std::thread::sleep(Duration::from_millis(500));
    }
}

fn due_time(run: &Value) -> u64 {
    run["due"]["at"].as_u64().unwrap()
}

#[test]
fn job_runs_on_one_server_as_the_service_user_and_a_failure_is_reported() {
    let Some(lab) = start(&["web1", "web2", "lb1"], "env_file = \"/etc/shop.env\"\n") else {
        return;
    };
    web_servers(&lab)
        .for_each(|web| web.put_file("/etc/shop.env", "PASSWORD=correct-horse-battery\n"));
    let report =
        format!("echo $(date +%H:%M) $(id -un) $(cat VERSION) $PASSWORD >>{SCRATCH_DIR}/report");
    let jobs = job("report", &report)
        + &job("broken", "echo no login with $PASSWORD; exit 3")
        + &job("hangs", "sleep 99")
        + "timeout = '2s'\n";
    deploy(&lab, "v1", &jobs, 0);
    wait_for_run(&lab, "lb1", "report", ("succeeded", 0));
    let failed = wait_for_run(&lab, "lb1", "broken", ("failed", 0));
    let killed = wait_for_run(&lab, "lb1", "hangs", ("interrupted", 0));
    let user = lab["web1"].output("systemctl show --value -p User baton-web");
    let written = written_lines(&lab, "report");
    let [line] = &written[..] else { panic!("{written:?}") };
    assert!(line.ends_with(&format!(" {} v1 correct-horse-battery", user.trim())), "{line}");
    let reason = failed["reason"].as_str().unwrap();
    assert!(reason.contains("exit code 3\nno login with") && !reason.contains("horse"), "{reason}");
    assert!(killed["reason"].as_str().unwrap().contains("timeout after 2s"), "{killed}");

    let [list, show] = exact_steps(GUIDE, "See what has run");
    let listed = list.run(&lab).assert_code(0).stdout;
    assert!(listed.contains("report") && listed.contains("succeeded"), "{listed}");
    let shown = show.run(&lab).assert_code(0).stdout;
    let (server, journal) = shown.rsplit_once(", on ").unwrap().1.split_once(": ").unwrap();
    lab[server].output(&format!("{} | grep 'job report of web v1'", journal.trim()));
    let status = lab["web1"].shell("baton status").stdout;
    assert!(
        status.contains("baton job show broken -g web") && !status.contains("All is well"),
        "{status}"
    );
    lab["web2"].wait_for("baton events | grep 'the job broken has failed on web'");

    baton(&lab, "group set web --jobs off", 0);
    lab["web1"].wait_for("baton status | grep 'All is well'");
    command(GUIDE, "baton group set web --time-zone").follow(&lab, 0);
    baton(&lab, "group set web --jobs on", 0);
    lab["web1"].wait_for("baton job list | grep -E 'report .* CES?T '");
}

#[test]
fn job_keeps_its_release_and_schedule_through_a_rollout_a_kill_and_a_power_cut() {
    let Some(lab) = start(&["web1", "web2", "web3"], "") else { return };
    let gate = format!("until test -e {SCRATCH_DIR}/go; do sleep 0.2; done");
    let jobs = job("tick", &format!("echo $(date +%s) $(cat VERSION) >>{SCRATCH_DIR}/ticks"))
        + &job(
            "long",
            &format!(
                "echo begin >>{SCRATCH_DIR}/long; {gate}; echo end $(cat VERSION) >>{SCRATCH_DIR}/long"
            ),
        );
    deploy(&lab, "v1", &jobs, 0);
    let long = wait_for_run(&lab, "web1", "long", ("running", 0));
    let (first, holder) = (due_time(&long), long["server"].as_str().unwrap());
    lab[holder].wait_for(&format!("test -e {SCRATCH_DIR}/long"));

    // The running job does not count against the cap, which is 1.
    deploy(&lab, "v2", &jobs, 0);
    assert_version(&lab, "v2");
    lab[holder].output("systemctl kill --kill-who=main --signal=KILL baton");
    let skipped = due_time(&wait_for_run(&lab, "web1", "long", ("skipped", first)));
    web_servers(&lab).for_each(|server| _ = server.output(&format!("touch {SCRATCH_DIR}/go")));
    assert_eq!(due_time(&wait_for_run(&lab, "web1", "long", ("succeeded", 0))), first);
    assert_eq!(written_lines(&lab, "long"), ["begin", "end v1"]);
    wait_for_run(&lab, "web1", "tick", ("succeeded", skipped - 1));
    let mut ticks = written_lines(&lab, "ticks");

    lab[holder].cut_power();
    let other = &web_servers(&lab).find(|it| it.name != holder).unwrap().name;
    let next = wait_for_run(&lab, other, "tick", ("succeeded", skipped));
    assert_eq!((due_time(&next), &next["version"]), (skipped + 60, &"v2".into()));
    ticks.extend(written_lines(&lab, "ticks"));
    ticks.sort_unstable();
    ticks.dedup();
    let minute = |line: &String| line.split(' ').next().unwrap().parse::<u64>().unwrap() / 60 * 60;
    let minutes: Vec<_> = ticks.iter().map(minute).collect();
    assert_eq!(minutes, Vec::from_iter((first..=skipped + 60).step_by(60)), "{ticks:?}");
}
