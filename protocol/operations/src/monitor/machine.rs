//! Rules for the health of a server's machine: when a disk is too full, and when a clock is wrong.

/// Free space below which the daemon may be unable to write its state.
pub const FULL_BELOW_BYTES: u64 = 4 * 1024 * 1024;

/// Free space below which a disk is nearly full. A release with its unpacked files often needs that
/// much.
pub const DISK_FREE_MIN: u64 = 1 << 30;

/// Number of free inodes below which a disk is about to run out. Few releases have fewer files than
/// this.
pub const INODES_FREE_MIN: u64 = 1_000;

/// Tolerated difference between two clocks. The servers' responses take up to a second to arrive.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 5_000;

/// Amount of a disk's bytes or inodes.
#[derive(Clone, Copy, Debug)]
pub struct DiskResource {
    pub total: u64,
    pub free: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskShortage {
    Inodes,
    Full,
    NearlyFull { threshold_bytes: u64 },
}

/// Returns what a disk lacks. `has_data` says whether it holds the data directory.
pub fn disk_shortage(
    bytes: DiskResource,
    inodes: DiskResource,
    has_data: bool,
) -> Option<DiskShortage> {
    // A disk without the data directory may be small, so its threshold is at most a tenth of its
    // size.
    let threshold_bytes =
        if has_data { DISK_FREE_MIN } else { DISK_FREE_MIN.min(bytes.total / 10) };
    if inodes.free < INODES_FREE_MIN.min(inodes.total / 4) {
        return Some(DiskShortage::Inodes);
    }
    (bytes.free < threshold_bytes).then_some(match bytes.free < FULL_BELOW_BYTES {
        true => DiskShortage::Full,
        false => DiskShortage::NearlyFull { threshold_bytes },
    })
}

/// Returns the servers whose clock is far from the median, each with the milliseconds by which it
/// is ahead. Tokens and releases expire by these clocks.
pub fn wrong_clocks<S>(offsets_ms: impl IntoIterator<Item = (S, i64)>) -> Vec<(S, i64)> {
    let clocks = Vec::from_iter(offsets_ms);
    let mut sorted = Vec::from_iter(clocks.iter().map(|(_, offset)| *offset));
    sorted.sort_unstable();
    let median = sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default();
    let differences =
        clocks.into_iter().map(|(server, offset)| (server, offset.saturating_sub(median)));
    differences.filter(|(_, ahead_ms)| ahead_ms.unsigned_abs() > CLOCK_DIFFERENCE_MAX_MS).collect()
}
