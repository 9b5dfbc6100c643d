//! Runs maintenance on all servers of a group, a few at a time. Each server requests its own permit
//! to go out of service, so the mesh enforces the cap (the limit on unavailable servers). This
//! module only decides when a server may request one.

use std::time::Instant;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{compare_names, format_duration, list_names};
use baton_base::id::GroupName;
use tokio::task::JoinSet;

use crate::options::global::GlobalOptions;
use crate::ssh::steps::MeshHandle;
use crate::terminal::output::printable;

/// The servers that still need the work.
pub struct MaintenanceQueue {
    pub remaining: Vec<String>,
    /// Number of all servers, including those that an earlier command has finished.
    pub total: usize,
    concurrency: usize,
}

impl MaintenanceQueue {
    /// Queues all servers of a group. A server that is out of service comes first, because it
    /// already counts against the cap.
    pub async fn for_group(
        mesh: &MeshHandle,
        status: &baton_api::view::MeshStatus,
        group: &GroupName,
    ) -> Result<Self, CommandError> {
        let view = status.group(group).ok_or_else(|| {
            CommandError::refused(format!(
                "there is no group {group}; to list them: {}",
                suggest(Fix::list_groups())
            ))
        })?;
        let nodes = mesh.nodes().await?.into_iter().filter(|node| node.groups.contains(&view.name));
        let mut remaining = Vec::from_iter(nodes.map(|node| node.name));
        remaining.sort_by(|a, b| compare_names(a, b));
        remaining.sort_by_key(|name| !view.unavailable.contains_key(name));
        Ok(Self {
            total: remaining.len(),
            remaining,
            concurrency: view.limit.map_or(1, |limit| limit.max(1) as usize),
        })
    }

    /// Runs `work` on the first server alone, and then on as many at once as the cap allows. After
    /// a failure, no further server starts. `work` returns the message to print when its server is
    /// done.
    pub async fn run<F>(
        self,
        globals: &GlobalOptions,
        mut work: impl FnMut(&str) -> F,
    ) -> Result<(), CommandError>
    where
        F: Future<Output = Result<String, CommandError>> + Send + 'static,
    {
        let (mut done_count, mut remaining) =
            (self.total - self.remaining.len(), self.remaining.into_iter());
        let (mut running, mut failures, mut concurrency) = (JoinSet::new(), Vec::new(), 1_usize);
        loop {
            for server in remaining.by_ref().take(if failures.is_empty() {
                concurrency - running.len()
            } else {
                0
            }) {
                let (work, started) = (work(&server), Instant::now());
                running.spawn(async move { Ok((work.await?, server, started.elapsed())) });
            }
            let Some(result) = running.join_next().await else { break };
            match result.unwrap_or_else(|error| Err(CommandError::error(error))) {
                Ok((summary, server, elapsed)) => {
                    (done_count, concurrency) = (done_count + 1, self.concurrency);
                    let seconds_left =
                        elapsed.as_secs() * (self.total - done_count).div_ceil(concurrency) as u64;
                    let time_left_text = (seconds_left > 0 && failures.is_empty())
                        .then(|| format!(", about {} left", format_duration(seconds_left)));
                    globals.print_progress(|| {
                        format!(
                            "{server} {summary}: {done_count} of {}{}",
                            self.total,
                            time_left_text.unwrap_or_default()
                        )
                    });
                }
                Err(failed) => failures.push(failed),
            }
        }
        let Some(exit) = failures.first().map(|failed| failed.exit) else { return Ok(()) };
        let not_started_text = Some(Vec::from_iter(remaining))
            .filter(|remaining| !remaining.is_empty())
            .map(|remaining| format!(", before {}", list_names(&remaining)));
        let causes = Vec::from_iter(failures.into_iter().map(|failed| failed.message)).join("\n");
        let message = format!(
            "stopped at {done_count} of {}{}. To go on from there, mend this and repeat the command:\n{causes}",
            self.total,
            not_started_text.unwrap_or_default()
        );
        Err(CommandError { exit, message: printable(&message).into_owned() })
    }
}
