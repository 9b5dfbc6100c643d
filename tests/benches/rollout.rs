//! Measures how much longer a rollout takes than the restarts in it:
//! `cargo bench -p baton-tests --bench rollout`. The result is only printed.
//!
//! A restart lasts as long as the leader lists its permit. It is first timed alone, in the first
//! stage of a rollout, which is one of the twenty nodes. Then all nodes are updated in one stage:
//! the first one alone, and the others two at a time. At best, this takes as long as eleven
//! restarts alone.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use baton_tests::api;
use baton_tests::binaries::testd_binary;
use baton_tests::mesh::{MeshOptions, TestMesh, wait};
use baton_tests::ports::free_port;
use baton_tests::prober::probe;
use rustix::process::{Pid, Signal, kill_process};

const NODES: u32 = 20;
const CAP: u32 = 2;

/// Minimum number of restarts in a row that a rollout needs.
const ROUNDS: u32 = 1 + (NODES - 1).div_ceil(CAP);

/// Number of restarts that are timed alone. Their median is the baseline.
const SINGLE_RESTARTS: usize = 3;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Times of one permit, as the leader reports it.
#[derive(Clone, Copy)]
struct Restart {
    granted: Instant,
    begun: Option<Instant>,
    closed: Instant,
}

/// Watches the permits of a rollout until `until` of them are closed.
fn watch_permits(mesh: &TestMesh, leader: usize, until: usize) -> Vec<Restart> {
    let socket = mesh.data_dir(leader).join("baton.sock");
    let mut seen: BTreeMap<String, Restart> = BTreeMap::new();
    let mut closed = 0;
    let deadline = Instant::now() + Duration::from_secs(300);
    while closed < until {
        assert!(Instant::now() < deadline, "{closed} of {until} restarts");
        let Some(permits) = api::get(&socket, "/v1/permits") else { continue };
        let now = Instant::now();
        let open: BTreeMap<String, bool> = permits
            .as_array()
            .unwrap()
            .iter()
            .map(|permit| (permit["id"].as_str().unwrap().to_owned(), permit["begun"] == true))
            .collect();
        for (id, has_begun) in &open {
            let new = Restart { granted: now, begun: None, closed: now };
            let restart = seen.entry(id.clone()).or_insert(new);
            restart.closed = now;
            restart.begun = restart.begun.or(has_begun.then_some(now));
        }
        closed = seen.len() - open.len();
        std::thread::sleep(POLL_INTERVAL);
    }
    seen.into_values().collect()
}

fn deploy(mesh: &TestMesh, version: &str) {
    let source = mesh.release(version, "");
    mesh.cli(0, &["release", "seed", &source, "--version", version]).assert_code(0);
    for index in 0..mesh.nodes.len() {
        let socket = mesh.data_dir(index).join("baton.sock");
        wait("it is staged everywhere", || {
            let releases = api::get(&socket, "/v1/releases")?;
            let found = releases.as_array()?.iter().find(|it| it["version"] == version)?;
            (found["staged_here"] == true).then_some(())
        });
    }
    mesh.cli(0, &["deploy", version, "-g", "web", "--no-wait"]).assert_code(0);
}

fn time_single_restart(mesh: &TestMesh, version: &str) -> Duration {
    mesh.cli(0, &["group", "set", "web", "--stages", "5,100", "--soak", "5s"]).assert_code(0);
    let leader = mesh.leader();
    deploy(mesh, version);
    let restarts = watch_permits(mesh, leader, 1);
    mesh.cli(0, &["rollout", "promote", "-g", "web"]).assert_code(0);
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait"]).assert_code(0);
    restarts[0].closed - restarts[0].granted
}

fn time_full_rollout(mesh: &TestMesh, version: &str) -> Vec<Restart> {
    mesh.cli(0, &["group", "set", "web", "--stages", "100"]).assert_code(0);
    let leader = mesh.leader();
    deploy(mesh, version);
    watch_permits(mesh, leader, NODES as usize)
}

/// Measures a stop and a start of the service without baton.
fn time_bare_restart(mesh: &TestMesh) -> Duration {
    let port = free_port();
    let release = mesh.release("bare", "");
    let start = || {
        let mut command = Command::new(testd_binary());
        command.arg(port.to_string()).current_dir(&release).stdin(Stdio::null());
        let child = command.spawn().unwrap();
        wait("it answers", || probe(port));
        child
    };
    let mut child = start();
    let begun = Instant::now();
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    child.wait().unwrap();
    child = start();
    let took = begun.elapsed();
    child.kill().unwrap();
    child.wait().unwrap();
    took
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Returns the time from the close of each permit to the grant that replaces it.
fn gaps(restarts: &[Restart]) -> Vec<Duration> {
    let mut closes: Vec<_> = restarts.iter().map(|it| it.closed).collect();
    let mut grants: Vec<_> = restarts.iter().map(|it| it.granted).collect();
    closes.sort_unstable();
    grants.sort_unstable();
    grants.iter().skip(CAP as usize).zip(closes).map(|(grant, close)| *grant - close).collect()
}

fn main() {
    let cap = CAP.to_string();
    let plan =
        MeshOptions { nodes: NODES as usize, max_unavailable: &cap, ..MeshOptions::default() };
    let mesh = TestMesh::start_with(plan);
    mesh.deploy("v1");
    let singles: Vec<_> =
        (0..SINGLE_RESTARTS).map(|n| time_single_restart(&mesh, &format!("alone{n}"))).collect();
    let restarts = time_full_rollout(&mesh, "all");
    let first = restarts.iter().map(|it| it.granted).min().unwrap();
    let last = restarts.iter().map(|it| it.closed).max().unwrap();
    let (rollout, single) = (last - first, median(singles.clone()));
    let best = single * ROUNDS;
    let durations = restarts.iter().map(|it| it.closed - it.granted).collect();
    let slowest = restarts.iter().max_by_key(|it| it.closed - it.granted).unwrap();
    let gaps = gaps(&restarts);
    let longest = gaps.iter().max().copied().unwrap_or_default();
    let begins = restarts.iter().filter_map(|it| Some(it.begun? - it.granted)).collect();
    println!("{NODES} nodes, {CAP} at a time, min_healthy {}", plan.min_healthy);
    println!("bare stop and start of the service   {:?}", time_bare_restart(&mesh));
    println!("a restart alone, median of {SINGLE_RESTARTS}         {single:?} ({singles:?})");
    println!("a restart in the rollout, median     {:?}", median(durations));
    println!(
        "  the slowest                        {:?}, begun after {:?}",
        slowest.closed - slowest.granted,
        slowest.begun.map(|begun| begun - slowest.granted)
    );
    println!("  from grant to begin, median        {:?}", median(begins));
    println!("from a close to the next grant       {:?}, longest {longest:?}", median(gaps));
    println!("the rollout                          {rollout:?}");
    println!(
        "over {ROUNDS} restarts alone               {:.3}",
        rollout.as_secs_f64() / best.as_secs_f64()
    );
}
