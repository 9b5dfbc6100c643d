//! Single run of a work, watched from outside the tool.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use baton_tests::programs::run;
use baton_tests::shaped::Traffic;

use crate::site::Site;
use crate::tools::{Tool, start_daemon};
use crate::work::{Case, Work};

/// Time after which a run is given up.
const PATIENCE: Duration = Duration::from_secs(900);

/// Pause between two looks at the receivers.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Result of one run. Times are in seconds. Copies are bytes on the link, with all headers, over those that a receiver lacked.
pub struct Measured {
    pub seeding: f64,
    /// Time of the last receiver.
    pub last: f64,
    /// Time of the median receiver.
    pub median: f64,
    pub processor: f64,
    pub seed_copies: f64,
    /// Copies that the median receiver got.
    pub received_copies: f64,
    /// Copies that the last host got beyond those of the median receiver.
    pub surplus_copies: f64,
    /// Copies between the two zones, in both directions.
    pub crossed_copies: f64,
    /// Most resident memory that the first receiver has had.
    pub memory_mib: f64,
}

pub fn measure(work: &Work, tool: Tool, directory: &Path, congestion: &str) -> Measured {
    let mut site = Site::new(*work, directory, congestion);
    work.write_files(&site.files(), 1);
    tool.prepare(&mut site);
    if work.case == Case::Update {
        distribute(&mut site, tool);
        work.write_files(&site.files(), work.new_every());
    }
    let (before, crossed) = (site.network.traffic(), site.network.crossed_bytes());
    let processor = site.network.processor_time();
    let (seeding, arrivals) = distribute(&mut site, tool);
    let processor = site.network.processor_time().saturating_sub(processor);

    let copies = |bytes: u64| bytes as f64 / work.bytes() as f64;
    let traffic: Vec<Traffic> = site.network.traffic();
    let received = |host: usize| copies(traffic[host].received - before[host].received);
    let mut all: Vec<_> = work.timed().map(received).collect();
    all.sort_by(f64::total_cmp);
    let measured = Measured {
        seeding: seeding.as_secs_f64(),
        last: arrivals[arrivals.len() - 1].as_secs_f64(),
        median: arrivals[arrivals.len() / 2].as_secs_f64(),
        processor: processor.as_secs_f64(),
        seed_copies: copies(traffic[0].sent - before[0].sent),
        received_copies: all[all.len() / 2],
        surplus_copies: received(work.receivers) - all[all.len() / 2],
        crossed_copies: copies(site.network.crossed_bytes() - crossed),
        memory_mib: site.network.peak_memory_kib(1) as f64 / 1024.0,
    };
    for copy in work.timed().map(|host| tool.copy(&site, host).unwrap()) {
        run(Command::new("diff").arg("-rq").arg(site.files()).arg(copy)).code(0);
    }
    eprintln!("{} with {tool}: {:.2} s", work.name, measured.last);
    measured
}

/// Returns the time of the seeding, and the times at which the receivers were complete, the earliest first.
fn distribute(site: &mut Site, tool: Tool) -> (Duration, Vec<Duration>) {
    let begun = Instant::now();
    tool.send(site);
    let seeding = begun.elapsed();
    let (mut waiting, mut arrivals): (Vec<_>, _) = (site.work.timed().collect(), Vec::new());
    let mut has_struck = false;
    while !waiting.is_empty() {
        assert!(begun.elapsed() < PATIENCE, "{tool} has not reached the hosts {waiting:?}");
        std::thread::sleep(LOOK_EVERY);
        has_struck = has_struck || strike(site, begun.elapsed());
        waiting.retain(|host| tool.copy(site, *host).is_none());
        arrivals.resize(site.work.timed().count() - waiting.len(), begun.elapsed());
    }
    assert!(has_struck, "the moment of the fault has not come");
    (seeding, arrivals)
}

/// Causes the fault of the work, if its moment has come. Returns whether nothing is left to do.
fn strike(site: &mut Site, elapsed: Duration) -> bool {
    let work = site.work;
    let is_half_way = work.bound().is_some_and(|bound| elapsed.as_secs_f64() > bound * 0.55);
    match work.case {
        Case::ReceiversKilled | Case::Restart if !is_half_way => return false,
        Case::SeedKilled if !site.log(0).contains("every chunk was sent once") => return false,
        Case::ReceiversKilled => {
            (work.timed().end() + 1..=work.receivers).for_each(|host| site.network.kill(host));
        }
        Case::Restart => {
            site.network.kill(work.receivers);
            start_daemon(site, work.receivers);
        }
        Case::SeedKilled => site.network.kill(0),
        _ => {}
    }
    true
}
