//! Compares time and memory for a typical workload and for one ten times as large. Each run uses
//! two new servers, one of which receives the releases.

use clap::ValueEnum;

use crate::median;
use crate::servers::{self, time_seconds};

/// Size of the large workload relative to the typical one.
const FACTOR: u32 = 10;

#[derive(clap::Args)]
pub struct GrowthOptions {
    /// Measure only these.
    #[arg(value_enum)]
    amounts: Vec<Dimension>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Dimension {
    /// The first deployment of 10,000 files of 4 KiB.
    Files,
    /// The first deployment of 64 files of 1 MiB.
    Bytes,
    /// A deployment to each of 3 groups, one after the other.
    Groups,
    /// 30 deployments to one group.
    History,
}

struct Workload {
    /// Number and size of the files.
    files: (u32, u32),
    groups: u32,
    deployments: u32,
}

/// Seconds for all deployments, then the peak memory of the seed and of the receiver in MiB.
type Measurement = [f64; 3];

impl Dimension {
    fn workload(self, factor: u32) -> Workload {
        let least = Workload { files: (1, 4096), groups: 1, deployments: 1 };
        match self {
            Self::Files => Workload { files: (10_000 * factor, 4096), ..least },
            Self::Bytes => Workload { files: (64 * factor, 1 << 20), ..least },
            Self::Groups => Workload { groups: 3 * factor, ..least },
            Self::History => Workload { deployments: 30 * factor, ..least },
        }
    }
}

pub fn compare(options: &GrowthOptions, runs: u32) {
    println!(
        "| amount | seconds | MiB of the seed | MiB of the receiver |\n|{}",
        " --- |".repeat(4)
    );
    let amounts =
        if options.amounts.is_empty() { Dimension::value_variants() } else { &options.amounts };
    for amount in amounts {
        let [usual, large] = [1, FACTOR]
            .map(|factor| Vec::from_iter((0..runs).map(|_| measure(&amount.workload(factor)))));
        let cell = |at: usize| {
            let [usual, large] = [&usual, &large].map(|all| median(all.iter().map(|it| it[at])));
            format!("{usual:.1} to {large:.1}: × {:.1}", large / usual)
        };
        println!("| {amount:?} | {} | {} | {} |", cell(0), cell(1), cell(2));
    }
}

fn measure(work: &Workload) -> Measurement {
    let lab = servers::start(&["web1", "web2"]);
    let (seed, receiver) = (&lab["web1"], &lab["web2"]);
    let groups = Vec::from_iter(
        (0..work.groups)
            .map(|index| if index == 0 { "web".to_owned() } else { format!("web{index}") }),
    );
    let others = groups
        .iter()
        .skip(1)
        .map(|group| format!("[groups.{group}]\ndirectory = '/srv/{group}'\n"));
    let settings = format!("directory = '/srv/web'\n{}", String::from_iter(others));
    seed.put_file("/root/build/baton.toml", "service = 'shop'\n[files]\n");
    servers::form_mesh(&lab, &[receiver], &settings, "--min-healthy 0s --allow-unproven");
    for group in groups.iter().skip(1) {
        seed.wait_for(&format!("baton group set {group} --min-healthy 0s --allow-unproven"));
    }
    let mut took = 0.0;
    for number in 0..work.deployments {
        servers::build(&lab["web1"], number, work.files, 1);
        for group in &groups {
            let command =
                format!("baton deploy ./build -g {group} --service {group} --version v{number}");
            took += time_seconds(|| drop(seed.output(&command)));
            receiver.output(&format!("grep -qx v{number} /srv/{group}/VERSION"));
        }
    }
    [took, servers::peak_mib(seed), servers::peak_mib(receiver)]
}
