//! A flood of connections to the nodes of a test's own mesh, from one loopback address.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::mesh::{MeshOptions, TestMesh, wait};

/// Address of the attacker. The members all use 127.0.0.1.
const ATTACKER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 66)), 0);

/// Connections per second that the attacker opens to one node.
const PER_SECOND: u64 = 1_000;

/// Maximum number of connections that the attacker holds open to one node. This is more than a node
/// accepts at once.
const HELD_MAX: usize = 200;

/// Maximum resident memory of a daemon.
const RESIDENT_KIB_MAX: u64 = 100 * 1024;

/// Attacker that runs until this value is dropped.
struct Attacker {
    stop: Arc<AtomicBool>,
    opened: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl Attacker {
    fn start(target: SocketAddr) -> Self {
        assert!(target.ip().is_loopback(), "only this machine is attacked");
        let (ended, opened) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (until, count) = (Arc::clone(&ended), Arc::clone(&opened));
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(attack(target, &until, &count));
        });
        Self { stop: ended, opened, thread: Some(thread) }
    }
}

impl Drop for Attacker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Opens connections that stay silent, or send what no peer sends.
async fn attack(target: SocketAddr, ended: &AtomicBool, opened: &AtomicU64) {
    let mut held = VecDeque::new();
    let mut tick = interval(Duration::from_millis(10));
    tick.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while !ended.load(Ordering::Relaxed) {
        tick.tick().await;
        for _ in 0..PER_SECOND / 100 {
            // A node that is down refuses connections, and an overloaded one does not answer.
            let Ok(Ok(stream)) = timeout(Duration::from_millis(100), connect(target)).await else {
                continue;
            };
            if opened.fetch_add(1, Ordering::Relaxed).is_multiple_of(4) {
                let _ = stream.try_write(&[b'x'; 1024]);
            }
            held.push_back(stream);
            if held.len() > HELD_MAX {
                held.pop_front();
            }
        }
    }
}

async fn connect(target: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // Closes with a reset, so that the port is free again at once.
    socket.set_zero_linger()?;
    socket.bind(ATTACKER)?;
    socket.connect(target).await
}

/// Floods each node of a mesh for `duration` and restarts one member meanwhile. Asserts that the
/// members stay connected and within their memory limit. Returns one line with the measurements.
pub fn assert_withstands_flood(duration: Duration) -> String {
    let mut mesh = TestMesh::start_with(MeshOptions { nodes: 3, ..MeshOptions::default() });
    mesh.settle();
    let attackers: Vec<_> = addresses(&mesh).into_iter().map(Attacker::start).collect();
    let begun = Instant::now();
    assert_stay_connected(&mesh, duration / 2);

    mesh.kill_daemon(2);
    wait("the others notice", || (!all_connected(&mesh, 0)).then_some(()));
    let restarted = Instant::now();
    mesh.start_daemon(2);
    wait("the restarted member is back", || {
        (0..3).all(|index| all_connected(&mesh, index)).then_some(())
    });
    let back = restarted.elapsed();

    assert_stay_connected(&mesh, duration.saturating_sub(begun.elapsed()));
    let seconds = begun.elapsed().as_secs_f64();
    let opened: u64 = attackers.iter().map(|it| it.opened.load(Ordering::Relaxed)).sum();
    drop(attackers);
    let peak = (0..3).map(|index| peak_resident_kib(&mesh, index)).max().unwrap();
    assert!(peak < RESIDENT_KIB_MAX, "{peak} KiB resident");
    format!(
        "{:.0} connections a second to each of 3 nodes for {seconds:.0} s: reconnected after {:.1} s, at \
         most {:.1} MiB resident",
        opened as f64 / 3.0 / seconds,
        back.as_secs_f64(),
        peak as f64 / 1024.0
    )
}

/// Asserts that all members stay connected during `duration`.
fn assert_stay_connected(mesh: &TestMesh, duration: Duration) {
    let until = Instant::now() + duration;
    while Instant::now() < until {
        assert!((0..3).all(|index| all_connected(mesh, index)), "a member was disconnected");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Returns the addresses on which the members listen for each other.
fn addresses(mesh: &TestMesh) -> Vec<SocketAddr> {
    let nodes = mesh.json(0, "server list").unwrap();
    let address = |node: &Value| node["addresses"][0].as_str().unwrap().parse().unwrap();
    nodes.as_array().unwrap().iter().map(address).collect()
}

/// Returns whether a node reports a connection to every member.
fn all_connected(mesh: &TestMesh, index: usize) -> bool {
    let nodes = mesh.json(index, "server list").unwrap_or_default();
    let nodes = nodes.as_array().map_or(&[][..], Vec::as_slice);
    nodes.len() == 3 && nodes.iter().all(|node| node["connected"] == true)
}

/// Returns the peak of the resident memory of a node's daemon (proc_pid_status(5)).
fn peak_resident_kib(mesh: &TestMesh, index: usize) -> u64 {
    let pid = mesh.daemon_pid(index).as_raw_nonzero();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().trim_end_matches(" kB").parse().unwrap()
}
