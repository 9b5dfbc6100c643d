//! Daemons, shims and seeds that are killed between two of their steps: nothing is lost, the cap holds, and what
//! has begun ends. The prober checks this.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use baton_tests::mesh::{Mesh, wait};
use baton_tests::noise;
use baton_tests::prober::{Prober, probe};
use baton_tests::programs::{baton, run};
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

/// Rolls out version `number`. Each node after the first is restarted so that it freezes at its own step. Then
/// `harm` is called for it.
fn roll_out(
    mesh: &mut Mesh,
    number: usize,
    steps: &[&str],
    mut harm: impl FnMut(&mut Mesh, usize),
) {
    let mut left: Vec<_> = (1..).zip(steps).collect();
    for (at, step) in &left {
        mesh.kill(*at);
        mesh.up_until(*at, step);
    }
    mesh.settle();
    let version = format!("v{number}");
    let source = mesh.release(&version, "");
    // Each version has one MiB that the previous one did not have.
    std::fs::write(format!("{source}/big"), noise(number << 20)).unwrap();
    // The transfer may freeze most of the voters before they have the order, which then needs them back.
    let order = ["deploy", &source, "-g", "web", "--version", &version, "--no-wait"];
    let mut ordering = mesh.command(0, &order).spawn().unwrap();
    while !left.is_empty() {
        let place = wait(&format!("a daemon is at its step of {left:?}"), || {
            left.iter().position(|(at, _)| mesh.is_frozen(*at))
        });
        let (at, _) = left.remove(place);
        harm(mesh, at);
    }
    assert_eq!(ordering.wait().unwrap().code(), Some(0));
    mesh.cli(0, &["rollout", "status", "-g", "web", "--wait", "--timeout", "60s"]).code(0);
    mesh.assert_version(&version);
}

#[test]
fn a_daemon_that_is_killed_at_any_step_goes_on_from_there() {
    let mut mesh = Mesh::start(4, "1");
    mesh.cli(0, &["group", "set", "web", "--min-healthy", "200ms"]).code(0);
    mesh.deploy("v0");
    let prober = Prober::start(&mesh.ports());
    for (number, steps) in (1..).zip(STEPS.chunks(3)) {
        roll_out(&mut mesh, number, steps, |mesh, at| {
            mesh.kill(at);
            mesh.up(at);
        });
    }
    let seen = prober.finish();
    assert_eq!((seen.most_down, seen.ever_down), (1, 4), "{seen:?}");
}

#[test]
fn a_shim_that_is_killed_at_any_step_is_replaced() {
    let mut mesh = Mesh::start(4, "1");
    mesh.cli(0, &["group", "set", "web", "--min-healthy", "200ms"]).code(0);
    mesh.deploy("v0");
    let prober = Prober::start(&mesh.ports());
    for (number, steps) in
        (1..).zip([["Drained", "Stopped", "Started"], ["Begun", "CurrentMoved", "Proven"]])
    {
        roll_out(&mut mesh, number, &steps, |mesh, at| {
            mesh.kill_shim(at);
            mesh.thaw(at);
        });
    }
    let seen = prober.finish();
    assert_eq!((seen.most_down, seen.ever_down), (1, 4), "{seen:?}");
}

/// Drains the second server and returns it. `harm` interrupts it once, at the step where its daemon freezes.
fn maintain(mesh: &mut Mesh, harm: fn(&mut Mesh)) {
    let mut harm = Some(harm);
    let mut interrupt = |mesh: &mut Mesh| {
        if harm.is_some() && mesh.is_frozen(1) {
            harm.take().unwrap()(mesh);
            mesh.up(1);
        }
        harm.is_none()
    };
    for order in ["drain", "return"] {
        let mut ordered = mesh.command(0, &[order, "n2"]).spawn().unwrap();
        let status = wait(&format!("the end of {order}"), || {
            interrupt(mesh);
            ordered.try_wait().unwrap()
        });
        assert_eq!(status.code(), Some(0), "{order}");
        if order == "drain" {
            mesh.cli(0, &["drain", "n3", "--timeout", "1s"]).code(7);
        }
    }
    wait("the interruption", || interrupt(mesh).then_some(()));
    mesh.settle();
    mesh.cli(0, &["drain", "n3"]).code(0);
    mesh.cli(0, &["return", "n3"]).code(0);
}

#[test]
fn a_server_that_dies_at_any_step_of_its_maintenance_keeps_the_one_permit() {
    let mut mesh = Mesh::start(3, "1");
    mesh.deploy("v1");
    let power_fails = |mesh: &mut Mesh| {
        mesh.kill(1);
        mesh.kill_service(1);
    };
    for step in MAINTENANCE_STEPS {
        for harm in [|mesh: &mut Mesh| mesh.kill(1), power_fails] {
            mesh.kill(1);
            mesh.up_until(1, step);
            mesh.settle();
            maintain(&mut mesh, harm);
        }
    }
}

#[test]
fn all_that_the_seed_sent_once_reaches_everybody_without_it() {
    let mut mesh = Mesh::start(4, "1");
    mesh.deploy("v1");
    mesh.kill(0);
    mesh.up_until(0, "SeededOnce");
    mesh.settle();
    let source = mesh.release("v2", "");
    std::fs::write(format!("{source}/big"), noise(40 << 20)).unwrap();
    let mut seeding = mesh.command(0, &["seed", &source, "--version", "v2"]).spawn().unwrap();
    wait("the seed has sent each chunk once", || mesh.is_frozen(0).then_some(()));
    let whole = |mesh: &Mesh, at| {
        let releases = mesh.json(at, "releases")?;
        let found = releases.as_array()?.iter().find(|it| it["version"] == "v2")?;
        (found["staged_here"] == true).then_some(())
    };
    let early = (1..4).filter(|at| whole(&mesh, *at).is_some()).count();
    mesh.kill(0);
    for at in 1..4 {
        wait("a receiver has all of it", || whole(&mesh, at));
    }
    seeding.wait().unwrap();
    eprintln!("{early} of 3 receivers had all of it when the seed was killed");
}

#[test]
fn chunks_travel_before_their_manifest_and_a_seed_that_is_killed_then_leaves_no_release() {
    let mut mesh = Mesh::start(3, "1");
    mesh.deploy("v1");
    mesh.kill(0);
    mesh.up_until(0, "AllRead");
    mesh.settle();
    let (source, big) = (mesh.release("v2", ""), noise(100 << 20));
    std::fs::write(format!("{source}/big"), &big).unwrap();
    let deploy = ["deploy", &source, "-g", "web", "--version", "v2"];
    let mut first = mesh.command(0, &deploy).spawn().unwrap();
    let staging_mib = |mesh: &Mesh, at| {
        let used = run(Command::new("du").arg("-sm").arg(mesh.data_dir(at).join("staging"))).stdout;
        used.split('\t').next().unwrap().parse::<u32>().unwrap()
    };
    wait("most of the file has left", || {
        (staging_mib(&mesh, 1) + staging_mib(&mesh, 2) > 90).then_some(())
    });
    mesh.kill(0);
    assert!(!first.wait().unwrap().success());
    assert_eq!(mesh.json(1, "releases").unwrap().as_array().unwrap().len(), 1);

    mesh.up(0);
    mesh.settle();
    mesh.cli(0, &deploy).code(0);
    mesh.assert_version("v2");
    for at in 1..3 {
        assert!(std::fs::read(mesh.data_dir(at).join("current/web/big")).unwrap() == big);
        assert!(staging_mib(&mesh, at) <= 1);
    }
}

/// Asserts that a service survives its daemon, which `launcher` starts. `kill` ends the daemon, and all that is
/// taken for a part of it.
fn a_service_outlives(mut launcher: Command, kill: impl FnOnce(Pid)) {
    let mut mesh = Mesh::start(3, "1");
    mesh.deploy("v1");
    let at = 2;
    mesh.kill(at);
    mesh.kill_service(at);
    mesh.launch(at, &mut launcher);
    mesh.settle();
    wait("its service is back", || probe(mesh.nodes[at].service_port));
    let before = mesh.service_pid(at);
    let prober = Prober::start(&mesh.ports()[at..]);
    kill(mesh.daemon(at));
    mesh.kill(at);
    mesh.up(at);
    mesh.settle();
    assert_eq!(prober.finish().ever_down, 0, "no request was refused");
    assert_eq!(mesh.service_pid(at), before);
}

/// Terminals and plain service managers kill the whole process group.
#[test]
fn a_service_outlives_the_whole_process_group_of_its_daemon() {
    let mut launcher = Command::new(baton());
    launcher.process_group(0);
    a_service_outlives(launcher, |daemon| kill_process_group(daemon, Signal::KILL).unwrap());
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
    a_service_outlives(launcher, |_| std::fs::write(cgroup.0.join("cgroup.kill"), "1").unwrap());
}

/// An update of baton does the same: another program takes over, and the old shim keeps running.
#[test]
fn a_daemon_that_is_replaced_by_another_program_goes_on_with_the_old_shim() {
    let mut mesh = Mesh::start(3, "1");
    mesh.deploy("v1");
    let prober = Prober::start(&mesh.ports());
    let before: Vec<_> = (0..3).map(|at| mesh.service_pid(at)).collect();
    for at in 0..3 {
        mesh.kill(at);
        mesh.launch(at, &mut Command::new(env!("CARGO_BIN_EXE_baton-broken")));
        mesh.settle();
    }
    assert_eq!(prober.finish().ever_down, 0);
    assert_eq!((0..3).map(|at| mesh.service_pid(at)).collect::<Vec<_>>(), before);
    mesh.deploy("v2");
}

struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a control group directly below the root. Skips the calling test if that is not possible.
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
