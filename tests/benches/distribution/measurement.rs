//! Runs one workload once with one tool, and measures it from outside the tool.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use baton_tests::binaries::run;
use baton_tests::resource_usage::children_cpu_time;
use baton_tests::shaped_network::LinkTraffic;

use crate::testbed::Testbed;
use crate::tools::{TransferTool, start_daemon};
use crate::workload::{Workload, WorkloadScenario};

const RUN_TIMEOUT: Duration = Duration::from_secs(900);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Result of one run. Times are in seconds. Traffic is in "copies": the bytes on the link,
/// including headers, divided by the bytes that one receiver needed.
pub struct TransferMeasurement {
    pub seeding: f64,
    /// Time of the last receiver.
    pub last: f64,
    /// Time of the median receiver.
    pub median: f64,
    pub cpu_time: f64,
    pub seed_copies: f64,
    /// Copies that the median receiver got.
    pub received_copies: f64,
    /// Copies that the last host got beyond those of the median receiver.
    pub surplus_copies: f64,
    /// Copies between the two zones, in both directions.
    pub cross_zone_copies: f64,
    /// Bytes that all hosts have sent, for each receiver.
    pub wire_mb: f64,
    /// Peak resident memory of the seed, and of the first receiver.
    pub memory_mib: [f64; 2],
}

pub fn measure(
    workload: &Workload,
    tool: TransferTool,
    directory: &Path,
    congestion: &str,
    baton: &Path,
) -> TransferMeasurement {
    let mut site = Testbed::new(*workload, directory, congestion, baton);
    workload.write_files(&site.files(), 0);
    tool.prepare(&mut site);
    if workload.scenario == WorkloadScenario::Update {
        distribute(&mut site, tool);
        workload.write_files(&site.files(), 1);
    }
    let (before, crossed) = (site.network.traffic(), site.network.cross_zone_bytes());
    // The commands that seed are children of this process.
    let cpu_time =
        |site: &Testbed| site.network.cpu_time() + children_cpu_time(std::process::id()).unwrap();
    let processor = cpu_time(&site);
    let (seeding, arrivals) = distribute(&mut site, tool);
    let processor = cpu_time(&site).saturating_sub(processor);

    let copies = |bytes: u64| bytes as f64 / workload.bytes() as f64;
    let traffic: Vec<LinkTraffic> = site.network.traffic();
    let received = |host: usize| copies(traffic[host].received - before[host].received);
    let mut all: Vec<_> = workload.timed_hosts().map(received).collect();
    all.sort_by(f64::total_cmp);
    let sent_bytes: u64 =
        traffic.iter().zip(&before).map(|(now, before)| now.sent - before.sent).sum();
    let measured = TransferMeasurement {
        seeding: seeding.as_secs_f64(),
        last: arrivals[arrivals.len() - 1].as_secs_f64(),
        median: arrivals[arrivals.len() / 2].as_secs_f64(),
        cpu_time: processor.as_secs_f64(),
        seed_copies: copies(traffic[0].sent - before[0].sent),
        received_copies: all[all.len() / 2],
        surplus_copies: received(workload.receivers) - all[all.len() / 2],
        cross_zone_copies: copies(site.network.cross_zone_bytes() - crossed),
        wire_mb: sent_bytes as f64 / workload.receivers as f64 / 1e6,
        memory_mib: [0, 1].map(|host| site.network.peak_memory_kib(host) as f64 / 1024.0),
    };
    for copy in workload.timed_hosts().map(|host| tool.completed_copy(&site, host).unwrap()) {
        run(Command::new("diff").args(["-rq", "--no-dereference"]).arg(site.files()).arg(copy))
            .assert_code(0);
    }
    eprintln!("{} with {tool}: {:.2} s", workload.full_name(), measured.last);
    measured
}

/// Returns the time of the seeding, and the times at which the receivers were complete, the
/// earliest first.
fn distribute(site: &mut Testbed, tool: TransferTool) -> (Duration, Vec<Duration>) {
    let begun = Instant::now();
    tool.send(site);
    let seeding = begun.elapsed();
    let (mut waiting, mut arrivals): (Vec<_>, _) = (site.work.timed_hosts().collect(), Vec::new());
    let mut is_injected = false;
    while !waiting.is_empty() {
        assert!(begun.elapsed() < RUN_TIMEOUT, "{tool} has not reached the hosts {waiting:?}");
        std::thread::sleep(POLL_INTERVAL);
        is_injected = is_injected || inject_fault(site, begun.elapsed());
        waiting.retain(|host| tool.completed_copy(site, *host).is_none());
        arrivals.resize(site.work.timed_hosts().count() - waiting.len(), begun.elapsed());
    }
    assert!(is_injected, "the moment of the fault has not come");
    (seeding, arrivals)
}

/// Injects the workload's fault if it is due. Returns `false` while the fault is still pending.
fn inject_fault(site: &mut Testbed, elapsed: Duration) -> bool {
    let workload = site.work;
    let is_half_way =
        workload.lower_bound().is_some_and(|bound| elapsed.as_secs_f64() > bound * 0.55);
    match workload.scenario {
        WorkloadScenario::ReceiversKilled | WorkloadScenario::Restart if !is_half_way => {
            return false;
        }
        WorkloadScenario::SeedKilled if !site.log(0).contains("every block was sent once") => {
            return false;
        }
        WorkloadScenario::ReceiversKilled => {
            (workload.timed_hosts().end() + 1..=workload.receivers)
                .for_each(|host| site.network.kill(host));
        }
        WorkloadScenario::Restart => {
            site.network.kill(workload.receivers);
            start_daemon(site, workload.receivers);
        }
        WorkloadScenario::SeedKilled => site.network.kill(0),
        _ => {}
    }
    true
}
