//! Tests of services as real processes: which processes survive, which are stopped, and what is
//! reported about them.
//!
//! The shim is the example `shim`, which `cargo test -p baton-node` builds before these tests run.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_base::id::ReleaseId;
use baton_service::shim::ProcessIdentity;
use baton_service::shim::client::{ServiceHandle, ShimCommand, ShimError, ShimUpdate};
use baton_service::shim::message::{
    Containment, ExitReport, LAST_LINES, ProcessExit, ShimRejection, ShimServiceState, ShimStatus,
    StartParams,
};
use rustix::process::{Pid, Signal, kill_process};

const SIGTERM: i32 = 15;
const SECOND: Duration = Duration::from_secs(1);

/// Directory and handle of a service. On drop, even in a failing test, it kills the service and the
/// shim by their recorded identities.
struct ServiceFixture {
    dir: tempfile::TempDir,
    handle: ServiceHandle,
    started: Vec<ProcessIdentity>,
}

impl ServiceFixture {
    fn new() -> Self {
        Self::with_options(&[])
    }

    /// Runs a service as on a host without a usable cgroup.
    fn without_cgroup() -> Self {
        Self::with_options(&["--process-tree"])
    }

    fn with_options(options: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("tree")).unwrap();
        let options = options.iter().map(Into::into).collect();
        let shim = ShimCommand { program: shim_binary(), options };
        let handle = ServiceHandle::new(dir.path().join("shim"), shim);
        Self { dir, handle, started: Vec::new() }
    }

    fn tree(&self) -> PathBuf {
        self.dir.path().join("tree")
    }

    fn service(&self, script: &str) -> StartParams {
        fs::write(self.tree().join("run.sh"), script).unwrap();
        StartParams {
            release: ReleaseId([7; 32]),
            version: "1.2.3".parse().unwrap(),
            group: "web".parse().unwrap(),
            tree: self.tree(),
            command: vec!["sh".into(), "run.sh".into()],
            env: BTreeMap::from([("COLOUR".into(), "blue".into())]),
        }
    }

    async fn start(&mut self, start: StartParams) -> u32 {
        let pid = self.handle.start(start).await.unwrap();
        self.started.extend(ProcessIdentity::from_pid(pid));
        pid
    }

    fn shim(&self) -> Option<ProcessIdentity> {
        let text = fs::read_to_string(self.handle.dir().join("shim.pid")).ok()?;
        let mut fields = text.split_whitespace();
        Some(ProcessIdentity {
            pid: fields.next()?.parse().ok()?,
            start_time: fields.next()?.parse().ok()?,
            boot_id: fields.next()?.to_owned(),
        })
    }

    async fn kill_shim(&self) {
        let shim = self.shim().unwrap();
        kill(&shim);
        eventually("the shim is gone", || shim.open().unwrap().is_none()).await;
    }

    fn read(&self, name: &str) -> Option<String> {
        let text = fs::read_to_string(self.tree().join(name)).ok()?;
        text.ends_with('\n').then(|| text.trim().to_owned())
    }

    async fn wait_for(&self, name: &str) -> String {
        eventually(name, || self.read(name).is_some()).await;
        self.read(name).unwrap()
    }

    async fn process_from_pid_file(&mut self, name: &str) -> ProcessIdentity {
        let pid = self.wait_for(name).await.parse().unwrap();
        let process = ProcessIdentity::from_pid(pid).unwrap();
        self.started.push(process.clone());
        process
    }

    async fn wait_for_exit(&self) -> Box<ExitReport> {
        let deadline = Instant::now() + 10 * SECOND;
        loop {
            match self.handle.status().await.unwrap().state {
                ShimServiceState::Exited(exited) => return exited,
                other => assert!(Instant::now() < deadline, "still {other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for ServiceFixture {
    fn drop(&mut self) {
        let cgroup = self.shim().map(|shim| {
            let cgroup_text = fs::read_to_string(format!("/proc/{}/cgroup", shim.pid));
            kill(&shim);
            cgroup_text
        });
        self.started.iter().for_each(kill);
        // The cgroups of a killed shim remain. They are empty by now, so they can be removed.
        std::thread::sleep(Duration::from_millis(50));
        let Some(Ok(cgroup_text)) = cgroup else { return };
        let Some(cgroup_text) = cgroup_text.lines().find_map(|line| line.strip_prefix("0::/"))
        else {
            return;
        };
        let mount = Path::new("/sys/fs/cgroup/unified");
        let mount = if mount.exists() { mount } else { Path::new("/sys/fs/cgroup") };
        let Some(base) = mount.join(cgroup_text).parent().map(Path::to_owned) else { return };
        if base.parent().is_some_and(|apart| apart.ends_with("baton")) {
            let _ = fs::write(base.join("service/cgroup.kill"), "1");
            std::thread::sleep(Duration::from_millis(50));
            for part in ["service", "shim", ""] {
                let _ = fs::remove_dir(base.join(part));
            }
        }
    }
}

fn shim_binary() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let mut programs = test.ancestors().map(|it| it.join("examples/shim"));
    programs.find(|it| it.exists()).expect("build it: cargo build -p baton-node --example shim")
}

fn kill(process: &ProcessIdentity) {
    if process.open().is_ok_and(|handle| handle.is_some()) {
        let pid = Pid::from_raw(i32::try_from(process.pid).unwrap()).unwrap();
        let _ = kill_process(pid, Signal::KILL);
    }
}

fn is_alive(process: &ProcessIdentity) -> bool {
    process.open().unwrap().is_some()
}

async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + 10 * SECOND;
    while !condition() {
        assert!(Instant::now() < deadline, "never: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn pid_of(status: &ShimStatus) -> Option<u32> {
    match &status.state {
        ShimServiceState::Running(running) => Some(running.pid),
        _ => None,
    }
}

#[tokio::test]
async fn a_service_runs_in_its_own_tree_with_its_own_environment() {
    let mut fixture = ServiceFixture::new();
    let current = fixture.dir.path().join("current");
    std::os::unix::fs::symlink(fixture.tree(), &current).unwrap();
    let script = "#!/bin/sh\necho $0 >where; env >env.new; mv env.new env; exec sleep 60\n";
    let mut start = StartParams { tree: current, ..fixture.service(script) };
    let run = fixture.tree().join("run.sh");
    fs::set_permissions(&run, fs::Permissions::from_mode(0o755)).unwrap();
    start.command = vec!["./run.sh".into()];
    let pid = fixture.start(start).await;
    let env = fixture.wait_for("env").await;
    let tree = fs::canonicalize(fixture.tree()).unwrap();
    let link = fs::read_link(format!("/proc/{pid}/cwd")).unwrap();
    assert_eq!(link, tree);
    // The interpreter's path must not lead through the link either.
    let script = PathBuf::from(fixture.read("where").unwrap());
    assert_eq!(fs::canonicalize(&script).unwrap(), tree.join("run.sh"));
    assert!(script.starts_with(&tree), "{script:?}");
    for line in [
        format!("BATON_RELEASE={}", ReleaseId([7; 32])),
        "BATON_VERSION=1.2.3".into(),
        "BATON_GROUP=web".into(),
        "COLOUR=blue".into(),
    ] {
        assert!(env.lines().any(|have| have == line), "{line} in {env}");
    }
    assert!(!env.contains("CARGO"), "{env}");
}

#[tokio::test]
async fn start_and_stop_are_idempotent() {
    let mut fixture = ServiceFixture::new();
    let start = fixture.service("exec sleep 60\n");
    let pid = fixture.start(start.clone()).await;
    assert_eq!(fixture.handle.start(start.clone()).await.unwrap(), pid);
    let other = StartParams { release: ReleaseId([8; 32]), ..start };
    match fixture.handle.start(other.clone()).await {
        Err(ShimError::Rejected(ShimRejection::AlreadyRunning { release, pid: who })) => {
            assert_eq!((release, who), (ReleaseId([7; 32]), pid));
        }
        other => panic!("{other:?}"),
    }
    let first = fixture.handle.stop(SIGTERM, 5 * SECOND).await.unwrap().unwrap();
    assert_eq!((first.exit, first.was_stop_requested), (ProcessExit::Signal(SIGTERM), true));
    assert_eq!(fixture.handle.stop(SIGTERM, 5 * SECOND).await.unwrap().unwrap(), first);
    assert_ne!(fixture.start(other).await, pid);
}

#[tokio::test]
async fn a_service_that_ignores_sigterm_is_killed_with_all_its_forks() {
    for mut fixture in [ServiceFixture::new(), ServiceFixture::without_cgroup()] {
        let script = "trap '' TERM\nsetsid sh -c 'trap \"\" TERM; echo $$ >fork.new; mv fork.new fork; while :; do sleep 1; done' &\nwhile :; do sleep 1; done\n";
        let start = fixture.service(script);
        let pid = fixture.start(start).await;
        let fork = fixture.process_from_pid_file("fork").await;
        let started_at = Instant::now();
        let exited = fixture.handle.stop(SIGTERM, SECOND / 2).await.unwrap().unwrap();
        assert_eq!((exited.pid, exited.exit), (pid, ProcessExit::Signal(9)));
        assert!(started_at.elapsed() >= SECOND / 2, "killed before its time");
        assert!(!is_alive(&fork), "a fork in a session of its own was left");
    }
}

#[tokio::test]
async fn forks_of_a_crashed_service_are_killed() {
    for mut fixture in [ServiceFixture::new(), ServiceFixture::without_cgroup()] {
        let script = "(setsid sh -c 'echo $$ >fork.new; mv fork.new fork; exec sleep 60' &)\nwhile [ ! -e fork ]; do sleep 0.02; done; while [ ! -e go ]; do sleep 0.02; done; exit 3\n";
        let start = fixture.service(script);
        fixture.start(start).await;
        let fork = fixture.process_from_pid_file("fork").await;
        fs::write(fixture.tree().join("go"), "").unwrap();
        assert_eq!(fixture.wait_for_exit().await.exit, ProcessExit::Code(3));
        assert!(!is_alive(&fork));
    }
}

#[tokio::test]
async fn exit_is_reported_with_the_last_output_lines() {
    let mut fixture = ServiceFixture::new();
    let mut events = fixture.handle.events();
    assert!(matches!(events.recv().await, Some(ShimUpdate::Connected(_))));
    let start = fixture.service("seq 1 100; echo 'no such table: users' >&2; exit 4\n");
    let pid = fixture.start(start).await;
    let Some(ShimUpdate::Exited(exited)) = events.recv().await else { panic!("no exit was told") };
    assert_eq!(
        (exited.pid, exited.exit, exited.was_stop_requested),
        (pid, ProcessExit::Code(4), false)
    );
    assert_eq!(exited.last_lines.len(), LAST_LINES);
    assert_eq!(exited.last_lines.last().unwrap(), "no such table: users");
    assert!(fixture.handle.tail(5).await.unwrap().contains(&"no such table: users".to_owned()));
}

#[tokio::test]
async fn missing_binary_is_named_in_the_output() {
    let mut fixture = ServiceFixture::new();
    let start = StartParams { command: vec!["./server".into()], ..fixture.service("") };
    fixture.start(start).await;
    let exited = fixture.wait_for_exit().await;
    assert_eq!(exited.exit, ProcessExit::Code(127));
    let output = exited.last_lines.join("\n");
    assert!(output.contains("./server") && output.contains("No such file"), "{output}");
}

#[tokio::test]
async fn a_flood_of_output_neither_fills_the_disk_nor_stops_the_service() {
    let mut fixture = ServiceFixture::new();
    let start = fixture
        .service("yes 'all work and no play' | head -c 50000000; echo done >done; exec sleep 60\n");
    fixture.start(start).await;
    fixture.wait_for("done").await;
    let size = |name| fs::metadata(fixture.handle.dir().join(name)).map_or(0, |file| file.len());
    eventually("rotated", || size("output.log.1") > 0).await;
    assert!(size("output.log") + size("output.log.1") <= 16 * 1024 * 1024);
    assert!(pid_of(&fixture.handle.status().await.unwrap()).is_some());
}

#[tokio::test]
async fn service_survives_a_killed_shim_and_the_next_shim_adopts_it() {
    for mut fixture in [ServiceFixture::new(), ServiceFixture::without_cgroup()] {
        let script = "n=0; while :; do n=$((n+1)); echo tick $n; echo $n >n.new; mv n.new n; sleep 0.02; done\n";
        let start = fixture.service(script);
        let pid = fixture.start(start.clone()).await;
        let mut events = fixture.handle.events();
        assert!(matches!(events.recv().await, Some(ShimUpdate::Connected(_))));
        let shim = fixture.shim().unwrap();
        fixture.kill_shim().await;
        assert!(matches!(events.recv().await, Some(ShimUpdate::Disconnected(_))));
        let Some(ShimUpdate::Connected(status)) = events.recv().await else { panic!("not back") };
        let ShimServiceState::Running(running) = &status.state else { panic!("{status:?}") };
        assert_eq!((running.pid, running.adopted), (pid, true));
        assert_ne!(fixture.shim().unwrap(), shim);
        assert_eq!(fixture.handle.start(start).await.unwrap(), pid);

        let before: u64 = fixture.wait_for("n").await.parse().unwrap();
        eventually("it goes on", || {
            fixture.read("n").unwrap().parse::<u64>().unwrap() > before + 3
        })
        .await;
        let ticks: Vec<u64> = fixture
            .handle
            .tail(1000)
            .await
            .unwrap()
            .iter()
            .filter_map(|line| line.strip_prefix("tick ")?.parse().ok())
            .collect();
        let expected: Vec<u64> = (1..=ticks.len() as u64).collect();
        assert_eq!(ticks, expected, "output was lost");

        let exited = fixture.handle.stop(SIGTERM, 5 * SECOND).await.unwrap().unwrap();
        assert_eq!((exited.pid, exited.exit), (pid, ProcessExit::Unknown));
    }
}

#[tokio::test]
async fn exit_while_the_shim_was_down_is_reported() {
    let mut fixture = ServiceFixture::new();
    let start = fixture
        .service("echo started; while [ ! -e go ]; do sleep 0.02; done; echo last words; exit 5\n");
    let pid = fixture.start(start).await;
    let child = ProcessIdentity::from_pid(pid).unwrap();
    fixture.kill_shim().await;
    fs::write(fixture.tree().join("go"), "").unwrap();
    eventually("it ends", || !is_alive(&child)).await;
    let exited = fixture.wait_for_exit().await;
    assert_eq!(
        (exited.pid, exited.exit, exited.was_stop_requested),
        (pid, ProcessExit::Unknown, false)
    );
}

#[tokio::test]
async fn forks_are_killed_after_a_service_exits_without_its_shim() {
    for mut fixture in [ServiceFixture::new(), ServiceFixture::without_cgroup()] {
        let script = "(setsid sh -c 'echo $$ >fork.new; mv fork.new fork; exec sleep 60' &)\nexec sleep 60\n";
        let start = fixture.service(script);
        let pid = fixture.start(start).await;
        let fork = fixture.process_from_pid_file("fork").await;
        let child = ProcessIdentity::from_pid(pid).unwrap();
        fixture.kill_shim().await;
        kill(&child);
        eventually("it ends", || !is_alive(&child)).await;
        assert!(is_alive(&fork));
        assert_eq!(fixture.wait_for_exit().await.exit, ProcessExit::Unknown);
        eventually("the fork ends", || !is_alive(&fork)).await;
    }
}

/// A lost record must not lead to a second instance beside the first.
#[tokio::test]
async fn start_is_rejected_while_stray_processes_run() {
    for mut fixture in [ServiceFixture::new(), ServiceFixture::without_cgroup()] {
        let start = fixture.service("exec sleep 60\n");
        let pid = fixture.start(start.clone()).await;
        let child = ProcessIdentity::from_pid(pid).unwrap();
        fixture.kill_shim().await;
        fs::write(fixture.handle.dir().join("record"), "").unwrap();
        match fixture.handle.start(start.clone()).await {
            Err(ShimError::Rejected(ShimRejection::Strays(1))) => assert!(is_alive(&child)),
            other => panic!("{other:?}"),
        }
        fixture.handle.stop(SIGTERM, SECOND).await.unwrap();
        assert!(!is_alive(&child));
        fixture.start(start).await;
    }
}

#[tokio::test]
async fn launcher_without_input_starts_nothing() {
    let mut launcher = tokio::process::Command::new(shim_binary());
    launcher.args(["shim", "--launch"]).stdin(std::process::Stdio::null());
    let output = tokio::time::timeout(5 * SECOND, launcher.output()).await.unwrap().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(127), 0));
}

/// A shutdown of the machine sends SIGTERM to all processes and waits for them.
#[tokio::test]
async fn shim_exits_after_sigterm_only_once_its_service_has_exited() {
    let mut fixture = ServiceFixture::new();
    let start = fixture.service("exec sleep 60\n");
    let pid = fixture.start(start).await;
    let (shim, service) = (fixture.shim().unwrap(), ProcessIdentity::from_pid(pid).unwrap());
    let send = |process: &ProcessIdentity, signal| {
        kill_process(Pid::from_raw(i32::try_from(process.pid).unwrap()).unwrap(), signal).unwrap();
    };
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        send(&shim, signal);
    }
    tokio::time::sleep(SECOND / 5).await;
    let status = fixture.handle.status().await.unwrap();
    assert_eq!((status.shim_pid, pid_of(&status)), (shim.pid, Some(pid)));
    send(&service, Signal::TERM);
    eventually("the shim ends", || !is_alive(&shim)).await;
    assert_eq!(
        fixture.wait_for_exit().await.exit,
        ProcessExit::Signal(SIGTERM),
        "the next shim knows how it ended"
    );
}

/// This happens when baton is removed from a server, and its last service exits later.
#[tokio::test]
async fn shim_exits_without_a_service_and_a_daemon() {
    let mut fixture = ServiceFixture::new();
    let start = fixture.service("exec sleep 60\n");
    let service = ProcessIdentity::from_pid(fixture.start(start).await).unwrap();
    let shim = fixture.shim().unwrap();
    tokio::time::sleep(11 * SECOND).await;
    assert!(is_alive(&shim), "it has a service");
    kill(&service);
    tokio::time::sleep(5 * SECOND).await;
    eventually("the shim ends", || !is_alive(&shim)).await;
}

#[tokio::test]
async fn shim_process_is_named_baton_shim() {
    let fixture = ServiceFixture::new();
    let shim = fixture.handle.ensure_shim().await.unwrap().shim_pid;
    let name = fs::read_to_string(format!("/proc/{shim}/comm")).unwrap();
    assert_eq!(name.trim(), "baton-shim");
}

#[tokio::test]
async fn only_one_shim_serves_a_directory() {
    let fixture = ServiceFixture::new();
    let pid = fixture.handle.ensure_shim().await.unwrap().shim_pid;
    let second = tokio::process::Command::new(shim_binary())
        .args(["shim", "--dir"])
        .arg(fixture.handle.dir())
        .output();
    let second =
        tokio::time::timeout(5 * SECOND, second).await.expect("a second shim serves").unwrap();
    assert!(second.status.success());
    assert_eq!(fixture.handle.ensure_shim().await.unwrap().shim_pid, pid);
}

#[tokio::test]
async fn shim_recreates_its_deleted_socket() {
    let mut fixture = ServiceFixture::new();
    let start = fixture.service("exec sleep 60\n");
    let pid = fixture.start(start).await;
    let shim = fixture.shim().unwrap();
    fs::remove_file(fixture.handle.dir().join("shim.sock")).unwrap();
    let status = fixture.handle.status().await.unwrap();
    assert_eq!((status.shim_pid, pid_of(&status)), (shim.pid, Some(pid)));
}

/// The daemon here is a separate process (this test, started again), which is killed with its whole
/// process group.
#[tokio::test]
async fn a_killed_daemon_takes_nothing_along() {
    if let Some(dir) = std::env::var_os("BENCH") {
        return start_a_service_as_daemon(dir.into()).await;
    }
    let mut fixture = ServiceFixture::new();
    let script = fixture.service("exec sleep 60\n");
    drop(script);
    let mut daemon = std::process::Command::new(std::env::current_exe().unwrap());
    daemon.args(["--exact", "runtime::a_killed_daemon_takes_nothing_along", "--nocapture"]);
    daemon.env("BENCH", fixture.dir.path());
    std::os::unix::process::CommandExt::process_group(&mut daemon, 0);
    let mut daemon = daemon.stdin(std::process::Stdio::piped()).spawn().unwrap();
    let service = fixture.process_from_pid_file("daemon.started").await;
    let group = Pid::from_child(&daemon);
    rustix::process::kill_process_group(group, Signal::KILL).unwrap();
    daemon.wait().unwrap();
    assert!(is_alive(&service));
    assert_eq!(pid_of(&fixture.handle.status().await.unwrap()), Some(service.pid));
    let ShimServiceState::Running(running) = fixture.handle.status().await.unwrap().state else {
        panic!()
    };
    assert!(!running.adopted, "the shim did not survive either");
}

/// Plays the daemon that the test above kills.
async fn start_a_service_as_daemon(dir: PathBuf) {
    let shim = ShimCommand { program: shim_binary(), options: Vec::new() };
    let handle = ServiceHandle::new(dir.join("shim"), shim);
    let start = StartParams {
        release: ReleaseId([7; 32]),
        version: "1".parse().unwrap(),
        group: "web".parse().unwrap(),
        tree: dir.join("tree"),
        command: vec!["sleep".into(), "60".into()],
        env: BTreeMap::new(),
    };
    let pid = handle.start(start).await.unwrap();
    let mut file = fs::File::create(dir.join("tree/daemon.started")).unwrap();
    writeln!(file, "{pid}").unwrap();
    tokio::time::sleep(60 * SECOND).await;
}

#[tokio::test]
async fn status_reports_the_containment_method() {
    let fixture = ServiceFixture::without_cgroup();
    let status = fixture.handle.ensure_shim().await.unwrap();
    assert!(matches!(status.containment, Containment::ProcessTree { .. }));
    let log = fs::read_to_string(fixture.handle.dir().join("shim.log")).unwrap();
    assert!(log.contains("no cgroup"), "{log}");
}
