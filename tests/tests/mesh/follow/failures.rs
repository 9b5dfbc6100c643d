//! Failures that `baton follow` must handle: expired tokens, stalled requests, renamed repositories
//! and rewritten history.

use std::time::Duration;

use baton_tests::github::{ENTERPRISE, FakeGithub};
use baton_tests::mesh::{TestMesh, wait};

use super::{
    COMMIT, Follower, Sources, give_second_server_a_release_key, pack, token_file, wait_for_version,
};

/// Private repository on a GitHub Enterprise, which git and baton reach through a proxy.
struct HostedRepository {
    sources: Sources,
    api: FakeGithub,
    variables: [(&'static str, String); 5],
}

impl HostedRepository {
    fn new(mesh: &TestMesh) -> Self {
        mesh.cli(0, &["group", "set", "web", "--allow-downtime"]).assert_code(0);
        let mut api = FakeGithub::start();
        Self { sources: Sources::new(mesh), variables: api.host_repositories(mesh.dir()), api }
    }

    fn follow(&self, mesh: &TestMesh, at: usize) -> Follower {
        let source = format!("git+https://{ENTERPRISE}/acme/shop.git#main");
        let api = format!("https://{ENTERPRISE}/api/v3");
        let mut command = mesh.command(at, &["follow", &source, "--api", &api, "--every", "1s"]);
        Follower::spawn(mesh, at, command.envs(self.variables.clone()))
    }

    /// Waits until GitHub shows this state for a commit, and returns its description.
    #[track_caller]
    fn wait_for_state(&self, commit: &str, expected: &str) -> String {
        wait(expected, || {
            Some(self.api.wait_for_final_status(commit)).filter(|(state, _)| state == expected)
        })
        .1
    }
}

#[track_caller]
fn await_status(mesh: &TestMesh, text: &str) {
    wait(text, || mesh.cli(0, &["status"]).stdout.contains(text).then_some(()));
}

#[track_caller]
fn await_log(mesh: &TestMesh, text: &str) {
    let log = mesh.dir().join("follower-0");
    wait(text, || std::fs::read_to_string(&log).ok()?.contains(text).then_some(()));
}

/// Returns the commits of the group's rollouts, the latest first.
fn history(mesh: &TestMesh) -> Vec<String> {
    let past = mesh.json(0, "rollout list -g web").unwrap();
    past.as_array()
        .unwrap()
        .iter()
        .map(|rollout| rollout["commit"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn deployment_gets_its_status_after_a_restart_of_the_follower() {
    let mesh = TestMesh::start(1, "1");
    let hosted = HostedRepository::new(&mesh);
    let follower = hosted.follow(&mesh, 0);
    hosted.sources.push("1", "");
    wait("the first result", || (hosted.api.ended_deployments() == 1).then_some(()));
    mesh.cli(0, &["group", "set", "web", "--watch", "1h"]).assert_code(0);
    hosted.sources.push("2", "");
    wait("the second deployment", || (hosted.api.deployments() == 2).then_some(()));
    drop(follower);
    let _follower = hosted.follow(&mesh, 0);
    wait("the watch", || (mesh.cli(0, &["rollout", "promote"]).code == 0).then_some(()));
    wait("the second result", || (hosted.api.ended_deployments() == 2).then_some(()));
    assert_eq!(hosted.api.deployments(), 2);
}

#[test]
fn expired_token_is_reported_and_a_new_one_needs_no_restart() {
    let mesh = TestMesh::start(1, "1");
    let hosted = HostedRepository::new(&mesh);
    let advice = format!("it has expired; write a new one to {}", token_file(&mesh).display());
    let follower = hosted.follow(&mesh, 0);
    hosted.sources.push("1", "");
    // A report sent with the expired token would delay the next ones for a minute.
    wait("the last report", || (hosted.api.ended_deployments() == 1).then_some(()));
    hosted.api.renew_token("second");
    let commit = hosted.sources.push("2", "");
    await_status(&mesh, &advice);
    std::fs::write(token_file(&mesh), "second\n").unwrap();
    hosted.wait_for_state(&commit, "success");
    wait_for_version(&mesh, "2");
    drop(follower);

    let options = ["--releases", "--asset", "shop-*.tar.gz", "--every", "1s"];
    hosted.api.renew_token("third");
    hosted.api.publish("v3", COMMIT);
    hosted.api.attach(&pack(&mesh, "3", ""));
    let _follower = Follower::start_for_ref("", &mesh, 0, &hosted.api, &options);
    await_log(&mesh, &advice);
    std::fs::write(token_file(&mesh), "third\n").unwrap();
    wait_for_version(&mesh, "3");
}

#[test]
fn the_token_reaches_a_private_submodule() {
    let mesh = TestMesh::start(1, "1");
    let hosted = HostedRepository::new(&mesh);
    let (sources, library) = (&hosted.sources, mesh.dir().join("acme/library.git"));
    sources.push("from the library", "");
    sources.git(&["clone", "--quiet", "--bare", ".", library.to_str().unwrap()]);
    sources.git(&["-c", "protocol.file.allow=always", "submodule", "add", "../library.git"]);
    sources.git(&["rm", "--quiet", "VERSION"]);
    std::os::unix::fs::symlink("library/VERSION", sources.work.join("VERSION")).unwrap();
    sources.git(&["add", "."]);
    sources.git(&["commit", "--quiet", "--message", "Add the library"]);
    sources.git(&["push", "--quiet", "origin", "main"]);
    let _follower = hosted.follow(&mesh, 0);
    wait_for_version(&mesh, "from the library");
}

#[test]
fn stalled_git_request_times_out_and_is_logged() {
    let mesh = TestMesh::start(1, "1");
    let hosted = HostedRepository::new(&mesh);
    hosted.sources.push("1", "");
    hosted.api.stall("command=ls-refs");
    let _follower = hosted.follow(&mesh, 0);
    await_log(&mesh, "shop.git: no answer within 30 s");
    wait_for_version(&mesh, "1");
    assert!(hosted.api.is_stalling());
}

#[test]
fn reports_reach_a_repository_that_was_renamed() {
    let mesh = TestMesh::start(1, "1");
    let hosted = HostedRepository::new(&mesh);
    hosted.api.rename();
    let commit = hosted.sources.push("1", "");
    let _follower = hosted.follow(&mesh, 0);
    hosted.wait_for_state(&commit, "success");
    assert_eq!(hosted.api.deployments(), 1);
}

#[test]
fn a_failure_whose_last_lines_have_an_emoji_reaches_github() {
    let mesh = TestMesh::start(1, "1");
    let hosted = HostedRepository::new(&mesh);
    let good = hosted.sources.push("1", "");
    let _follower = hosted.follow(&mesh, 0);
    hosted.wait_for_state(&good, "success");
    let failing = "service = 'web'\n[run]\ncommand = ['sh', '-c', 'echo \u{1f4a5} no database; exit 1']\n\
                   [ready]\nhttp = 'http://127.0.0.1:${port}/ready'\ndeadline = '4s'\n";
    std::fs::write(hosted.sources.work.join("baton.toml"), failing).unwrap();
    let description = hosted.wait_for_state(&hosted.sources.push("2", ""), "failure");
    assert!(description.contains("\u{fffd} no database"), "{description}");
}

#[test]
fn a_report_waits_out_a_secondary_rate_limit() {
    let mesh = TestMesh::start(1, "1");
    let hosted = HostedRepository::new(&mesh);
    hosted.api.limit_for(Duration::from_secs(600));
    let commit = hosted.sources.push("1", "");
    let _follower = hosted.follow(&mesh, 0);
    wait_for_version(&mesh, "1");
    await_log(&mesh, "success: web runs");
    wait("a report meets the limit", || (hosted.api.rate_limited_count() > 0).then_some(()));
    hosted.api.limit_for(Duration::ZERO);
    let lifted = std::time::Instant::now();
    assert!(hosted.api.rate_limited_count() <= 2, "one request a minute");
    while hosted.api.deployments() == 0 && lifted.elapsed() < Duration::from_secs(60) {
        std::thread::sleep(Duration::from_millis(250));
    }
    hosted.wait_for_state(&commit, "success");
    assert_eq!(hosted.api.deployments(), 1);
}

#[test]
fn force_push_deploys_the_earlier_commit_and_manual_rollback_stays() {
    let mesh = TestMesh::start(1, "1");
    let hosted = HostedRepository::new(&mesh);
    let (sources, old) = (&hosted.sources, hosted.sources.push("old", ""));
    let _follower = hosted.follow(&mesh, 0);
    hosted.wait_for_state(&old, "success");
    let new = sources.push("new", "");
    hosted.wait_for_state(&new, "success");
    sources.git(&["push", "--quiet", "--force", "origin", &format!("{old}:main")]);
    wait_for_version(&mesh, "old");
    wait("a third deployment on GitHub", || (hosted.api.deployments() == 3).then_some(()));
    assert_eq!(hosted.wait_for_state(&old, "success"), format!("web runs {}", &old[..12]));

    mesh.cli(0, &["rollback", "-g", "web", "--to", &new[..12]]).assert_code(0);
    let description = hosted.wait_for_state(&old, "error");
    assert!(
        description.starts_with(&format!("web has gone on to {}", &new[..12])),
        "{description}"
    );
    assert_eq!(history(&mesh), [&*new, &old, &new, &old]);
}

#[test]
fn slow_build_shows_in_status_and_does_not_replace_a_later_push() {
    let mut mesh = TestMesh::start(2, "1");
    give_second_server_a_release_key(&mut mesh);
    let hosted = HostedRepository::new(&mesh);
    let old = hosted.sources.push("old", "");
    hosted.api.stall("command=fetch");
    let _slow = hosted.follow(&mesh, 0);
    await_status(&mesh, &format!("commit {old} is being fetched and built"));
    wait("the fetch stalls", || hosted.api.is_stalling().then_some(()));
    let new = hosted.sources.push("new", "");
    let _fast = hosted.follow(&mesh, 1);
    hosted.wait_for_state(&new, "success");

    hosted.api.resume();
    await_log(&mesh, &format!("commit {new}: "));
    assert_eq!(history(&mesh), [new]);
    assert_eq!(mesh.json(0, "release list").unwrap().as_array().unwrap().len(), 2);
}
