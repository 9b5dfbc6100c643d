//! Rules for disks that are full, nearly full or broken.

use baton_api::fix::Fix;
use baton_api::health::{Disk, NodeHealth};
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::format_bytes;
use baton_operations::monitor::machine::{DiskResource, DiskShortage, disk_shortage};
use baton_rollout::health::report::WriteFault;

use super::Observations;

/// Reports disks that are full or nearly full.
pub fn check(observations: &Observations) -> Vec<Problem> {
    let server_problems = |node: &NodeHealth| {
        let mut problems =
            Vec::from_iter(node.disks.iter().filter_map(|disk| disk_problem(&node.node, disk)));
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

/// Reports servers whose disks hang or fail. [`check`] names a full disk, with what fills it.
pub fn write_faults(observations: &Observations) -> Vec<Problem> {
    let faults = observations.status.write_faults.iter();
    let to_problem = |(server, fault): (&String, &WriteFault)| {
        ProblemKind::Disk
            .for_server(server, format!("cannot write its state: {fault}"))
            .with_topic("state")
            .with_fix(Fix::kernel_log().on(server).hint("for the cause"))
            .with_fix(Fix::manual("repair the disk; the server then takes part again by itself"))
    };
    faults.filter(|(_, fault)| **fault != WriteFault::Full).map(to_problem).collect()
}

fn disk_problem(server: &str, disk: &Disk) -> Option<Problem> {
    let Disk { path, free_inodes, .. } = disk;
    let bytes = DiskResource { total: disk.bytes, free: disk.free_bytes };
    let inodes = DiskResource { total: disk.inodes, free: *free_inodes };
    // The suggested commands list what takes more than 2% of the disk.
    let large_files = Fix::large_files(disk.bytes / 50 / 1024, path);
    let (state, fix) = match disk_shortage(bytes, inodes, disk.has_data)? {
        DiskShortage::Inodes => (
            format!("running out of inodes: {free_inodes} are free"),
            Fix::large_directories(disk.inodes / 50, path),
        ),
        DiskShortage::Full => ("full".to_owned(), large_files),
        DiskShortage::NearlyFull { threshold_bytes } => {
            let [free, threshold] = [disk.free_bytes, threshold_bytes].map(format_bytes);
            (format!("nearly full: {free} are free, less than {threshold}"), large_files)
        }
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
        for (node, free_bytes) in observations.health.nodes.iter_mut().zip([1 << 30, 300 << 20]) {
            let (path, bytes, inodes) = ("/".to_owned(), 4 << 30, 1 << 20);
            node.disks =
                vec![Disk { path, has_data: true, bytes, free_bytes, inodes, free_inodes: inodes }];
        }
        let problems = check(&observations);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(
            problems[0].problem.ends_with("300.0 MiB are free, less than 1.0 GiB"),
            "{problems:?}"
        );
    }
}
