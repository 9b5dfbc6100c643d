//! Measures the memory, CPU time, file descriptors and files that processes use.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;

/// `USER_HZ`, the unit of times in `/proc`. It is the same on every machine that Linux supports
/// today.
const TICKS_PER_SECOND: u32 = 100;

/// Resources of one process, from `/proc`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ResourceUsage {
    /// Resident memory in KiB.
    pub resident_kib: u64,
    /// Anonymous part of the resident memory. It excludes file-backed pages, such as those of the
    /// binary.
    pub own_kib: u64,
    /// Number of open descriptors.
    pub descriptors: u64,
}

impl ResourceUsage {
    /// Reads the resources of a process; `None` if it has ended.
    pub fn of_process(pid: u32) -> Option<Self> {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let kib = |name: &str| {
            status
                .lines()
                .find_map(|it| it.strip_prefix(name))?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        };
        let (resident_kib, own_kib) = (kib("VmRSS:")?, kib("RssAnon:")?);
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64;
        Some(Self { resident_kib, own_kib, descriptors })
    }

    /// Returns whether the growth since `before` suggests a leak. 50 % more memory and a few more
    /// peer connections are normal.
    pub fn has_grown(&self, before: &Self) -> bool {
        const DESCRIPTORS_SLACK: u64 = 10;
        self.own_kib > before.own_kib + before.resident_kib / 2
            || self.descriptors > before.descriptors + DESCRIPTORS_SLACK
    }
}

/// Returns the processor time that a process has used, in user and kernel mode together.
pub fn cpu_time(pid: u32) -> Option<Duration> {
    time_in_stat(pid, 14)
}

/// Returns the processor time of the children for which a process has waited.
pub fn children_cpu_time(pid: u32) -> Option<Duration> {
    time_in_stat(pid, 16)
}

/// Returns the sum of this field and the next, as proc(5) numbers them.
fn time_in_stat(pid: u32, field: usize) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 3 follows the name, which is in parentheses and may contain anything.
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut ticks = rest.split(' ').skip(field - 3);
    let both = ticks.next()?.parse::<u64>().ok()? + ticks.next()?.parse::<u64>().ok()?;
    Some(Duration::from_secs(both) / TICKS_PER_SECOND)
}

/// Counts the files in a directory and below it.
pub fn count_files(dir: &Path) -> usize {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let below = |entry: std::fs::DirEntry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => count_files(&entry.path()),
        _ => 1,
    };
    entries.flatten().map(below).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_of_the_current_process_is_measured() {
        let usage = ResourceUsage::of_process(std::process::id()).unwrap();
        assert!(usage.resident_kib > 500 && usage.descriptors >= 3, "{usage:?}");
        assert!(!usage.has_grown(&usage));
        let more = ResourceUsage { descriptors: usage.descriptors + 11, ..usage };
        assert!(more.has_grown(&usage));
        assert!(cpu_time(std::process::id()).is_some());
        assert_eq!(ResourceUsage::of_process(u32::MAX), None);
    }
}
