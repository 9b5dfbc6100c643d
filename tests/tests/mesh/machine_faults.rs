//! Faults on a machine: a full or read-only disk, no file descriptors left, a long suspend, a
//! second daemon, a missing socket. baton must report the cause, lose nothing, and continue when it
//! can.

use std::fs::Permissions;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use baton_tests::binaries::{baton, run};
use baton_tests::guide::{GuideStep, all_steps, command};
use baton_tests::mesh::{BalancerMode, MeshOptions, TestMesh, wait};
use baton_tests::prober::{PortProber, pid, probe};
use baton_tests::pseudo_random_bytes;
use baton_tests::skip::skip;
use rustix::process::{Signal, kill_process};

/// Mount on a directory, which ends when this value is dropped.
struct Mount(PathBuf);

impl Mount {
    /// Mounts a small file system on a directory, with a copy of its contents; `None` if this user
    /// may not mount.
    fn small(dir: &Path, size: &str) -> Option<Self> {
        let saved = dir.with_extension("saved");
        run(Command::new("cp").arg("-a").arg(dir).arg(&saved)).assert_code(0);
        let small = Self::new(dir, &["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])?;
        run(Command::new("cp").arg("-a").arg(saved.join(".")).arg(dir)).assert_code(0);
        Some(small)
    }

    /// Makes the directory read-only by a bind mount.
    fn read_only(dir: &Path) -> Option<Self> {
        let bound = Self::new(dir, &["--bind", dir.to_str().unwrap()])?;
        bound.remount("bind,ro");
        Some(bound)
    }

    fn new(dir: &Path, how: &[&str]) -> Option<Self> {
        let mounted = run(Command::new("mount").args(how).arg(dir));
        if mounted.code != 0 {
            skip(&format!("this user may not mount: {}", mounted.stderr.trim()));
        }
        (mounted.code == 0).then(|| Self(dir.to_owned()))
    }

    fn remount(&self, options: &str) {
        let options = format!("remount,{options}");
        run(Command::new("mount").args(["-o", &options]).arg(&self.0)).assert_code(0);
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily, as services of the node may still run from there.
        run(Command::new("umount").arg("-l").arg(&self.0));
    }
}

fn wait_for_end(mesh: &TestMesh) {
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait", "--timeout", "90s"]).assert_code(0);
}

#[test]
fn full_disk_is_reported_and_rollout_continues_once_there_is_space() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let index = 2;
    mesh.kill_daemon(index);
    mesh.kill_all_processes(index);
    let Some(small) = Mount::small(mesh.data_dir(index), "16m") else { return };
    mesh.start_daemon(index);
    mesh.settle();
    wait("its service is back", || probe(mesh.nodes[index].service_port));
    let source = mesh.release("v2", "");
    std::fs::write(format!("{source}/big"), pseudo_random_bytes(24 << 20)).unwrap();
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    let log = mesh.data_dir(index).join("log");
    wait("it says that there is no room", || {
        let log = std::fs::read_to_string(&log).ok()?;
        log.contains("are free").then_some(())
    });
    assert_eq!(probe(mesh.nodes[index].service_port).as_deref(), Some("v1"));
    small.remount("size=128m");
    wait_for_end(&mesh);
    mesh.assert_version("v2");
}

#[test]
fn read_only_disk_is_reported_and_the_service_keeps_running() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let prober = PortProber::start(&mesh.ports());
    mesh.kill_daemon(2);
    let Some(read_only) = Mount::read_only(mesh.data_dir(2)) else { return };
    let refused = mesh.run_in_foreground(2).assert_code(1);
    assert!(refused.stderr.contains("Read-only file system"), "{}", refused.stderr);
    drop(read_only);
    mesh.start_daemon(2);
    mesh.settle();
    assert_eq!(prober.finish().max_down, 0);
    mesh.deploy("v2");
}

#[test]
fn second_daemon_on_the_same_directory_is_rejected() {
    let mesh = TestMesh::start(3, "1");
    let second = mesh.run_in_foreground(1).assert_code(1);
    assert!(second.stderr.contains("another"), "{}", second.stderr);
    mesh.deploy("v1");
}

#[test]
fn missing_socket_is_reported_and_restored_by_a_restart() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    std::fs::remove_file(mesh.data_dir(1).join("baton.sock")).unwrap();
    let refused = mesh.cli(1, &["status"]).assert_code(1);
    assert!(refused.stderr.contains("baton.sock"), "{}", refused.stderr);
    let prober = PortProber::start(&mesh.ports());
    mesh.kill_daemon(1);
    mesh.start_daemon(1);
    mesh.settle();
    assert_eq!(prober.finish().max_down, 0);
    mesh.deploy("v2");
}

/// Longer than the timeouts of health reports, requests to begin, elections and pings.
const SUSPEND_DURATION: Duration = Duration::from_secs(20);

#[test]
fn rollout_continues_after_all_nodes_were_suspended() {
    let mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let source = mesh.release("v2", "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v2", "--no-wait"]).assert_code(0);
    mesh.holder(0);
    for index in 0..4 {
        mesh.freeze(index);
    }
    std::thread::sleep(SUSPEND_DURATION);
    let prober = PortProber::start(&mesh.ports());
    for index in 0..4 {
        mesh.thaw(index);
    }
    wait_for_end(&mesh);
    mesh.assert_version("v2");
    assert!(prober.finish().max_down <= 1);
}

#[test]
fn daemon_out_of_descriptors_does_not_stop_its_service() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let prober = PortProber::start(&mesh.ports());
    mesh.kill_daemon(2);
    let mut few = Command::new("prlimit");
    few.arg("--nofile=40").arg(baton());
    mesh.launch(2, &mut few);
    std::thread::sleep(Duration::from_secs(3));
    mesh.kill_daemon(2);
    mesh.start_daemon(2);
    mesh.settle();
    assert_eq!(prober.finish().max_down, 0);
    mesh.deploy("v2");
}

/// Returns a node's response to a load balancer's agent-check.
fn agent_check(mesh: &TestMesh, index: usize) -> Option<String> {
    let port = mesh.nodes[index].agent_port.unwrap();
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.write_all(b"web\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response.trim().to_owned())
}

/// A fake `systemctl` reports the state of the machine.
#[test]
fn a_service_survives_its_daemon_and_is_drained_before_the_machine_shuts_down() {
    let mut mesh = TestMesh::start_with(MeshOptions {
        nodes: 1,
        balancer: BalancerMode::Unmonitored,
        ..MeshOptions::default()
    });
    mesh.deploy("v1");
    let programs = mesh.dir().join("programs");
    let (systemctl, state) = (programs.join("systemctl"), mesh.dir().join("state"));
    std::fs::create_dir(&programs).unwrap();
    std::fs::write(&systemctl, format!("#!/bin/sh\ncat {}\n", state.display())).unwrap();
    std::fs::set_permissions(&systemctl, Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let port = mesh.nodes[0].service_port;
    let service = pid(port).unwrap();
    let end_daemon_while = |mesh: &mut TestMesh, machine: &str| {
        std::fs::write(&state, machine).unwrap();
        mesh.kill_daemon(0);
        mesh.launch(0, Command::new(baton()).env("PATH", &path));
        wait("the agent says up", || (agent_check(mesh, 0)? == "up 100%").then_some(()));
        kill_process(mesh.daemon_pid(0), Signal::TERM).unwrap();
    };

    end_daemon_while(&mut mesh, "running\n");
    wait("the daemon ends", || agent_check(&mesh, 0).is_none().then_some(()));
    assert_eq!(pid(port), Some(service));

    end_daemon_while(&mut mesh, "stopping\n");
    wait("the balancer is told", || (agent_check(&mesh, 0)? == "down #draining").then_some(()));
    assert_eq!(pid(port), Some(service), "it serves until the balancer has seen it");
    wait("the daemon ends", || agent_check(&mesh, 0).is_none().then_some(()));
    assert_eq!(pid(port), None);
}

const DISTRIBUTION: &str = include_str!("../../steps/distribution.txt");

/// Returns the path of the file `notes` of a node's copy of v1, the only release that has one.
fn notes(mesh: &TestMesh, index: usize) -> PathBuf {
    let releases = mesh.data_dir(index).join("releases/web").read_dir().unwrap();
    releases.map(|it| it.unwrap().path().join("tree/notes")).find(|it| it.exists()).unwrap()
}

#[test]
fn damaged_release_is_repaired_by_scrub_or_reseeding() {
    let mut mesh = TestMesh::start(3, "1");
    let GuideStep::Write { text: limits, .. } = all_steps(DISTRIBUTION).remove(0) else {
        panic!("no limits")
    };
    mesh.add_config(1, limits);
    mesh.settle();
    let source = PathBuf::from(mesh.release("v1", ""));
    std::fs::write(source.join("notes"), "sound").unwrap();
    mesh.cli(0, &["deploy", source.to_str().unwrap(), "-g", "web", "--version", "v1"])
        .assert_code(0);
    mesh.deploy("v2");
    let damage = |mesh: &TestMesh, index| std::fs::write(notes(mesh, index), "wrong").unwrap();
    let content = |mesh: &TestMesh, index| std::fs::read_to_string(notes(mesh, index)).unwrap();

    damage(&mesh, 1);
    let scrubbed =
        command(DISTRIBUTION, "baton release scrub").run_in_mesh(&mesh).assert_code(0).stdout;
    assert!(scrubbed.contains("repaired: damage in") && scrubbed.contains("sound"), "{scrubbed}");
    assert_eq!(content(&mesh, 1), "sound");

    // Restart the daemons, because each also caches its recently sent chunks in memory.
    (0..3).for_each(|index| mesh.add_config(index, ""));
    mesh.settle();
    (0..3).for_each(|index| damage(&mesh, index));
    let refused = mesh.cli(0, &["release", "scrub", "--timeout", "1s"]).assert_code(4).stderr;
    assert!(refused.contains("baton release seed DIR --version v1"), "{refused}");
    let diagnosis = mesh.cli(0, &["doctor"]).stdout;
    assert!(diagnosis.contains("release web v1 has damage in"), "{diagnosis}");
    std::fs::rename(&source, mesh.dir().join("v1")).unwrap();
    command(DISTRIBUTION, "baton release seed").run_in_mesh(&mesh).assert_code(0);
    mesh.cli(0, &["rollback", "-g", "web"]).assert_code(0);
    mesh.assert_version("v1");
    assert_eq!([0, 1, 2].map(|index| content(&mesh, index)), ["sound"; 3]);
}

#[test]
fn a_server_outside_the_group_gets_the_files_of_a_release() {
    let mut mesh = TestMesh::start(1, "1");
    let outsider = mesh.add_node_with(|dir| {
        let config = std::fs::read_to_string(dir.join("baton.toml")).unwrap();
        std::fs::write(dir.join("baton.toml"), config.split("[groups").next().unwrap()).unwrap();
    });
    mesh.settle();
    let source = mesh.release("v1", "");
    mesh.cli(0, &["release", "seed", &source, "--version", "v1"]).assert_code(0);
    wait("the release is known", || {
        mesh.cli(outsider, &["release", "list"]).stdout.contains("v1").then_some(())
    });
    let get = command(DISTRIBUTION, "baton release get");
    get.run_in_mesh(&mesh).assert_code(0);
    run(Command::new("diff").arg("-r").arg(&source).arg(mesh.dir().join("web-v1"))).assert_code(0);
    assert!(get.run_in_mesh(&mesh).assert_code(2).stderr.contains("not an empty directory"));
    let unknown = run(&mut mesh.shell(outsider, "baton release get web@v9 --to other"));
    assert!(
        unknown.code != 0 && unknown.stderr.contains("baton release list"),
        "{}",
        unknown.stderr
    );
}
