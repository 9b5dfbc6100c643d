//! Polls a server's maintenance until the work may start, or until the maintenance has finished.

use std::time::{Duration, Instant};

use baton_api::exit::CommandError;
use baton_api::view::{MaintenanceState, MaintenanceView};
use baton_base::id::MaintenanceId;

use crate::options::global::GlobalOptions;
use crate::terminal::output::{OutputFormat, eprint_line};
use crate::terminal::signals::Signals;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the daemon may be unreachable, for example during its upgrade.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum age of the response on which the work starts. After an older one, the server may already
/// be back in service.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaintenanceGoal {
    /// Nobody uses the server.
    OutOfService,
    /// The maintenance is over, and the server no longer counts as out of service.
    Finished,
}

#[derive(Debug)]
pub enum WaitOutcome {
    Reached,
    /// An admin returned the server to service before the goal was reached.
    Returned,
    /// Holds the last known blocker.
    Interrupted(Interruption, Option<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    Signal,
    /// The wait or the drain took too long.
    Timeout,
}

/// Waits until the maintenance reaches `goal`. Prints each change to standard error, because
/// standard output belongs to the command that `baton guard` runs.
pub async fn wait(
    globals: &GlobalOptions,
    signals: &mut Signals,
    id: MaintenanceId,
    goal: MaintenanceGoal,
    timeout: Duration,
) -> Result<WaitOutcome, CommandError> {
    let deadline = Instant::now() + timeout;
    let (mut last_response_at, mut last_view) = (Instant::now(), None);
    loop {
        let requested_at = Instant::now();
        match globals.client().maintenance().await {
            Ok(maintenances) if requested_at.elapsed() <= RESPONSE_AGE_MAX => {
                last_response_at = requested_at;
                let view = maintenances.into_iter().find(|view| view.id == id);
                match (goal, view.as_ref().map(|view| view.state)) {
                    // The work must not start if a signal arrived during the request.
                    (MaintenanceGoal::OutOfService, Some(MaintenanceState::Out))
                        if signals.has_arrived().await =>
                    {
                        return Ok(WaitOutcome::Interrupted(Interruption::Signal, None));
                    }
                    (MaintenanceGoal::OutOfService, Some(MaintenanceState::Out))
                    | (MaintenanceGoal::Finished, None) => {
                        view.iter().for_each(|view| print_open_connections(globals.output, view));
                        return Ok(WaitOutcome::Reached);
                    }
                    // A draining server counts against the limit on unavailable servers, and a
                    // balancer may never stop sending to it.
                    (MaintenanceGoal::OutOfService, Some(MaintenanceState::Draining))
                        if view.as_ref().is_some_and(|view| view.overdue) =>
                    {
                        let blocker = view.and_then(|view| view.reason);
                        return Ok(WaitOutcome::Interrupted(Interruption::Timeout, blocker));
                    }
                    // If no leader responds, the queried node may not know of the request yet.
                    (MaintenanceGoal::OutOfService, None) if last_view.is_none() => {}
                    (MaintenanceGoal::OutOfService, None | Some(MaintenanceState::Returning)) => {
                        return Ok(WaitOutcome::Returned);
                    }
                    _ => {}
                }
                if view.is_some() && view != last_view {
                    view.iter().for_each(|view| print_state(globals.output, view));
                    last_view = view;
                }
            }
            Err(failed) if last_response_at.elapsed() > UNREACHABLE_TIMEOUT => return Err(failed),
            Ok(_) | Err(_) => {}
        }
        let interruption = tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {
                (Instant::now() >= deadline).then_some(Interruption::Timeout)
            }
            _ = signals.next() => Some(Interruption::Signal),
        };
        if let Some(interruption) = interruption {
            return Ok(WaitOutcome::Interrupted(
                interruption,
                last_view.and_then(|view| view.reason),
            ));
        }
    }
}

fn print_state(format: OutputFormat, view: &MaintenanceView) {
    let line = match format {
        OutputFormat::Text => view.to_string(),
        OutputFormat::Json => serde_json::to_string(view).unwrap_or_default(),
    };
    eprint_line(&line);
}

/// Reports the connections that a server still has when its work begins.
fn print_open_connections(format: OutputFormat, view: &MaintenanceView) {
    match (format, &view.reason) {
        (OutputFormat::Text, Some(open_connections)) => {
            eprint_line(&format!("{}: {open_connections}", view.node))
        }
        (OutputFormat::Json, Some(_)) => print_state(format, view),
        (_, None) => {}
    }
}
