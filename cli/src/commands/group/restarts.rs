//! Carries out the restarts after a group change: see [`baton_operations::workflow::document_change`].
//!
//! A preview of the current document names the restarts that are left, so a repeated command
//! continues where the last one stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use baton_api::context::user_name;
use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::request::RolloutCommandRequest;
use baton_api::shell::suggest;
use baton_api::view::RolloutState;
use baton_api::wait::{Unmet, observe_until, wait_until};
use baton_base::id::{GroupName, NodeName};
use baton_deploy::plan::fetch;
use baton_deploy::wait::wait_silently;
use baton_operations::preview::ChangePreview;
use baton_operations::workflow::document_change::{
    ADJUST_TIMEOUT, ChangeObservation, ChangeTurn, arrival_blocker,
};
use baton_operations::workflow::{WorkflowProgress, WorkflowStep};
use baton_rollout::log::command::RolloutOperation;

use super::change::ChangeProposal;
use super::consent::join_names;
use super::remove::await_stopped;
use crate::options::global::GlobalOptions;
use crate::options::value::WAIT_TIMEOUT;
use crate::provision::settings::fetch_group;
use crate::terminal::output::eprint_line;
use crate::workflow;

/// Long enough for a daemon to restart, and for an election.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Restarts each server that does not match the group's document yet. Returns the messages for the
/// admin.
pub async fn restart_servers(
    globals: &GlobalOptions,
    ChangeProposal { before, after, preview, .. }: &ChangeProposal,
) -> Result<Vec<String>, CommandError> {
    let (group, mut messages) = (&after.name, Vec::new());
    let has_port_changed = (before.port.is_some() && before.port != after.port)
        || (before.second_port.is_some() && before.second_port != after.second_port);
    let is_document_unchanged = preview.differences.is_empty();
    if !is_document_unchanged
        && !has_port_changed
        && preview.restarts.is_empty()
        && preview.leaves.is_empty()
    {
        return Ok(messages);
    }
    // If the document is unchanged, the preview has not queried the servers, so query them now.
    let initial_work =
        if is_document_unchanged { remaining_work(globals, group).await? } else { preview.clone() };
    if initial_work.restarts.is_empty()
        && initial_work.leaves.is_empty()
        && initial_work.adjusts.is_empty()
    {
        return Ok(messages);
    }
    await_active_rollout(globals, group, has_port_changed)
        .await
        .map_err(|failed| unfinished_error(group, &failed.message))?;
    let next_step = async |progress: WorkflowProgress<ChangeTurn>| match progress.running.is_empty()
    {
        true => Ok(observe(globals, group, &initial_work.silent).await?.next_step(&progress)),
        false => Ok(WorkflowStep::Join),
    };
    workflow::execute(next_step, |turn| restart(globals, group, turn))
        .await
        .map_err(|stopped| unfinished_error(group, &stopped.error.message))?;
    let still_running = await_stopped(&globals.client(), group).await?;
    await_heard(globals, &initial_work.leaves).await;
    messages.extend(initial_work.leaves.iter().map(|server| {
        match still_running.contains(server.as_str()) {
            true => format!(
                "{server} has left {group}, and stops the service as soon as it can: {}",
                suggest(Fix::status())
            ),
            false => format!("{server} has left {group}, and stays in the mesh"),
        }
    }));
    let moved_servers = &initial_work.restarts | &initial_work.adjusts;
    let ports = Vec::from_iter(after.port.iter().chain(&after.second_port).map(u16::to_string))
        .join(" and ");
    messages.extend(
        (!moved_servers.is_empty())
            .then(|| format!("{group} has port {ports} on {}", join_names(&moved_servers))),
    );
    Ok(messages)
}

async fn observe(
    globals: &GlobalOptions,
    group: &GroupName,
    unreachable: &BTreeSet<NodeName>,
) -> Result<ChangeObservation, CommandError> {
    let (work_left, view) =
        (remaining_work(globals, group).await?, fetch_group(globals, group).await?);
    let plan = fetch(&globals.client(), group, None).await;
    let blocker = plan.map_or_else(
        |failed| Some(failed.message),
        |plan| {
            let mut plan = plan.for_restart();
            plan.problems.retain(|problem| problem.kind != baton_api::problem::ProblemKind::Freeze);
            plan.describe_blockers()
        },
    );
    Ok(ChangeObservation {
        work_left,
        unreachable: unreachable.clone(),
        counted: view.counted,
        has_deferred_settings: !view.settings.pending.is_empty(),
        restart_blocker: blocker.filter(|_| view.limit.is_some()),
    })
}

async fn restart(
    globals: &GlobalOptions,
    group: &GroupName,
    turn: ChangeTurn,
) -> Result<(), CommandError> {
    eprint_line(&match &turn {
        ChangeTurn::MoveAll(_) => {
            format!("the servers of {group} restart in turn, for the change of a port")
        }
        ChangeTurn::Move(server) => format!("{server} restarts, for the change of a port"),
        ChangeTurn::Leave(server) => format!("{server} is drained, and leaves {group}"),
    });
    let accepted =
        baton_deploy::restart(&globals.client_context(), group, turn.server().cloned()).await?;
    await_rollout(globals, group, accepted.rollout).await
}

/// Waits until each daemon but the `unreachable` ones has restarted with the group's new layout.
pub async fn await_reloads(
    globals: &GlobalOptions,
    group: &GroupName,
    unreachable: &BTreeSet<NodeName>,
) -> Result<(), CommandError> {
    let check = || async {
        let work_left =
            remaining_work(globals, group).await.map_err(|it| Unmet::NotYet(it.message))?;
        arrival_blocker(&work_left, unreachable)
            .map_or(Ok(()), |it| Err(Unmet::NotYet(it.to_string())))
    };
    wait_until(ADJUST_TIMEOUT, check).await.map_err(|reason| unfinished_error(group, &reason))
}

/// Waits for the daemons that restart after leaving the group. Until they are back, `baton status`
/// would report them as unreachable.
async fn await_heard(globals: &GlobalOptions, servers: &BTreeSet<NodeName>) {
    let silent = || async { globals.client().status().await.ok()?.silent };
    let are_heard = |silent: &Option<Vec<String>>| {
        servers
            .iter()
            .all(|server| silent.as_ref().is_some_and(|it| !it.contains(&server.to_string())))
    };
    observe_until(RELOAD_TIMEOUT, silent, are_heard).await;
}

fn unfinished_error(group: &GroupName, reason: &str) -> CommandError {
    CommandError {
        exit: Exit::Paused,
        message: format!(
            "{group} has the new settings, and not all its servers have followed: {reason}\nThen repeat this command, or set the old value again"
        ),
    }
}

/// Returns the work that the servers must still do to match the current document.
async fn remaining_work(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<ChangePreview, CommandError> {
    let DocumentView { document, generation, .. } = globals.client().document(group).await?;
    globals.client().replace_document(group, &DocumentRequest::preview(document, generation)).await
}

/// Waits for the active rollout. If `has_port_changed` is set, first resumes a paused restart,
/// which the old port may have stopped.
async fn await_active_rollout(
    globals: &GlobalOptions,
    group: &GroupName,
    has_port_changed: bool,
) -> Result<(), CommandError> {
    if fetch_group(globals, group).await?.rollout.is_none_or(|state| state.is_finished()) {
        return Ok(());
    }
    let rollout = globals.client().rollout(group, &Default::default()).await?;
    if has_port_changed && rollout.restart && rollout.phase == RolloutState::Paused {
        globals
            .client()
            .steer(
                group,
                &RolloutCommandRequest { order: RolloutOperation::Resume, person: user_name() },
            )
            .await?;
    }
    if has_port_changed {
        // Give a blocked rollout time to get going again with the new port.
        let phase = || async { fetch_group(globals, group).await.map(|view| view.rollout) };
        observe_until(ADJUST_TIMEOUT, phase, |it| {
            it.as_ref().is_ok_and(|it| *it != Some(RolloutState::Blocked))
        })
        .await
        .ok();
    }
    await_rollout(globals, group, Some(rollout.id)).await
}

async fn await_rollout(
    globals: &GlobalOptions,
    group: &GroupName,
    rollout: Option<String>,
) -> Result<(), CommandError> {
    if wait_silently(&globals.client_context(), group, rollout, WAIT_TIMEOUT).await? == Exit::Done {
        return Ok(());
    }
    let reason =
        globals.client().rollout(group, &Default::default()).await?.reason.unwrap_or_default();
    Err(CommandError::error(format!("{reason}\nFor more: {}", suggest(Fix::show_rollout(group)))))
}
