//! Copies each group's nginx errors into the journal for `baton logs`, and tracks the faults that
//! should be reported as a problem.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;

use super::MonitorState;
use baton_balancer::nginx::{ErrorLine, ErrorLogReader};
use baton_service::output::nginx_log_unit;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Applies to each group.
const LINES_PER_POLL_MAX: usize = 20;

/// How long a fault counts toward a problem.
const FAULT_WINDOW: Duration = Duration::from_secs(120);

/// Number of recent faults that make a problem. A single odd request should not alert anyone.
const FAULTS_MIN: usize = 3;

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

pub(super) async fn forward(state: Arc<MonitorState>, groups: BTreeSet<GroupName>) {
    if groups.is_empty() {
        return;
    }
    let (mut logs, mut faults) = (ErrorLogReader::new(&groups), BTreeMap::new());
    loop {
        let Ok((lines_by_group, reader)) =
            tokio::task::spawn_blocking(move || (logs.read(), logs)).await
        else {
            return;
        };
        logs = reader;
        for (group, lines) in lines_by_group.into_iter().filter(|(_, lines)| !lines.is_empty()) {
            if let Err(error) = write_to_journal(&group, &lines) {
                tracing::debug!(%error, "nginx's errors are only in its own log");
            }
            for fault in lines.into_iter().filter_map(|line| line.fault) {
                let latest_faults = faults.entry(group.clone()).or_insert_with(Vec::new);
                latest_faults.insert(0, (Instant::now(), fault));
                latest_faults.truncate(FAULTS_MIN);
            }
        }
        let current_faults = faults.iter().filter_map(|(group, latest_faults)| {
            let (at, fault) = latest_faults.get(FAULTS_MIN - 1)?;
            (at.elapsed() < FAULT_WINDOW).then(|| (group.clone(), fault.clone()))
        });
        state.nginx_errors.send_replace(current_faults.collect_map());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Writes journal entries that refer to a unit of the group. `journalctl --unit` shows them if root
/// has sent them.
fn write_to_journal(group: &GroupName, lines: &[ErrorLine]) -> io::Result<()> {
    let (socket, unit) = (UnixDatagram::unbound()?, nginx_log_unit(group));
    socket.set_nonblocking(true)?;
    let overflow_line = (lines.len() > LINES_PER_POLL_MAX).then(|| {
        format!("and {} more lines in nginx's error log", lines.len() - LINES_PER_POLL_MAX)
    });
    for text in lines.iter().take(LINES_PER_POLL_MAX).map(|line| &line.text).chain(&overflow_line) {
        socket.send_to(
            format!("MESSAGE={text}\nSYSLOG_IDENTIFIER=nginx\nOBJECT_SYSTEMD_UNIT={unit}\n")
                .as_bytes(),
            JOURNAL_SOCKET,
        )?;
    }
    Ok(())
}
