//! Works that are measured: their content, their links, and what goes wrong.

use std::io::Read as _;
use std::path::Path;

use baton_tests::shaped::Link;

use crate::tools::Tool::{self, Aria2, Rsync, RsyncOverSsh};

/// Content, hosts and links of a measurement. Speeds are in Mbit/s.
#[derive(Clone, Copy)]
pub struct Work {
    pub name: &'static str,
    pub receivers: usize,
    pub files: u64,
    pub file_kib: u64,
    pub seed_up: Option<f64>,
    pub speed: Option<f64>,
    pub case: Case,
    pub others: &'static [Tool],
}

/// Circumstance of a work. The hosts that it hits are the last ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Case {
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
    /// All hosts have the previous release, and one file in twenty is replaced.
    Update,
    /// The hosts are in two zones.
    Zones,
    /// The links have no limit, and the speed is set in the daemons' `[bandwidth]`.
    Limited,
}

const TWENTY: Work = Work {
    name: "twenty",
    receivers: 20,
    files: 1,
    file_kib: 64 << 10,
    seed_up: Some(25.0),
    speed: Some(25.0),
    case: Case::Plain,
    others: &[],
};

const ONE: Work = Work { receivers: 1, seed_up: None, speed: None, ..TWENTY };

#[rustfmt::skip]
pub const WORKS: [Work; 16] = [
    Work { others: &[Aria2], ..TWENTY },
    Work { name: "twenty-fast", file_kib: 128 << 10, others: &[Aria2], ..TWENTY.at(50.0) },
    Work { name: "slow-seed", receivers: 10, seed_up: Some(10.0), others: &[Aria2], ..TWENTY.at(50.0) },
    Work { name: "one", file_kib: 512 << 10, others: &[Aria2, Rsync], ..ONE.at(800.0) },
    Work { name: "unlimited", file_kib: 1 << 20, others: &[Rsync, RsyncOverSsh], ..ONE },
    Work { name: "small-files", files: 100_000, file_kib: 4, others: &[Rsync], ..ONE.at(1000.0) },
    Work { name: "slow-receiver", case: Case::SlowReceiver, ..TWENTY },
    Work { name: "loss", case: Case::Loss, ..TWENTY },
    Work { name: "receivers-killed", case: Case::ReceiversKilled, ..TWENTY },
    Work { name: "seed-killed", case: Case::SeedKilled, ..TWENTY },
    Work { name: "restart", case: Case::Restart, ..TWENTY },
    Work { name: "corrupt-peer", case: Case::CorruptPeer, ..TWENTY },
    Work { name: "update", files: 2000, file_kib: 64, case: Case::Update, ..TWENTY.at(200.0) },
    Work { name: "zones", case: Case::Zones, ..TWENTY },
    Work { name: "limited", receivers: 5, case: Case::Limited, ..TWENTY.at(100.0) },
    Work { name: HUGE, file_kib: 20 << 20, ..ONE },
];

/// Work that runs only when it is named, because it needs 60 GiB.
pub const HUGE: &str = "huge";

/// An update replaces one file in so many.
const REPLACED_EVERY: usize = 20;

impl Work {
    const fn at(self, speed: f64) -> Self {
        Self { seed_up: Some(speed), speed: Some(speed), ..self }
    }

    /// Returns the bytes that each receiver lacks.
    pub fn bytes(&self) -> u64 {
        self.files * self.file_kib * 1024 / self.new_every() as u64
    }

    /// Returns `n` if every `n`th file is new to the receivers.
    pub fn new_every(&self) -> usize {
        if self.case == Case::Update { REPLACED_EVERY } else { 1 }
    }

    /// Returns the receivers whose time counts.
    pub fn timed(&self) -> std::ops::RangeInclusive<usize> {
        let left_out = match self.case {
            Case::SlowReceiver | Case::Loss | Case::CorruptPeer => 1,
            Case::ReceiversKilled => self.receivers / 10,
            _ => 0,
        };
        1..=self.receivers - left_out
    }

    pub fn links(&self) -> Vec<Link> {
        let link = |host: usize| {
            let hit = |case| self.case == case && host == self.receivers;
            let share = if hit(Case::SlowReceiver) { 0.1 } else { 1.0 };
            let shaped = |speed: Option<f64>| speed.filter(|_| self.case != Case::Limited);
            let speed = shaped(self.speed).map(|it| it * share);
            Link {
                up: if host == 0 { shaped(self.seed_up) } else { speed },
                down: speed,
                loss_percent: if hit(Case::Loss) { 2 } else { 0 },
                is_remote: self.case == Case::Zones && host % 2 == 1,
            }
        };
        (0..=self.receivers).map(link).collect()
    }

    /// Returns the seconds that no protocol can beat. The seed sends one copy, each receiver takes one, and all links
    /// together carry all copies.
    pub fn bound(&self) -> Option<f64> {
        let (seed, each, copies) = (self.seed_up?, self.speed?, self.receivers as f64);
        let fastest = seed.min(each).min((seed + copies * each) / copies);
        Some(self.bytes() as f64 * 8.0 / (fastest * 1e6))
    }

    /// Writes random bytes into every `step`th file, in directories of a thousand.
    pub fn write_files(&self, root: &Path, step: usize) {
        let random = std::fs::File::open("/dev/urandom").unwrap();
        for number in (0..self.files).step_by(step) {
            let directory = root.join((number / 1000).to_string());
            std::fs::create_dir_all(&directory).unwrap();
            let mut file = std::fs::File::create(directory.join(number.to_string())).unwrap();
            std::io::copy(&mut (&random).take(self.file_kib << 10), &mut file).unwrap();
        }
    }
}
