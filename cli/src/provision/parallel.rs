//! Runs one task for each server, a few at a time.

use baton_api::exit::CommandError;
use futures::{StreamExt as _, stream};

/// Number of servers that work at the same time. All may get a package from this machine.
const CONCURRENCY: usize = 8;

/// Returns the results and the failures, both in the order of the tasks.
pub async fn run_all<T, F>(tasks: Vec<F>) -> (Vec<T>, Vec<CommandError>)
where
    T: Send + 'static,
    F: Future<Output = Result<T, CommandError>> + Send + 'static,
{
    let run =
        |task| async { tokio::spawn(task).await.unwrap_or_else(|it| Err(CommandError::error(it))) };
    let outcomes: Vec<_> = stream::iter(tasks).map(run).buffered(CONCURRENCY).collect().await;
    let (mut results, mut failures) = (Vec::new(), Vec::new());
    for outcome in outcomes {
        match outcome {
            Ok(result) => results.push(result),
            Err(failed) => failures.push(failed),
        }
    }
    (results, failures)
}

/// Like [`run_all`], but fails with the messages of all servers that failed, and then `hint`.
pub async fn run_on_all<T: Send + 'static>(
    calls: Vec<impl Future<Output = Result<T, CommandError>> + Send + 'static>,
    hint: &str,
) -> Result<Vec<T>, CommandError> {
    let (results, failures) = run_all(calls).await;
    let Some(first_failure) = failures.first() else { return Ok(results) };
    let lines = Vec::from_iter(failures.iter().map(|it| it.message.as_str()).chain([hint]));
    Err(CommandError { message: lines.join("\n"), exit: first_failure.exit })
}
