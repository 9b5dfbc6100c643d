//! Runs maintenance on all servers of a group, a few at a time. Each server requests its own permit
//! to go out of service, so the mesh enforces the cap (the limit on unavailable servers). A
//! [`TurnPlan`] decides when a server may request one.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use tokio::sync::Mutex;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{compare_names, format_duration, list_names};
use baton_base::id::GroupName;
use baton_operations::workflow::turns::{TurnCandidate, TurnPlan};

use crate::options::global::GlobalOptions;
use crate::terminal::output::printable;
use crate::workflow::{self, StoppedWorkflow};

/// The servers that still need the work.
pub struct MaintenanceQueue {
    pub plan: TurnPlan,
    /// Number of all servers, including those that an earlier command has finished.
    pub total: usize,
}

impl MaintenanceQueue {
    /// Queues all servers of a group.
    pub async fn for_group(
        globals: &GlobalOptions,
        status: &baton_api::view::MeshStatus,
        group: &GroupName,
    ) -> Result<Self, CommandError> {
        let view = status.group(group).ok_or_else(|| {
            CommandError::refused(format!(
                "there is no group {group}; to list them: {}",
                suggest(Fix::list_groups())
            ))
        })?;
        let nodes = globals
            .client()
            .nodes()
            .await?
            .into_iter()
            .filter(|node| node.groups.contains(&view.name));
        let mut servers = Vec::from_iter(nodes.map(|node| TurnCandidate {
            is_out_of_service: view.unavailable.contains_key(&node.name),
            name: node.name,
            ..TurnCandidate::default()
        }));
        servers.sort_by(|a, b| compare_names(&a.name, &b.name));
        Ok(Self { total: servers.len(), plan: TurnPlan::for_services(servers, view.limit) })
    }

    /// Runs `work` on each server. It returns the message to print when its server is done.
    pub async fn run<F>(
        self,
        globals: &GlobalOptions,
        work: impl FnMut(&str) -> F,
    ) -> Result<(), CommandError>
    where
        F: Future<Output = Result<String, CommandError>> + Send + 'static,
    {
        let (Self { plan, total }, work) = (&self, Mutex::new(work));
        let done_count = AtomicUsize::new(total - plan.order.len());
        let run_turn = async |server: String| {
            // The work blocks its thread while ssh runs.
            let (task, started) = (tokio::spawn(work.lock().await(&server)), Instant::now());
            let summary = task.await.map_err(CommandError::error)??;
            let done = done_count.fetch_add(1, Ordering::Relaxed) + 1;
            let rounds_left = (total - done).div_ceil(plan.concurrency);
            let time_left = match started.elapsed().as_secs() * rounds_left as u64 {
                0 => String::new(),
                seconds => format!(", about {} left", format_duration(seconds)),
            };
            globals.print_progress(|| format!("{server} {summary}: {done} of {total}{time_left}"));
            Ok(())
        };
        let result = workflow::execute(
            |progress| ready(Ok(plan.next_step(&progress, &BTreeSet::new()))),
            run_turn,
        )
        .await;
        let Err(StoppedWorkflow { progress, error }) = result else { return Ok(()) };
        let not_started_text = Some(Vec::from_iter(plan.remaining(&progress).cloned()))
            .filter(|remaining| !remaining.is_empty())
            .map(|remaining| format!(", before {}", list_names(&remaining)));
        let message = format!(
            "stopped at {} of {total}{}. To go on from there, fix this and repeat the command:\n{}",
            done_count.into_inner(),
            not_started_text.unwrap_or_default(),
            error.message
        );
        Err(CommandError { message: printable(&message).into_owned(), ..error })
    }
}
