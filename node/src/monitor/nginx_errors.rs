//! Copies each group's nginx errors into the journal for `baton logs`, and tracks the faults that
//! should be reported as a problem.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;

use super::MonitorState;
use baton_balancer::nginx::{ErrorLogReader, JournalWriter};

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a fault counts toward a problem.
const FAULT_WINDOW: Duration = Duration::from_secs(120);

/// Number of recent faults that make a problem. A single odd request should not alert anyone.
const FAULTS_MIN: usize = 3;

pub(super) async fn forward(state: Arc<MonitorState>, groups: BTreeSet<GroupName>) {
    if groups.is_empty() {
        return;
    }
    let (mut logs, mut faults) = (ErrorLogReader::new(&groups), BTreeMap::new());
    let mut journals = BTreeMap::new();
    loop {
        let Ok((lines_by_group, reader)) =
            tokio::task::spawn_blocking(move || (logs.read(), logs)).await
        else {
            return;
        };
        logs = reader;
        for (group, lines) in lines_by_group {
            let new_journal = || JournalWriter::new(&group, "lines in nginx's error log");
            let journal = journals.entry(group.clone()).or_insert_with(new_journal);
            journal.write(Instant::now(), lines.iter().map(|line| line.text.clone()), lines.len());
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
