//! Latency of a service while its server receives a release of 256 MiB, over a link without a
//! limit.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::servers::{self, PORT, SERVICE, get};
use crate::{median, quantile};

/// Number and size of the files. All of them are new in each release.
const FILES: (u32, u32) = (4096, 64 << 10);

const REQUEST_INTERVAL: Duration = Duration::from_millis(4);

/// Time for which the idle server is measured.
const IDLE_DURATION: Duration = Duration::from_secs(3);

pub fn measure(runs: u32) {
    let lab = servers::start(&["web1", "web2"]);
    let (seed, receiver) = (&lab["web1"], &lab["web2"]);
    seed.put_file("/root/build/baton.toml", SERVICE);
    servers::form_mesh(
        &lab,
        &[receiver],
        &format!("vars = {{ port = '{PORT}' }}"),
        "--min-healthy 1s",
    );
    seed.output("baton deploy ./build -g web --version first");
    let service = (receiver.address, PORT).into();
    let pairs = Vec::from_iter((1..=runs).map(|number| {
        servers::build(&lab["web1"], number, FILES, FILES.0);
        let idle = p99_during(service, || std::thread::sleep(IDLE_DURATION));
        let has_it = format!("grep -qx v{number} /var/lib/baton/releases/shop/*/tree/VERSION");
        let busy = p99_during(service, || {
            seed.output(&format!("baton release seed ./build --version v{number}"));
            receiver.output(&format!("timeout 300 sh -c 'until {has_it}; do sleep 0.1; done'"));
        });
        (idle, busy)
    }));
    println!("| p99 in ms, idle | while a release arrives | added |\n| --- | --- | --- |");
    println!(
        "| {:.1} | {:.1} | {:.1} |",
        median(pairs.iter().map(|(idle, _)| *idle)),
        median(pairs.iter().map(|(_, busy)| *busy)),
        median(pairs.iter().map(|(idle, busy)| busy - idle)),
    );
}

/// Returns the 99th percentile of the latency during `work`, in milliseconds. Each request is timed
/// from when it was due, so that a stall weighs as much as it would for independent users.
fn p99_during(service: SocketAddr, work: impl FnOnce() + Send) -> f64 {
    std::thread::scope(|scope| {
        let (work, mut times, mut due) = (scope.spawn(work), Vec::new(), Instant::now());
        while !work.is_finished() {
            get(service, "/").unwrap();
            times.push(1000.0 * due.elapsed().as_secs_f64());
            due += REQUEST_INTERVAL;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        quantile(times, 0.99)
    })
}
