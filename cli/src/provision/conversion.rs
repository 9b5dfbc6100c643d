//! Conversion of this server's units under a permit for maintenance. A service that does not get ready returns to the units that it had.

use std::time::Duration;

use baton_api::exit::{CommandError, Exit};
use baton_api::view::MaintenanceState;
use baton_base::id::GroupName;
use baton_host::daemon;
use baton_provision::conversion::{ConversionProposal, ConversionTarget, ServiceConverter};
use baton_rollout::cluster::maintenance::WorkState;
use baton_source::definition::current_spec;

use crate::maintenance::Work;
use crate::maintenance::permit::{report_surely, resume_or_take_permit};
use crate::maintenance::wait::{End, Goal, wait};
use crate::options::shared::Shared;
use crate::terminal::signals::Signals;

/// Longest wait for the permit, as with `baton guard`.
const PERMIT_WITHIN: Duration = Duration::from_secs(3600);

/// Time for the daemon and the balancers, beside what the release and the group allow the service.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(30);

/// Returns the words by which `status` and a repeated command know the work.
pub fn work(group: &GroupName) -> String {
    format!("conversion of {group}")
}

/// Converts this server, if that is still what the person has `seen`.
pub async fn here(
    shared: &Shared,
    group: &GroupName,
    target: ConversionTarget,
    seen: &ConversionProposal,
) -> Result<(), CommandError> {
    let subject = ServiceConverter::inspect(group, target).await.map_err(CommandError::refused)?;
    if subject.proposal(target) != *seen {
        return Err(CommandError::refused("the units have changed since the question"));
    }
    let (server, mut signals) =
        (daemon::await_admission(&shared.context()).await?, Signals::catch()?);
    let policy = super::settings::view_of(shared, group).await?.policy;
    let deadline =
        current_spec(&shared.data_dir, group).map(|spec| spec.ready.deadline).unwrap_or_default();
    let within = FOLLOWED_WITHIN
        + deadline
        + Duration::from_millis(policy.map_or(0, |policy| policy.min_healthy_ms));
    let mut open = shared.client().maintenance().await?.into_iter();
    let id = match open.find(|open| {
        open.node == server && open.work == work(group) && open.state == MaintenanceState::Returning
    }) {
        // An interrupted conversion has left a service that gets no users.
        Some(open) if !is_ready(shared, group, &server).await => open.id,
        _ => {
            resume_or_take_permit(
                shared,
                &mut signals,
                &server,
                Work::Described(work(group)),
                PERMIT_WITHIN,
            )
            .await?
        }
    };
    let mut failure = None;
    for target in [
        target,
        if target == ConversionTarget::Written {
            ConversionTarget::Adopted
        } else {
            ConversionTarget::Written
        },
    ] {
        if let Err(reason) = subject.switch(target).await {
            report_surely(shared, id, WorkState::Failed { reason: reason.clone() }, &server)
                .await?;
            return Err(CommandError::error(format!("{reason}; {server} stays out of service")));
        }
        tokio::task::block_in_place(|| daemon::restart(&shared.context()))?;
        report_surely(shared, id, WorkState::Succeeded, &server).await?;
        match (wait(shared, &mut signals, id, Goal::Over, within).await?, failure.take()) {
            (End::Reached | End::Returned, None) => {
                return check_workers(shared, group, &server).await;
            }
            (End::Reached | End::Returned, Some(why)) => {
                return Err(CommandError {
                    exit: Exit::RolledBack,
                    message: format!(
                        "the service runs in its earlier units again, because it did not get ready: {why}"
                    ),
                });
            }
            // A service that has users must not be stopped, as after Ctrl-C or without a quorum.
            (End::Interrupted(why), None) if !is_ready(shared, group, &server).await => {
                failure = Some(why.unwrap_or_default())
            }
            (End::Interrupted(why), earlier) => {
                failure = earlier.or(why);
                break;
            }
        }
    }
    Err(CommandError {
        exit: Exit::Paused,
        message: format!("{server} is not back in service: {}", failure.unwrap_or_default()),
    })
}

/// Without an answer of the leader, the service may be ready.
async fn is_ready(shared: &Shared, group: &GroupName, server: &str) -> bool {
    let Ok(view) = shared.client().rollout(group, &Default::default()).await else { return true };
    view.nodes
        .iter()
        .any(|node| node.name == server && (node.ready_in.is_some() || node.condition.is_none()))
}

async fn check_workers(
    shared: &Shared,
    group: &GroupName,
    server: &str,
) -> Result<(), CommandError> {
    match super::settings::view_of(shared, group).await?.worker_failures.remove(server) {
        Some(why) => Err(CommandError {
            exit: Exit::Paused,
            message: format!(
                "the service is converted, but {why}. For the cause: baton logs -g {group}"
            ),
        }),
        None => Ok(()),
    }
}
