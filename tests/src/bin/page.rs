//! `cargo run --release --bin page` measures the CPU time of a daemon that serves its web page, in
//! a mesh of 500 real daemons whose services keep changing between ready and not ready. It exits
//! with 0 only if the open page adds less than 10 % of a core. What the daemon needs without the page, such as
//! the leader's exchange with each member, is only printed.
//!
//! Two cores cannot run 500 daemons. Some members are therefore stopped after they have joined.
//! Only the first seven members are reachable, which saves the others most connections. The
//! measured time is scaled up to all members before it is compared with the limit.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use baton_tests::binaries::run;
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::ports::free_port;
use baton_tests::resource_usage::cpu_time;
use clap::Parser;
use serde_json::Value;

const CORE_SHARE_MAX: f64 = 0.1;

/// Nodes that join at the same time.
const JOIN_BATCH_SIZE: usize = 25;

/// Priority of the daemons that cannot be reached.
const NICENESS: i32 = 19;

/// Measure the cost of the web page in a large mesh.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of members.
    #[arg(long, default_value_t = 500)]
    nodes: usize,
    /// Number of members whose daemons keep running. Their services change every eight seconds.
    #[arg(long, default_value_t = 200)]
    running: usize,
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
}

fn main() -> ExitCode {
    let Arguments { nodes, running, seconds } = Arguments::parse();
    let (mut mesh, ports) = (TestMesh::start(7, "1"), [0; 7].map(|_| free_port()));
    ports.iter().enumerate().for_each(|(at, port)| {
        mesh.add_keys(at, &format!("web_listen = '127.0.0.1:{port}'\nweb_sign_in = false"))
    });
    mesh.deploy_with_mode("v1", "calm");
    // Daemons started later inherit this low priority. At equal priority, the voters would miss
    // heartbeats during each batch and hold elections endlessly.
    rustix::process::setpriority_process(None, NICENESS).unwrap();
    while mesh.nodes.len() < ports.len() + nodes - running {
        let before = mesh.nodes.len();
        grow(&mut mesh, (before + JOIN_BATCH_SIZE).min(ports.len() + nodes - running));
        (before..mesh.nodes.len()).for_each(|at| mesh.kill_daemon(at));
    }
    grow(&mut mesh, nodes);
    mesh.ports().into_iter().for_each(|port| _ = request(port, "/flap").lines().count());
    let leader = mesh.leader();
    let mut passed = true;
    for (role, at) in [("leader", leader), ("other node", (leader + 1) % ports.len())] {
        let pid = mesh.daemon_pid(at).as_raw_nonzero().get().unsigned_abs();
        let duration = Duration::from_secs(seconds);
        let without = core_share(pid, || std::thread::sleep(duration));
        let mut changed = 0;
        let with = core_share(pid, || changed = count_row_changes(ports[at], duration));
        let silent = mesh.json(leader, "status").unwrap()["silent"].as_array().map(Vec::len);
        println!(
            "{role}: {:.1} % of a core with the page open, {:.1} % without; the page showed {} changes a second; silent: {silent:?}",
            with * 100.0,
            without * 100.0,
            changed / seconds
        );
        let scaled = (with - without) * nodes as f64 / running as f64;
        println!(
            "  the page, scaled to all members: {:.1} %, with a limit of {:.0} %",
            scaled * 100.0,
            CORE_SHARE_MAX * 100.0
        );
        passed &= scaled < CORE_SHARE_MAX;
    }
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn grow(mesh: &mut TestMesh, nodes: usize) {
    let (releases, closed) = (mesh.data_dir(0).join("releases"), free_port());
    let hide = |dir: &Path| {
        let config = std::fs::read_to_string(dir.join("baton.toml")).unwrap();
        std::fs::write(
            dir.join("baton.toml"),
            format!("advertise = ['127.0.0.1:{closed}']\n{config}"),
        )
        .unwrap();
        // A node gets chunks only from its neighbors.
        run(Command::new("cp").arg("-a").arg(&releases).arg(dir)).assert_code(0);
    };
    while mesh.nodes.len() < nodes {
        let mut serving = mesh.nodes.len() as u64;
        mesh.renew_token(0, &[]);
        (0..JOIN_BATCH_SIZE.min(nodes - mesh.nodes.len()))
            .for_each(|_| _ = mesh.add_node_with(hide));
        while serving < mesh.nodes.len() as u64 {
            serving = wait("a further server serves", || {
                std::thread::sleep(Duration::from_secs(1));
                mesh.json(0, "status")?["groups"][0]["counted"].as_u64().filter(|it| *it > serving)
            });
        }
        eprintln!("{serving} nodes");
    }
}

fn request(port: u16, path: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n").as_bytes()).unwrap();
    BufReader::new(stream)
}

/// Returns the share of a core that a process uses during `work`.
fn core_share(pid: u32, work: impl FnOnce()) -> f64 {
    let (begun, before) = (Instant::now(), cpu_time(pid).unwrap());
    work();
    (cpu_time(pid).unwrap() - before).as_secs_f64() / begun.elapsed().as_secs_f64()
}

/// Reads the updates of the group's page, which is the largest. Returns how often a row of its
/// table of servers has changed.
fn count_row_changes(port: u16, duration: Duration) -> u64 {
    let (until, mut before, mut changed) = (Instant::now() + duration, Vec::new(), 0);
    for line in
        request(port, "/live?page=/groups/web").lines().take_while(|_| Instant::now() < until)
    {
        let Some(update) = line.unwrap().strip_prefix("data: ").map(serde_json::from_str::<Value>)
        else {
            continue;
        };
        let Some(table) = update.unwrap()["changed"]["servers"].as_str().map(str::to_owned) else {
            continue;
        };
        let rows: Vec<_> = table.split("<tr>").map(str::to_owned).collect();
        changed += rows.iter().zip(&before).filter(|(new, old)| new != old).count() as u64;
        before = rows;
    }
    changed
}
