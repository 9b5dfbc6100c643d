//! Converts a group's service on this server between adopted systemd units and units that baton
//! writes, while the server is out of service under a maintenance permit. If the service does not
//! become ready, it returns to its previous units.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use baton_api::document::DocumentRequest;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::MaintenanceState;
use baton_api::wait::{Unmet, wait_until};
use baton_base::id::GroupName;
use baton_host::daemon;
use baton_provision::conversion::{
    ConversionProposal, ConversionTarget, ServiceConverter, hand_port_to_group,
};
use baton_rollout::maintenance::state::WorkState;
use baton_service::adopted::changes::local_config;
use baton_source::definition::current_spec;

use crate::maintenance::MaintenanceWork;
use crate::maintenance::permit::{report_with_retry, resume_or_take_permit};
use crate::maintenance::wait::{Interruption, MaintenanceGoal, WaitOutcome, wait};
use crate::options::global::GlobalOptions;
use crate::options::value::WAIT_TIMEOUT;
use crate::provision::reloads;
use crate::provision::root;
use crate::provision::servers::ProvisionTarget;
use crate::terminal::signals::Signals;

/// Time for the daemon and the balancers, on top of the readiness deadline and the group's
/// `min_healthy`.
const READY_TIMEOUT_MARGIN: Duration = Duration::from_secs(30);

/// Returns the text by which `baton status` and a repeated command recognize this maintenance.
pub fn work_description(group: &GroupName) -> String {
    format!("conversion of {group}")
}

/// Converts this server. Fails if the proposal differs from the one that the admin has confirmed.
pub async fn convert_local(
    globals: &GlobalOptions,
    group: &GroupName,
    target: ConversionTarget,
    confirmed: &ConversionProposal,
) -> Result<(), CommandError> {
    let converter =
        ServiceConverter::inspect(group, target).await.map_err(CommandError::refused)?;
    if converter.proposal(target) != *confirmed {
        return Err(CommandError::refused("the units have changed since you confirmed"));
    }
    let (server, mut signals) =
        (daemon::await_admission(&globals.client_context()).await?, Signals::catch()?);
    let policy = super::settings::fetch_group(globals, group).await?.policy;
    let ready_deadline =
        current_spec(&globals.data_dir, group).map(|spec| spec.ready.deadline).unwrap_or_default();
    let timeout =
        READY_TIMEOUT_MARGIN + ready_deadline + Duration::from_millis(policy.min_healthy_ms);
    let mut maintenances = globals.client().maintenance().await?.into_iter();
    let permit_id = match maintenances.find(|maintenance| {
        maintenance.node == server
            && maintenance.work == work_description(group)
            && maintenance.state == MaintenanceState::Returning
    }) {
        // An interrupted conversion has left a service that gets no traffic. Reuse its permit.
        Some(maintenance) if !is_ready(globals, group, &server).await => maintenance.id,
        _ => {
            resume_or_take_permit(
                globals,
                &mut signals,
                &server,
                MaintenanceWork::Described(work_description(group)),
                WAIT_TIMEOUT,
            )
            .await?
        }
    };
    let mut failure = None;
    // The second iteration switches back, if the service did not become ready.
    for target in [
        target,
        if target == ConversionTarget::Written {
            ConversionTarget::Adopted
        } else {
            ConversionTarget::Written
        },
    ] {
        // During a slow switch, the old daemon starts its stopped unit again, which then keeps the port.
        // The new daemon does not, so a second switch is final.
        for _ in 0..2 {
            if let Err(reason) = converter.switch(target).await {
                let state = WorkState::Failed { reason: reason.clone() };
                report_with_retry(globals, permit_id, state, &server).await?;
                return Err(CommandError::error(format!(
                    "{reason}; {server} stays out of service"
                )));
            }
            tokio::task::block_in_place(|| daemon::restart(&globals.client_context()))?;
            if target == ConversionTarget::Written || !converter.has_generated_unit() {
                break;
            }
        }
        report_with_retry(globals, permit_id, WorkState::Succeeded, &server).await?;
        match (
            wait(globals, &mut signals, permit_id, MaintenanceGoal::Finished, timeout).await?,
            failure.take(),
        ) {
            (WaitOutcome::Reached | WaitOutcome::Returned, None) => {
                // An earlier command may still have run here, and gone back under the same permit.
                let settings =
                    local_config(&globals.data_dir).and_then(|mut it| it.groups.remove(group));
                if settings.is_some_and(|it| it.converted.is_some())
                    != (target == ConversionTarget::Written)
                {
                    let message =
                        "the service runs in its earlier units again, because it did not get ready";
                    return Err(CommandError {
                        exit: Exit::RolledBack,
                        message: message.to_owned(),
                    });
                }
                return check_workers(globals, group, &server).await;
            }
            (WaitOutcome::Reached | WaitOutcome::Returned, Some(cause)) => {
                return Err(CommandError {
                    exit: Exit::RolledBack,
                    message: format!(
                        "the service runs in its earlier units again, because it did not get ready: {cause}"
                    ),
                });
            }
            // A signal says nothing about the service, which the daemon may be starting right now.
            (WaitOutcome::Interrupted(Interruption::Signal, _), None) => {
                failure = Some("the command was interrupted. Repeat it to go on".to_owned());
                break;
            }
            // Switch back only if the service is not ready. After a lost quorum it may be serving
            // traffic, and must not be stopped.
            (WaitOutcome::Interrupted(_, cause), None)
                if !is_ready(globals, group, &server).await =>
            {
                failure = Some(cause.unwrap_or_default())
            }
            (WaitOutcome::Interrupted(_, cause), first_failure) => {
                failure = first_failure.or(cause);
                break;
            }
        }
    }
    Err(CommandError {
        exit: Exit::Paused,
        message: format!("{server} is not back in service: {}", failure.unwrap_or_default()),
    })
}

/// Writes the servers, balancers, port and paths of a converted group into its document, and takes
/// the port out of each server's `node.toml`. Returns whether anything has changed.
///
/// The paths stay in `node.toml`, too, because only that file can grant them in the admin's
/// directory.
pub async fn move_layout_to_group(
    globals: &GlobalOptions,
    group: &GroupName,
    servers: &[ProvisionTarget],
) -> Result<bool, CommandError> {
    let client = globals.client();
    let Some(layout) = client.effects(group).await?.adopted else { return Ok(false) };
    let view = client.document(group).await?;
    let mut document = view.document.clone();
    layout.fill_in(&mut document);
    let hands_port_over = layout.port.is_some() && layout.port == document.port;
    let has_changed = AtomicBool::new(document != view.document);
    if document != view.document {
        let request = DocumentRequest {
            dry_run: false,
            ..DocumentRequest::preview(document, view.generation)
        };
        client.replace_document(group, &request).await?;
    }
    let hand_over = async |server: ProvisionTarget| {
        let had_port = root::hand_port_over(&server.access, group.clone()).await?;
        has_changed.fetch_or(had_port, Ordering::Relaxed);
        Ok(())
    };
    if hands_port_over {
        reloads::in_turn(group, servers, hand_over).await?;
    }
    Ok(has_changed.into_inner())
}

/// Does the part of [`move_layout_to_group`] on this server.
pub async fn hand_port_over(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<bool, CommandError> {
    let has_changed = wait_until(READY_TIMEOUT_MARGIN, || async {
        let has_changed = hand_port_to_group(group).map_err(CommandError::error)?;
        has_changed.ok_or_else(|| {
            Unmet::NotYet(CommandError::error(format!(
                "the daemon has not got the port of {group}"
            )))
        })
    })
    .await?;
    if has_changed {
        let context = globals.client_context();
        tokio::task::block_in_place(|| daemon::restart(&context))?;
        daemon::await_admission(&context).await?;
    }
    Ok(has_changed)
}

/// Returns `true` if the leader does not respond, because the service may then be ready.
async fn is_ready(globals: &GlobalOptions, group: &GroupName, server: &str) -> bool {
    let Ok(view) = globals.client().rollout(group, &Default::default()).await else { return true };
    view.nodes
        .iter()
        .any(|node| node.name == server && (node.ready_in.is_some() || node.condition.is_none()))
}

async fn check_workers(
    globals: &GlobalOptions,
    group: &GroupName,
    server: &str,
) -> Result<(), CommandError> {
    match super::settings::fetch_group(globals, group).await?.worker_failures.remove(server) {
        Some(cause) => Err(CommandError {
            exit: Exit::Paused,
            message: format!(
                "the service is converted, but {cause}. For the cause: {}",
                suggest(Fix::logs(group))
            ),
        }),
        None => Ok(()),
    }
}
