//! Rules for disks that are full or nearly full, with their thresholds.

use baton_api::fix::Fix;
use baton_api::health::{Disk, NodeHealth};
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::format_bytes;

use super::Observations;

/// Free space below which the daemon may be unable to write its state.
pub(super) const FULL_BELOW_BYTES: u64 = 4 * 1024 * 1024;

/// Free space below which a disk is nearly full. A release with its unpacked files often needs that
/// much.
const DISK_FREE_MIN: u64 = 1 << 30;

/// Number of free inodes below which a disk is about to run out. Few releases have fewer files than
/// this.
const INODES_FREE_MIN: u64 = 1_000;

/// Reports disks that are full or nearly full.
pub fn check(observations: &Observations) -> Vec<Problem> {
    let server_problems = |node: &NodeHealth| {
        // An older daemon reports only one disk, without its size.
        let legacy_disk =
            node.disk_free_bytes.filter(|_| node.disks.is_empty()).map(|free_bytes| Disk {
                path: "/".to_owned(),
                has_data: true,
                bytes: 4 * DISK_FREE_MIN,
                free_bytes,
                inodes: 4 * INODES_FREE_MIN,
                free_inodes: node.disk_free_inodes.unwrap_or(u64::MAX),
            });
        let mut problems = Vec::from_iter(
            node.disks.iter().chain(&legacy_disk).filter_map(|disk| disk_problem(&node.node, disk)),
        );
        if problems.is_empty() && node.lacks_room {
            problems.push(
                ProblemKind::Disk
                    .for_server(&node.node, "the disk or the quota of the data directory is full"),
            );
        }
        problems
    };
    observations.health.nodes.iter().flat_map(server_problems).collect()
}

fn disk_problem(server: &str, disk: &Disk) -> Option<Problem> {
    let Disk { path, free_inodes, .. } = disk;
    // A disk without the data directory may be small, so its threshold is at most a tenth of its
    // size.
    let threshold = if disk.has_data { DISK_FREE_MIN } else { DISK_FREE_MIN.min(disk.bytes / 10) };
    // The suggested commands list what takes more than 2% of the disk.
    let (state, fix) = if *free_inodes < INODES_FREE_MIN.min(disk.inodes / 4) {
        (
            format!("running out of inodes: {free_inodes} are free"),
            Fix::large_directories(disk.inodes / 50, path),
        )
    } else if disk.free_bytes < threshold {
        let state = match disk.free_bytes < FULL_BELOW_BYTES {
            true => "full".to_owned(),
            false => format!(
                "nearly full: {} are free, less than {}",
                format_bytes(disk.free_bytes),
                format_bytes(threshold)
            ),
        };
        (state, Fix::large_files(disk.bytes / 50 / 1024, path))
    } else {
        return None;
    };
    let name = if disk.has_data { "the data directory" } else { path };
    Some(
        ProblemKind::Disk
            .for_server(server, format!("the disk of {name} is {state}"))
            .with_topic(path)
            .with_fix(fix.on(server).hint("to see what fills it")),
    )
}

#[cfg(test)]
mod tests {
    use super::super::tests::three_servers;
    use super::*;

    #[test]
    fn disk_is_reported_before_it_is_full() {
        let mut observations = three_servers();
        observations.health.nodes[0].disk_free_bytes = Some(DISK_FREE_MIN);
        observations.health.nodes[1].disk_free_bytes = Some(300 << 20);
        let problems = check(&observations);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(
            problems[0].problem.ends_with("300.0 MiB are free, less than 1.0 GiB"),
            "{problems:?}"
        );
    }
}
