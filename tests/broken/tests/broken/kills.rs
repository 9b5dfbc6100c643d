//! Kills daemons, shims and seeds between two of their steps. Nothing may be lost, the cap must
//! hold, and work that has started must finish. The prober checks this from outside.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use baton_tests::binaries::{baton, run};
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::prober::{PortProber, probe};
use baton_tests::pseudo_random_bytes;
use baton_tests::skip::skip;
use rustix::process::{Pid, Signal, kill_process_group};

/// Steps of a node that holds a permit, in their order, and then steps of a release's transfer.
const STEPS: [&str; 15] = [
    "Granted",
    "Begun",
    "BegunRecorded",
    "Draining",
    "Drained",
    "Stopped",
    "StartRecorded",
    "CurrentMoved",
    "Started",
    "Ready",
    "Proven",
    "Closed",
    "HalfFetched",
    "Synced",
    "Renamed",
];

/// Steps of a server that leaves service for maintenance and returns, in their order.
const MAINTENANCE_STEPS: [&str; 5] = [
    "MaintenanceBegun",
    "MaintenanceRecorded",
    "MaintenanceOver",
    "MaintenanceRestored",
    "MaintenanceClosed",
];

/// Rolls out version `number`. Each node but the first is restarted with one of the `steps` as its
/// failpoint. Once a node has frozen there, `inject_fault` is called for it.
fn roll_out(
    mesh: &mut TestMesh,
    number: usize,
    steps: &[&str],
    mut inject_fault: impl FnMut(&mut TestMesh, usize),
) {
    let mut pending: Vec<_> = (1..).zip(steps).collect();
    for (index, step) in &pending {
        mesh.kill_daemon(*index);
        mesh.start_with_failpoint(*index, step);
    }
    mesh.settle();
    let version = format!("v{number}");
    let source = mesh.release(&version, "");
    // Each version has one MiB that the previous one did not have.
    std::fs::write(format!("{source}/big"), pseudo_random_bytes(number << 20)).unwrap();
    // The transfer may freeze most voters before they have the command, which then waits for their
    // return.
    let deploy_args = ["deploy", &source, "-g", "web", "--version", &version, "--no-wait"];
    let mut deploy = mesh.command(0, &deploy_args).spawn().unwrap();
    while !pending.is_empty() {
        let position = wait(&format!("a daemon is at its step of {pending:?}"), || {
            pending.iter().position(|(index, _)| mesh.is_frozen(*index))
        });
        let (index, _) = pending.remove(position);
        inject_fault(mesh, index);
    }
    assert_eq!(deploy.wait().unwrap().code(), Some(0));
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"]).assert_code(0);
    mesh.assert_version(&version);
}

#[test]
fn daemon_killed_at_any_step_resumes() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.cli(0, &["group", "set", "web", "--min-healthy", "200ms"]).assert_code(0);
    mesh.deploy("v0");
    let prober = PortProber::start(&mesh.ports());
    for (number, steps) in (1..).zip(STEPS.chunks(3)) {
        roll_out(&mut mesh, number, steps, |mesh, index| {
            mesh.kill_daemon(index);
            mesh.start_daemon(index);
        });
    }
    let report = prober.finish();
    assert_eq!((report.max_down, report.ever_down), (1, 4), "{report:?}");
}

#[test]
fn a_shim_that_is_killed_at_any_step_is_replaced() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.cli(0, &["group", "set", "web", "--min-healthy", "200ms"]).assert_code(0);
    mesh.deploy("v0");
    let prober = PortProber::start(&mesh.ports());
    for (number, steps) in
        (1..).zip([["Drained", "Stopped", "Started"], ["Begun", "CurrentMoved", "Proven"]])
    {
        roll_out(&mut mesh, number, &steps, |mesh, index| {
            mesh.kill_shim(index);
            mesh.thaw(index);
        });
    }
    let report = prober.finish();
    assert_eq!((report.max_down, report.ever_down), (1, 4), "{report:?}");
}

/// Drains the second server and returns it to service. `inject_fault` interrupts the server once,
/// at the step where its daemon freezes.
fn drain_and_return(mesh: &mut TestMesh, inject_fault: fn(&mut TestMesh)) {
    let mut inject_fault = Some(inject_fault);
    let mut interrupt = |mesh: &mut TestMesh| {
        if inject_fault.is_some() && mesh.is_frozen(1) {
            inject_fault.take().unwrap()(mesh);
            mesh.start_daemon(1);
        }
        inject_fault.is_none()
    };
    for subcommand in ["drain", "return"] {
        let mut child = mesh.command(0, &[subcommand, "n2"]).spawn().unwrap();
        let status = wait(&format!("the end of {subcommand}"), || {
            interrupt(mesh);
            child.try_wait().unwrap()
        });
        assert_eq!(status.code(), Some(0), "{subcommand}");
        if subcommand == "drain" {
            mesh.cli(0, &["drain", "n3", "--timeout", "1s"]).assert_code(7);
        }
    }
    wait("the interruption", || interrupt(mesh).then_some(()));
    mesh.settle();
    mesh.cli(0, &["drain", "n3"]).assert_code(0);
    mesh.cli(0, &["return", "n3"]).assert_code(0);
}

#[test]
fn server_killed_at_any_maintenance_step_keeps_its_permit() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let power_fails = |mesh: &mut TestMesh| {
        mesh.kill_daemon(1);
        mesh.kill_all_processes(1);
    };
    for step in MAINTENANCE_STEPS {
        for inject_fault in [|mesh: &mut TestMesh| mesh.kill_daemon(1), power_fails] {
            mesh.kill_daemon(1);
            mesh.start_with_failpoint(1, step);
            mesh.settle();
            drain_and_return(&mut mesh, inject_fault);
        }
    }
}

#[test]
fn transfer_completes_if_seed_dies_after_sending_each_chunk_once() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    mesh.kill_daemon(0);
    mesh.start_with_failpoint(0, "SeededOnce");
    mesh.settle();
    let source = mesh.release("v2", "");
    std::fs::write(format!("{source}/big"), pseudo_random_bytes(40 << 20)).unwrap();
    let mut seeding =
        mesh.command(0, &["release", "seed", &source, "--version", "v2"]).spawn().unwrap();
    wait("the seed has sent each chunk once", || mesh.is_frozen(0).then_some(()));
    let is_staged = |mesh: &TestMesh, index| {
        let releases = mesh.json(index, "release list")?;
        let found = releases.as_array()?.iter().find(|it| it["version"] == "v2")?;
        (found["staged_here"] == true).then_some(())
    };
    let early = (1..4).filter(|index| is_staged(&mesh, *index).is_some()).count();
    mesh.kill_daemon(0);
    for index in 1..4 {
        wait("a receiver has all of it", || is_staged(&mesh, index));
    }
    seeding.wait().unwrap();
    eprintln!("{early} of 3 receivers had all of it when the seed was killed");
}

#[test]
fn seed_killed_between_chunks_and_manifest_leaves_no_release() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    mesh.kill_daemon(0);
    mesh.start_with_failpoint(0, "AllRead");
    mesh.settle();
    let (source, big) = (mesh.release("v2", ""), pseudo_random_bytes(100 << 20));
    std::fs::write(format!("{source}/big"), &big).unwrap();
    let deploy = ["deploy", &source, "-g", "web", "--version", "v2"];
    let mut first = mesh.command(0, &deploy).spawn().unwrap();
    let staging_mib = |mesh: &TestMesh, index| {
        let used =
            run(Command::new("du").arg("-sm").arg(mesh.data_dir(index).join("staging"))).stdout;
        used.split('\t').next().unwrap().parse::<u32>().unwrap()
    };
    wait("most of the file has left", || {
        (staging_mib(&mesh, 1) + staging_mib(&mesh, 2) > 90).then_some(())
    });
    mesh.kill_daemon(0);
    assert!(!first.wait().unwrap().success());
    assert_eq!(mesh.json(1, "release list").unwrap().as_array().unwrap().len(), 1);

    mesh.start_daemon(0);
    mesh.settle();
    mesh.cli(0, &deploy).assert_code(0);
    mesh.assert_version("v2");
    for index in 1..3 {
        assert!(std::fs::read(mesh.data_dir(index).join("current/web/big")).unwrap() == big);
        assert!(staging_mib(&mesh, index) <= 1);
    }
}

/// Asserts that a service survives the death of its daemon. `launcher` starts the daemon, and
/// `kill` kills it together with its process group or cgroup.
fn assert_service_survives(mut launcher: Command, kill: impl FnOnce(Pid)) {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let index = 2;
    mesh.kill_daemon(index);
    mesh.kill_all_processes(index);
    mesh.launch(index, &mut launcher);
    mesh.settle();
    wait("its service is back", || probe(mesh.nodes[index].service_port));
    let before = mesh.service_pid(index);
    let prober = PortProber::start(&mesh.ports()[index..]);
    kill(mesh.daemon_pid(index));
    mesh.kill_daemon(index);
    mesh.start_daemon(index);
    mesh.settle();
    assert_eq!(prober.finish().ever_down, 0, "no request was refused");
    assert_eq!(mesh.service_pid(index), before);
}

/// Terminals and plain service managers kill the whole process group.
#[test]
fn a_service_outlives_the_whole_process_group_of_its_daemon() {
    let mut launcher = Command::new(baton());
    launcher.process_group(0);
    assert_service_survives(launcher, |daemon| kill_process_group(daemon, Signal::KILL).unwrap());
}

/// systemd kills the whole control group, and so does the kernel when memory runs out.
#[test]
fn a_service_outlives_the_whole_cgroup_of_its_daemon() {
    let Some(cgroup) = Cgroup::new() else { return };
    let mut launcher = Command::new("sh");
    launcher
        .args(["-c", "echo 0 > \"$0/cgroup.procs\" && exec \"$@\""])
        .arg(&cgroup.0)
        .arg(baton());
    assert_service_survives(launcher, |_| {
        std::fs::write(cgroup.0.join("cgroup.kill"), "1").unwrap()
    });
}

/// This is what happens in an upgrade of baton: a new binary takes over, and the old shim keeps
/// running.
#[test]
fn replaced_daemon_binary_keeps_the_old_shim() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let prober = PortProber::start(&mesh.ports());
    let before: Vec<_> = (0..3).map(|index| mesh.service_pid(index)).collect();
    for index in 0..3 {
        mesh.kill_daemon(index);
        mesh.launch(index, &mut Command::new(env!("CARGO_BIN_EXE_baton-broken")));
        mesh.settle();
    }
    assert_eq!(prober.finish().ever_down, 0);
    assert_eq!((0..3).map(|index| mesh.service_pid(index)).collect::<Vec<_>>(), before);
    mesh.deploy("v2");
}

struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a control group directly below the root. Skips the calling test if that is not
    /// possible.
    fn new() -> Option<Self> {
        let mounts = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
        let mount = mounts.into_iter().find(|it| it.join("cgroup.procs").exists());
        let Some(mount) = mount else {
            skip("no cgroup2 is mounted");
            return None;
        };
        let dir = mount.join(format!("test-{}", std::process::id()));
        match std::fs::create_dir(&dir) {
            Ok(()) => Some(Self(dir)),
            Err(error) => {
                skip(&format!("no cgroup can be made: {error}"));
                None
            }
        }
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}
