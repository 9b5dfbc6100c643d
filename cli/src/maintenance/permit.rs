//! Permit for work on this server: the wait for it, and its end.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, Exit};
use baton_api::view::{MaintenanceState, MaintenanceView};
use baton_base::id::MaintenanceId;
use baton_rollout::cluster::maintenance::WorkState;

use super::wait::{End, Goal, wait};
use super::{SUCCEEDED, Work, check_services, report, request};
use crate::options::shared::Shared;
use crate::terminal::output::tell_line;
use crate::terminal::signals::Signals;

/// How long the services have to get ready after the command.
const READY_WITHIN: Duration = Duration::from_secs(300);

/// How long to repeat a report that does not reach the log. The command may have restarted the daemon.
const REPORT_WITHIN: Duration = Duration::from_secs(60);

/// Pause before a report is repeated.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Requests maintenance of this server, and waits until the work may begin.
pub async fn take_permit(
    shared: &Shared,
    signals: &mut Signals,
    server: &str,
    work: Work,
    timeout: Duration,
) -> Result<MaintenanceId, CommandError> {
    let not_done =
        if matches!(work, Work::Reboot) { "there is no reboot" } else { "the command was not run" };
    let id = request(&shared.client(), None, work).await?;
    await_permit(shared, signals, (server, id), not_done, timeout).await
}

/// Like [`take_permit`], but goes on under the permit of an earlier attempt at the same work, if that has left the server out of service.
pub async fn resume_or_take_permit(
    shared: &Shared,
    signals: &mut Signals,
    server: &str,
    work: Work,
    timeout: Duration,
) -> Result<MaintenanceId, CommandError> {
    let is_same = |open: &MaintenanceView| {
        open.node == server
            && work.text() == open.work
            && open.reboots == matches!(work, Work::Reboot)
    };
    match shared.client().maintenance().await?.into_iter().find(is_same) {
        Some(open) if open.state != MaintenanceState::Returning => {
            report_surely(shared, open.id, WorkState::Open, server).await?;
            await_permit(shared, signals, (server, open.id), "nothing was done", timeout).await
        }
        _ => take_permit(shared, signals, server, work, timeout).await,
    }
}

/// Waits for the permit of a request, and withdraws the request if it does not come. `not_done` says what then fails to happen.
pub async fn await_permit(
    shared: &Shared,
    signals: &mut Signals,
    (server, id): (&str, MaintenanceId),
    not_done: &str,
    timeout: Duration,
) -> Result<MaintenanceId, CommandError> {
    match wait(shared, signals, id, Goal::Out, timeout).await {
        Ok(End::Reached) => Ok(id),
        Ok(End::Returned) => {
            let text = format!("somebody has returned {server}; {not_done}");
            Err(CommandError::error(text))
        }
        Ok(End::Interrupted(obstacle)) => {
            report_surely(shared, id, WorkState::Returned, server).await?;
            let obstacle = obstacle.map(|it| format!(" ({it})")).unwrap_or_default();
            let message = format!("{not_done}, and the request is withdrawn{obstacle}");
            Err(CommandError { message, exit: Exit::TimedOut })
        }
        Err(failed) => {
            let message = format!(
                "{}; {not_done}, and the request stands; to withdraw it: baton return {server}",
                failed.message
            );
            Err(CommandError { message, ..failed })
        }
    }
}

/// Returns the services of the server after the command has succeeded.
pub async fn finish(
    shared: &Shared,
    signals: &mut Signals,
    id: MaintenanceId,
    server: &str,
) -> Result<ExitCode, CommandError> {
    report_surely(shared, id, WorkState::Succeeded, server).await?;
    match wait(shared, signals, id, Goal::Over, READY_WITHIN).await? {
        End::Reached | End::Returned => {
            check_services(&shared.client(), server).await?;
            tell_line(&format!("{server} is back in service"));
            Ok(Exit::Done.into())
        }
        End::Interrupted(obstacle) => {
            let obstacle = obstacle.map(|it| format!(": {it}")).unwrap_or_default();
            let message = format!(
                "{SUCCEEDED} {server} is not back{obstacle}. Its permit closes once all \
                 services are ready. To leave them to the next rollout: baton return {server}"
            );
            Err(CommandError { message, exit: Exit::Paused })
        }
    }
}

/// Reports the state of the work, and repeats this while the log cannot be reached.
pub async fn report_surely(
    shared: &Shared,
    id: MaintenanceId,
    state: WorkState,
    server: &str,
) -> Result<(), CommandError> {
    let since = Instant::now();
    loop {
        let Err(failed) = report(&shared.client(), None, Some(id), state.clone()).await else {
            return Ok(());
        };
        // Refused: the maintenance is over already.
        if failed.exit == Exit::Refused {
            return Ok(());
        }
        if since.elapsed() > REPORT_WITHIN {
            let message = format!(
                "{}; {server} stays out of service; when the work is over: baton return {server}",
                failed.message
            );
            return Err(CommandError { message, ..failed });
        }
        tokio::time::sleep(REPORT_AGAIN_AFTER).await;
    }
}
