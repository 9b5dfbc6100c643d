//! Gets the permit (the mesh's permission) to take this server out of service, and returns the
//! server to service after the work.

use std::process::ExitCode;
use std::time::Duration;

use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{MaintenanceState, MaintenanceView};
use baton_api::wait::{Unmet, wait_until};
use baton_base::id::MaintenanceId;
use baton_rollout::maintenance::state::WorkState;

use super::wait::{MaintenanceGoal, WaitOutcome, wait};
use super::{MaintenanceWork, check_services, report, request};
use crate::options::global::GlobalOptions;
use crate::terminal::output::eprint_line;
use crate::terminal::signals::Signals;

/// How long the services have to get ready after the command.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// How long to retry a report that does not reach the log. The user's command may have restarted
/// the daemon.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// Requests maintenance of this server, and waits until the work may begin.
pub async fn take_permit(
    globals: &GlobalOptions,
    signals: &mut Signals,
    server: &str,
    work: MaintenanceWork,
    timeout: Duration,
) -> Result<MaintenanceId, CommandError> {
    let consequence = if matches!(work, MaintenanceWork::Reboot) {
        "there is no reboot"
    } else {
        "the command was not run"
    };
    let maintenance_id = request(&globals.client(), None, work).await?;
    await_permit(globals, signals, (server, maintenance_id), consequence, timeout).await
}

/// Like [`take_permit`], but reuses the permit of an earlier attempt at the same work, if that
/// attempt left the server out of service.
pub async fn resume_or_take_permit(
    globals: &GlobalOptions,
    signals: &mut Signals,
    server: &str,
    work: MaintenanceWork,
    timeout: Duration,
) -> Result<MaintenanceId, CommandError> {
    let is_same_work = |maintenance: &MaintenanceView| {
        maintenance.node == server
            && work.description() == maintenance.work
            && maintenance.reboots == matches!(work, MaintenanceWork::Reboot)
    };
    match globals.client().maintenance().await?.into_iter().find(is_same_work) {
        Some(maintenance) if maintenance.state != MaintenanceState::Returning => {
            report_with_retry(globals, maintenance.id, WorkState::Open, server).await?;
            await_permit(globals, signals, (server, maintenance.id), "nothing was done", timeout)
                .await
        }
        _ => take_permit(globals, signals, server, work, timeout).await,
    }
}

/// Waits for the permit of a request, and withdraws the request on a timeout or a signal.
/// `consequence` is the part of the error message that says what was skipped.
pub async fn await_permit(
    globals: &GlobalOptions,
    signals: &mut Signals,
    (server, maintenance_id): (&str, MaintenanceId),
    consequence: &str,
    timeout: Duration,
) -> Result<MaintenanceId, CommandError> {
    match wait(globals, signals, maintenance_id, MaintenanceGoal::OutOfService, timeout).await {
        Ok(WaitOutcome::Reached) => Ok(maintenance_id),
        Ok(WaitOutcome::Returned) => {
            let text = format!("somebody has returned {server}; {consequence}");
            Err(CommandError::error(text))
        }
        Ok(WaitOutcome::Interrupted(_, blocker)) => {
            report_with_retry(globals, maintenance_id, WorkState::Returned, server).await?;
            let blocker = blocker.map(|it| format!(" ({it})")).unwrap_or_default();
            let message = format!("{consequence}, and the request is withdrawn{blocker}");
            Err(CommandError { message, exit: Exit::TimedOut })
        }
        Err(failed) => {
            let message = format!(
                "{}; {consequence}, and the request stands; to withdraw it: {}",
                failed.message,
                suggest(Fix::return_server(server))
            );
            Err(CommandError { message, ..failed })
        }
    }
}

/// Reports that the command has succeeded, and waits until the server's services are back in use.
pub async fn finish(
    globals: &GlobalOptions,
    signals: &mut Signals,
    maintenance_id: MaintenanceId,
    server: &str,
) -> Result<ExitCode, CommandError> {
    report_with_retry(globals, maintenance_id, WorkState::Succeeded, server).await?;
    match wait(globals, signals, maintenance_id, MaintenanceGoal::Finished, READY_TIMEOUT).await? {
        WaitOutcome::Reached | WaitOutcome::Returned => {
            check_services(&globals.client(), server).await?;
            eprint_line(&format!("{server} is back in service"));
            Ok(Exit::Done.into())
        }
        WaitOutcome::Interrupted(_, blocker) => {
            let blocker = blocker.map(|it| format!(": {it}")).unwrap_or_default();
            let message = format!(
                "the command has succeeded, but {server} is not back{blocker}. Its permit closes \
                 once all services are ready. To leave them to the next rollout: {}",
                suggest(Fix::return_server(server))
            );
            Err(CommandError { message, exit: Exit::Paused })
        }
    }
}

/// Reports the state of the work, and retries while the log is unreachable.
pub async fn report_with_retry(
    globals: &GlobalOptions,
    maintenance_id: MaintenanceId,
    state: WorkState,
    server: &str,
) -> Result<(), CommandError> {
    let attempt = || async {
        match report(&globals.client(), None, Some(maintenance_id), state.clone()).await {
            // A rejection means that the maintenance has already finished.
            Err(failed) if failed.exit != Exit::Refused => Err(Unmet::NotYet(failed)),
            _ => Ok(()),
        }
    };
    wait_until(REPORT_TIMEOUT, attempt).await.map_err(|failed| {
        let message = format!(
            "{}; {server} stays out of service; when the work is over: {}",
            failed.message,
            suggest(Fix::return_server(server))
        );
        CommandError { message, ..failed }
    })
}
