//! Wait for a state of a maintenance.

use std::time::{Duration, Instant};

use baton_api::exit::CommandError;
use baton_api::view::{MaintenanceState, MaintenanceView};
use baton_base::id::MaintenanceId;

use crate::options::shared::Shared;
use crate::terminal::output::{Format, tell_line};
use crate::terminal::signals::Signals;

/// Interval at which the maintenance is polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long the daemon may be unreachable, as while it is updated.
const AWAY_FOR: Duration = Duration::from_secs(60);

/// Maximum age of the daemon's answer when the work begins. The server may have been returned since.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(5);

/// Awaited state of a maintenance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Nobody uses the server.
    Out,
    /// The permit is closed.
    Over,
}

/// End of a wait.
#[derive(Debug)]
pub enum End {
    /// The maintenance has reached its goal.
    Reached,
    /// The maintenance ended before it reached its goal, because a person has returned the server.
    Returned,
    /// The time is up, the drain took too long, or a signal has interrupted the wait. The text is the last obstacle.
    Interrupted(Option<String>),
}

/// Waits until the maintenance reaches `goal`, and reports each change on standard error. The command under guard owns
/// standard output.
pub async fn wait(
    shared: &Shared,
    signals: &mut Signals,
    id: MaintenanceId,
    goal: Goal,
    timeout: Duration,
) -> Result<End, CommandError> {
    let until = Instant::now() + timeout;
    let (mut seen_at, mut last) = (Instant::now(), None);
    loop {
        let asked_at = Instant::now();
        match shared.client().maintenance().await {
            Ok(all) if asked_at.elapsed() <= ANSWER_AGE_MAX => {
                seen_at = asked_at;
                let view = all.into_iter().find(|view| view.id == id);
                match (goal, view.as_ref().map(|view| view.state)) {
                    // The work must not begin if the signal came while the daemon was asked.
                    (Goal::Out, Some(MaintenanceState::Out)) if signals.has_arrived().await => {
                        return Ok(End::Interrupted(None));
                    }
                    (Goal::Out, Some(MaintenanceState::Out)) | (Goal::Over, None) => {
                        view.iter().for_each(|view| tell_left_open(shared.output, view));
                        return Ok(End::Reached);
                    }
                    // Meanwhile the server holds a place under the cap, perhaps for a balancer that never stops sending.
                    (Goal::Out, Some(MaintenanceState::Draining))
                        if view.as_ref().is_some_and(|view| view.overdue) =>
                    {
                        return Ok(End::Interrupted(view.and_then(|view| view.reason)));
                    }
                    // The node that is asked may not have the request yet, if no leader answers.
                    (Goal::Out, None) if last.is_none() => {}
                    (Goal::Out, None | Some(MaintenanceState::Returning)) => {
                        return Ok(End::Returned);
                    }
                    _ => {}
                }
                if view.is_some() && view != last {
                    view.iter().for_each(|view| tell(shared.output, view));
                    last = view;
                }
            }
            Err(failed) if seen_at.elapsed() > AWAY_FOR => return Err(failed),
            Ok(_) | Err(_) => {}
        }
        let interrupted = tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => Instant::now() >= until,
            _ = signals.next() => true,
        };
        if interrupted {
            return Ok(End::Interrupted(last.and_then(|view| view.reason)));
        }
    }
}

fn tell(format: Format, view: &MaintenanceView) {
    let line = match format {
        Format::Text => view.to_string(),
        Format::Json => serde_json::to_string(view).unwrap_or_default(),
    };
    tell_line(&line);
}

/// Reports the connections that a server still has when its work begins.
fn tell_left_open(format: Format, view: &MaintenanceView) {
    match (format, &view.reason) {
        (Format::Text, Some(left_open)) => tell_line(&format!("{}: {left_open}", view.node)),
        (Format::Json, Some(_)) => tell(format, view),
        (_, None) => {}
    }
}
