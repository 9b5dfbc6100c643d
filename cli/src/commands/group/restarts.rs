//! Restarts servers one at a time after a group change, so that they move to a new port or leave
//! the group.
//!
//! The remaining work is derived from the cluster state and from the servers, so repeating an
//! interrupted command resumes it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use baton_api::context::user_name;
use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::request::RolloutCommandRequest;
use baton_api::shell::suggest;
use baton_api::view::RolloutState;
use baton_base::id::{GroupName, NodeName};
use baton_deploy::plan::fetch;
use baton_deploy::wait::wait_silently;
use baton_rollout::cluster::command::RolloutOperation;
use baton_rollout::cluster::document::preview::ChangePreview;
use tokio::time::sleep;

use super::change::ChangeProposal;
use super::consent::join_names;
use super::remove::await_stopped;
use crate::options::global::GlobalOptions;
use crate::options::value::WAIT_TIMEOUT;
use crate::provision::servers::RELOAD_PAUSE;
use crate::provision::settings::{POLL_INTERVAL, fetch_group};
use crate::terminal::output::eprint_line;

/// How long the daemons may take to move their idle slots (where the next release starts) to a new
/// port, and the balancers to follow.
const ADJUST_TIMEOUT: Duration = Duration::from_secs(60);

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
    let mut restarted_servers = BTreeSet::new();
    await_active_rollout(globals, group, has_port_changed).await?;
    loop {
        let work_left = await_adjusted(globals, group, &initial_work.silent).await?;
        let Some(server) = work_left.leaves.first().or(work_left.restarts.first()).cloned() else {
            break;
        };
        let view = fetch_group(globals, group).await?;
        if !restarted_servers.insert(server.clone()) {
            return Err(unfinished_error(
                group,
                &format!(
                    "{server} has restarted, and has not followed: {}",
                    suggest(Fix::doctor())
                ),
            ));
        }
        // Restarting the whole group would also apply the variables that an admin has deferred.
        let restarts_whole_group = work_left.leaves.is_empty()
            && work_left.restarts.len() == view.counted
            && view.settings.pending.is_empty();
        eprint_line(&match restarts_whole_group {
            true => format!("the servers of {group} restart in turn, for the change of a port"),
            false if work_left.leaves.is_empty() => {
                format!("{server} restarts, for the change of a port")
            }
            false => format!("{server} is drained, and leaves {group}"),
        });
        let restart_result = baton_deploy::restart(
            &globals.client_context(),
            group,
            (!restarts_whole_group).then_some(server),
        )
        .await;
        await_rollout(
            globals,
            group,
            restart_result.map_err(|failed| unfinished_error(group, &failed.message))?.rollout,
        )
        .await?;
    }
    let still_running = await_stopped(&globals.client(), group).await?;
    if !initial_work.leaves.is_empty() {
        await_reloads(globals, &initial_work.leaves).await;
    }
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

/// Waits for the daemons that restart after leaving the group. Until they are back, `baton status`
/// would report them as unreachable.
async fn await_reloads(globals: &GlobalOptions, servers: &BTreeSet<NodeName>) {
    sleep(RELOAD_PAUSE).await;
    let (start, is_any_unreachable) = (Instant::now(), |unreachable: Vec<String>| {
        servers.iter().any(|server| unreachable.contains(&server.to_string()))
    });
    while start.elapsed() < RELOAD_TIMEOUT
        && globals
            .client()
            .status()
            .await
            .ok()
            .and_then(|status| status.silent)
            .is_none_or(is_any_unreachable)
    {
        sleep(POLL_INTERVAL).await;
    }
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

/// Waits until the idle slots and the balancers match the document, and returns the remaining work.
/// Errors are retried, because the daemons restart meanwhile, including the local one.
async fn await_adjusted(
    globals: &GlobalOptions,
    group: &GroupName,
    unreachable: &BTreeSet<NodeName>,
) -> Result<ChangePreview, CommandError> {
    let (start, mut is_reported) = (Instant::now(), false);
    loop {
        let has_timed_out = start.elapsed() > ADJUST_TIMEOUT;
        let blocker = match remaining_work(globals, group).await {
            Ok(work_left)
                if work_left.adjusts.is_empty() && work_left.silent.is_subset(unreachable) =>
            {
                // If a blocker persists, go on anyway: the restart reports it.
                let plan = fetch(&globals.client(), group, None).await;
                let is_alone =
                    fetch_group(globals, group).await.is_ok_and(|view| view.limit.is_none());
                match plan.map_or_else(|failed| Some(failed.message), |plan| plan.blocked) {
                    Some(blocker) if !has_timed_out && !is_alone => blocker,
                    _ => return Ok(work_left),
                }
            }
            Ok(work_left) => {
                format!(
                    "the change has not arrived on {}. There, see: journalctl -u baton",
                    join_names(work_left.adjusts.union(&work_left.silent))
                )
            }
            Err(failed) => failed.message,
        };
        if has_timed_out {
            return Err(unfinished_error(group, &blocker));
        }
        if start.elapsed() > RELOAD_TIMEOUT && !std::mem::replace(&mut is_reported, true) {
            eprint_line(&format!("{group} waits: {blocker}"));
        }
        sleep(POLL_INTERVAL).await;
    }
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
    let start = Instant::now();
    // Give a blocked rollout time to get going again with the new port.
    while has_port_changed
        && start.elapsed() < ADJUST_TIMEOUT
        && fetch_group(globals, group)
            .await
            .map_or(true, |view| view.rollout == Some(RolloutState::Blocked))
    {
        sleep(POLL_INTERVAL).await;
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
    Err(unfinished_error(
        group,
        &format!("{reason}\nFor more: {}", suggest(Fix::show_rollout(group))),
    ))
}
