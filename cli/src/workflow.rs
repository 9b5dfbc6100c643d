//! Carries out a plan of [`baton_operations::workflow`]: work on several servers, in turn.

use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::wait::poll_interval;
use baton_operations::workflow::{WorkflowBlocker, WorkflowProgress, WorkflowStep};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};

use crate::terminal::output::eprint_line;

/// How long observations may fail. The daemons restart during most workflows, also the one that
/// answers this command.
const OBSERVATION_TIMEOUT: Duration = Duration::from_secs(60);

/// A wait is reported once it is longer than a restart of a daemon, with an election.
const REPORT_DELAY: Duration = Duration::from_secs(15);

/// A workflow that has ended with work left.
pub struct StoppedWorkflow<T> {
    pub progress: WorkflowProgress<T>,
    /// The errors of all failed turns, or else what has blocked the next one.
    pub error: CommandError,
}

/// Asks `next_step` what to do, and runs the turns by `work`, until the plan ends.
pub async fn execute<T, S, W>(
    next_step: impl Fn(WorkflowProgress<T>) -> S,
    work: impl Fn(T) -> W,
) -> Result<(), StoppedWorkflow<T>>
where
    T: Clone + Ord,
    S: Future<Output = Result<WorkflowStep<T>, CommandError>>,
    W: Future<Output = Result<(), CommandError>>,
{
    let (mut progress, mut running) = (WorkflowProgress::default(), FuturesUnordered::new());
    let (mut failures, mut is_reported) = (Vec::new(), false);
    let blocker = loop {
        let observed_at = Instant::now();
        match next_step(progress.clone()).await {
            Ok(WorkflowStep::Start(turn)) => {
                progress.begin(turn.clone());
                running.push(work(turn.clone()).map(|result| (result, turn)));
                continue;
            }
            Ok(WorkflowStep::Done) => return Ok(()),
            Ok(WorkflowStep::Stop(blocker)) => break to_error(&blocker),
            Ok(WorkflowStep::Wait(blocker)) => {
                if progress.waited > REPORT_DELAY && !std::mem::replace(&mut is_reported, true) {
                    eprint_line(&format!("the next server waits: {blocker}"));
                }
            }
            Err(failed) if running.is_empty() && progress.waited > OBSERVATION_TIMEOUT => {
                break failed;
            }
            Ok(WorkflowStep::Join) | Err(_) => {}
        }
        if let Some((result, turn)) = running.next().await {
            progress.end(turn, result.is_ok());
            failures.extend(result.err());
        } else {
            tokio::time::sleep(poll_interval(progress.waited)).await;
            progress.waited += observed_at.elapsed();
        }
    };
    let error = failures.into_iter().reduce(|first, next| CommandError {
        message: format!("{}\n{}", first.message, next.message),
        ..first
    });
    Err(StoppedWorkflow { progress, error: error.unwrap_or(blocker) })
}

fn to_error(blocker: &WorkflowBlocker) -> CommandError {
    let message = match blocker {
        WorkflowBlocker::NotBack(_) | WorkflowBlocker::NotFollowed(_) => {
            format!("{blocker}: {}", suggest(Fix::doctor()))
        }
        _ => blocker.to_string(),
    };
    CommandError { exit: Exit::Paused, message }
}
