//! The workloads of the benchmark: their files, their links, and the fault that is injected.

use std::io::Read as _;
use std::path::Path;

use baton_tests::corpus::{Artifact, CORPUS, LAYER, VENV};
use baton_tests::shaped_network::HostLink;

use crate::tools::TransferTool::{self, Aria2, Rsync, RsyncCompressed, RsyncOverSsh};

/// Content, hosts and links of a measurement. Speeds are in Mbit/s.
#[derive(Clone, Copy)]
pub struct Workload {
    pub name: &'static str,
    pub receivers: usize,
    /// A real artifact, or else `files` of random bytes. Its name then follows that of the workload.
    pub artifact: Option<Artifact>,
    pub files: u64,
    pub file_kib: u64,
    pub seed_up: Option<f64>,
    pub speed: Option<f64>,
    pub scenario: WorkloadScenario,
    pub other_tools: &'static [TransferTool],
}

/// Special condition of a workload. A fault on receivers affects the last ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WorkloadScenario {
    Plain,
    /// The last receiver has a tenth of the speed.
    SlowReceiver,
    /// The last receiver loses 2 % of its packets.
    Loss,
    /// A tenth of the receivers is killed half-way.
    ReceiversKilled,
    /// The seed is killed once it has sent every chunk.
    SeedKilled,
    /// The last receiver is killed half-way, and started again.
    Restart,
    /// The last receiver sends only corrupt chunks.
    CorruptPeer,
    /// All hosts have the previous release. Of random files, one in twenty is replaced.
    Update,
    /// The hosts are in two zones.
    Zones,
    /// The links have no limit, and the speed is set in the daemons' `[bandwidth]`.
    Limited,
}

const TWENTY_RECEIVERS: Workload = Workload {
    name: "twenty",
    receivers: 20,
    artifact: None,
    files: 1,
    file_kib: 64 << 10,
    seed_up: Some(25.0),
    speed: Some(25.0),
    scenario: WorkloadScenario::Plain,
    other_tools: &[],
};

const ONE_RECEIVER: Workload =
    Workload { receivers: 1, seed_up: None, speed: None, ..TWENTY_RECEIVERS };

#[rustfmt::skip]
const RANDOM_WORKLOADS: [Workload; 16] = [
    Workload { other_tools: &[Aria2], ..TWENTY_RECEIVERS },
    Workload { name: "twenty-fast", file_kib: 128 << 10, other_tools: &[Aria2], ..TWENTY_RECEIVERS.with_speed(50.0) },
    Workload { name: "slow-seed", receivers: 10, seed_up: Some(10.0), other_tools: &[Aria2], ..TWENTY_RECEIVERS.with_speed(50.0) },
    Workload { name: "one", file_kib: 512 << 10, other_tools: &[Aria2, Rsync], ..ONE_RECEIVER.with_speed(800.0) },
    Workload { name: "unlimited", file_kib: 1 << 20, other_tools: &[Rsync, RsyncOverSsh], ..ONE_RECEIVER },
    Workload { name: "small-files", files: 100_000, file_kib: 4, other_tools: &[Rsync], ..ONE_RECEIVER.with_speed(1000.0) },
    Workload { name: "slow-receiver", scenario: WorkloadScenario::SlowReceiver, ..TWENTY_RECEIVERS },
    Workload { name: "loss", scenario: WorkloadScenario::Loss, ..TWENTY_RECEIVERS },
    Workload { name: "receivers-killed", scenario: WorkloadScenario::ReceiversKilled, ..TWENTY_RECEIVERS },
    Workload { name: "seed-killed", scenario: WorkloadScenario::SeedKilled, ..TWENTY_RECEIVERS },
    Workload { name: "restart", scenario: WorkloadScenario::Restart, ..TWENTY_RECEIVERS },
    Workload { name: "corrupt-peer", scenario: WorkloadScenario::CorruptPeer, ..TWENTY_RECEIVERS },
    Workload { name: "update", files: 2000, file_kib: 64, scenario: WorkloadScenario::Update, ..TWENTY_RECEIVERS.with_speed(200.0) },
    Workload { name: "zones", scenario: WorkloadScenario::Zones, ..TWENTY_RECEIVERS },
    Workload { name: "limited", receivers: 5, scenario: WorkloadScenario::Limited, ..TWENTY_RECEIVERS.with_speed(100.0) },
    Workload { name: HUGE, file_kib: 20 << 20, ..ONE_RECEIVER },
];

pub fn all() -> Vec<Workload> {
    let first = Workload {
        name: "first",
        other_tools: &[RsyncCompressed],
        ..ONE_RECEIVER.with_speed(25.0)
    };
    let next = Workload { name: "next", scenario: WorkloadScenario::Update, ..first };
    let unlimited = |name, workload| Workload {
        name,
        seed_up: None,
        speed: None,
        other_tools: &[],
        ..workload
    };
    let real_workloads: [(Workload, &[Artifact]); 5] = [
        (first, &CORPUS),
        (unlimited("first-unlimited", first), &[VENV]),
        (next, &CORPUS),
        (Workload { name: "next-image", ..next }, &[LAYER]),
        (unlimited("next-unlimited", next), &CORPUS),
    ];
    let real_workloads = real_workloads.into_iter().flat_map(|(workload, artifacts)| {
        artifacts.iter().map(move |artifact| Workload { artifact: Some(*artifact), ..workload })
    });
    RANDOM_WORKLOADS.into_iter().chain(real_workloads).collect()
}

/// Workload that runs only on request, because it needs 60 GiB.
pub const HUGE: &str = "huge";

/// An update replaces one file out of this many.
const REPLACED_FILE_STEP: usize = 20;

impl Workload {
    const fn with_speed(self, speed: f64) -> Self {
        Self { seed_up: Some(speed), speed: Some(speed), ..self }
    }

    /// Returns the name with that of the artifact, such as `first/venv`.
    pub fn full_name(&self) -> String {
        self.artifact
            .map_or(self.name.to_owned(), |artifact| format!("{}/{}", self.name, artifact.name))
    }

    /// Returns the number of random bytes that each receiver must fetch.
    pub fn bytes(&self) -> u64 {
        self.files * self.file_kib * 1024 / self.new_file_step() as u64
    }

    /// Returns `n` if every `n`th file is new to the receivers.
    fn new_file_step(&self) -> usize {
        if self.scenario == WorkloadScenario::Update { REPLACED_FILE_STEP } else { 1 }
    }

    /// Returns the receivers whose time counts.
    pub fn timed_hosts(&self) -> std::ops::RangeInclusive<usize> {
        let left_out = match self.scenario {
            WorkloadScenario::SlowReceiver
            | WorkloadScenario::Loss
            | WorkloadScenario::CorruptPeer => 1,
            WorkloadScenario::ReceiversKilled => self.receivers / 10,
            _ => 0,
        };
        1..=self.receivers - left_out
    }

    pub fn links(&self) -> Vec<HostLink> {
        let link = |host: usize| {
            let hit = |case| self.scenario == case && host == self.receivers;
            let share = if hit(WorkloadScenario::SlowReceiver) { 0.1 } else { 1.0 };
            let shaped =
                |speed: Option<f64>| speed.filter(|_| self.scenario != WorkloadScenario::Limited);
            let speed = shaped(self.speed).map(|it| it * share);
            HostLink {
                up: if host == 0 { shaped(self.seed_up) } else { speed },
                down: speed,
                loss_percent: if hit(WorkloadScenario::Loss) { 2 } else { 0 },
                is_remote: self.scenario == WorkloadScenario::Zones && host % 2 == 1,
            }
        };
        (0..=self.receivers).map(link).collect()
    }

    /// Returns the theoretical minimum time in seconds. The seed must send one copy, each receiver
    /// must download one, and all links together must carry all copies. A real artifact has no
    /// such bound, because its bytes on the wire depend on the tool.
    pub fn lower_bound(&self) -> Option<f64> {
        let seed = self.seed_up.filter(|_| self.artifact.is_none())?;
        let (each, copies) = (self.speed?, self.receivers as f64);
        let fastest = seed.min(each).min((seed + copies * each) / copies);
        Some(self.bytes() as f64 * 8.0 / (fastest * 1e6))
    }

    /// Writes the files of the first (0) or the next (1) version. Random files lie in directories of
    /// a thousand.
    pub fn write_files(&self, root: &Path, version: usize) {
        if let Some(artifact) = self.artifact {
            return artifact.copy_to(version, root);
        }
        let step = if version == 0 { 1 } else { self.new_file_step() };
        let random = std::fs::File::open("/dev/urandom").unwrap();
        for number in (0..self.files).step_by(step) {
            let directory = root.join((number / 1000).to_string());
            std::fs::create_dir_all(&directory).unwrap();
            let mut file = std::fs::File::create(directory.join(number.to_string())).unwrap();
            std::io::copy(&mut (&random).take(self.file_kib << 10), &mut file).unwrap();
        }
    }
}
