//! Checks whether the server has enough free memory for a second instance of a service.

use std::fs;

use procfs_core::{FromRead as _, Meminfo};

use baton_rollout::health::report::MemoryShortage;

/// Number of processes of one service that are counted.
const PROCESSES_MAX: usize = 4096;

/// Returns the shortage if a second copy of `process` and its descendants would not fit into
/// memory. Does blocking I/O.
pub fn shortage(process: u32) -> Option<MemoryShortage> {
    let available_mib = Meminfo::from_file("/proc/meminfo").ok()?.mem_available? >> 20;
    let used_mib = used_kib(process) / 1024;
    (used_mib > available_mib).then_some(MemoryShortage { used_mib, available_mib })
}

/// Returns the anonymous memory of a process tree. Pages that workers share with their parent count
/// once per process, so this is an upper bound.
fn used_kib(process: u32) -> u64 {
    let (mut pending_pids, mut sum) = (vec![process], 0);
    for _ in 0..PROCESSES_MAX {
        let Some(process) = pending_pids.pop() else { break };
        sum += baton_host::processes::status(process)
            .ok()
            .and_then(|it| it.rssanon)
            .unwrap_or_default();
        let children = fs::read_to_string(format!("/proc/{process}/task/{process}/children"))
            .unwrap_or_default();
        pending_pids
            .extend(children.split_whitespace().filter_map(|child| child.parse::<u32>().ok()));
    }
    sum
}
