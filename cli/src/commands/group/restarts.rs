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
use baton_api::request::RolloutCommandRequest;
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

/// How long the daemons may take to move their idle slots to a new port, and the balancers to
/// follow.
const ADJUST_TIMEOUT: Duration = Duration::from_secs(60);

/// Long enough for a daemon to restart, and for an election.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Restarts each server that does not match the group's document yet. Returns the messages for the
/// admin.
pub async fn restart_servers(
    globals: &GlobalOptions,
    ChangeProposal { before, after, preview, .. }: &ChangeProposal,
) -> Result<Vec<String>, CommandError> {
    let (group, mut lines) = (&after.name, Vec::new());
    let has_moved = (before.port.is_some() && before.port != after.port)
        || (before.second_port.is_some() && before.second_port != after.second_port);
    let is_same = preview.differences.is_empty();
    if !is_same && !has_moved && preview.restarts.is_empty() && preview.leaves.is_empty() {
        return Ok(lines);
    }
    // If the document is unchanged, the preview has not queried the servers, so query them now.
    let first = if is_same { remaining_work(globals, group).await? } else { preview.clone() };
    if first.restarts.is_empty() && first.leaves.is_empty() && first.adjusts.is_empty() {
        return Ok(lines);
    }
    let mut restarted = BTreeSet::new();
    finish_rollout(globals, group, has_moved).await?;
    loop {
        let left = await_adjusted(globals, group, &first.silent).await?;
        let Some(server) = left.leaves.first().or(left.restarts.first()).cloned() else { break };
        let view = fetch_group(globals, group).await?;
        if !restarted.insert(server.clone()) {
            return Err(unfinished_error(
                group,
                &format!("{server} has restarted, and has not followed: baton doctor"),
            ));
        }
        // Restarting the whole group would also apply the variables that an admin has deferred.
        let is_whole = left.leaves.is_empty()
            && left.restarts.len() == view.counted
            && view.settings.pending.is_empty();
        eprint_line(&match is_whole {
            true => format!("the servers of {group} restart in turn, for the change of a port"),
            false if left.leaves.is_empty() => {
                format!("{server} restarts, for the change of a port")
            }
            false => format!("{server} is drained, and leaves {group}"),
        });
        let started =
            baton_deploy::restart(&globals.client_context(), group, (!is_whole).then_some(server))
                .await;
        await_rollout(
            globals,
            group,
            started.map_err(|failed| unfinished_error(group, &failed.message))?.rollout,
        )
        .await?;
    }
    let running = await_stopped(&globals.client(), group).await?;
    if !first.leaves.is_empty() {
        await_reloads(globals, &first.leaves).await;
    }
    lines.extend(first.leaves.iter().map(|server| match running.contains(server.as_str()) {
        true => format!(
            "{server} has left {group}, and stops the service as soon as it can: baton status"
        ),
        false => format!("{server} has left {group}, and stays in the mesh"),
    }));
    let moved = &first.restarts | &first.adjusts;
    let ports = Vec::from_iter(after.port.iter().chain(&after.second_port).map(u16::to_string))
        .join(" and ");
    lines.extend(
        (!moved.is_empty()).then(|| format!("{group} has port {ports} on {}", join_names(&moved))),
    );
    Ok(lines)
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
        let is_late = start.elapsed() > ADJUST_TIMEOUT;
        let blocker = match remaining_work(globals, group).await {
            Ok(left) if left.adjusts.is_empty() && left.silent.is_subset(unreachable) => {
                // If a blocker persists, go on anyway: the restart reports it.
                let plan = fetch(&globals.client(), group, None).await;
                let is_alone =
                    fetch_group(globals, group).await.is_ok_and(|view| view.limit.is_none());
                match plan.map_or_else(|failed| Some(failed.message), |plan| plan.blocked) {
                    Some(blocker) if !is_late && !is_alone => blocker,
                    _ => return Ok(left),
                }
            }
            Ok(left) => {
                format!(
                    "the change has not arrived on {}. There, see: journalctl -u baton",
                    join_names(left.adjusts.union(&left.silent))
                )
            }
            Err(failed) => failed.message,
        };
        if is_late {
            return Err(unfinished_error(group, &blocker));
        }
        if start.elapsed() > RELOAD_TIMEOUT && !std::mem::replace(&mut is_reported, true) {
            eprint_line(&format!("{group} waits: {blocker}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the active rollout. If `is_corrected` says that the port has changed, first resumes a
/// paused restart, which a wrong port may have stopped.
async fn finish_rollout(
    globals: &GlobalOptions,
    group: &GroupName,
    is_corrected: bool,
) -> Result<(), CommandError> {
    if fetch_group(globals, group).await?.rollout.is_none_or(|state| state.is_finished()) {
        return Ok(());
    }
    let rollout = globals.client().rollout(group, &Default::default()).await?;
    if is_corrected && rollout.restart && rollout.phase == RolloutState::Paused {
        globals
            .client()
            .steer(
                group,
                &RolloutCommandRequest { order: RolloutOperation::Resume, person: user_name() },
            )
            .await?;
    }
    let start = Instant::now();
    while is_corrected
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
    Err(unfinished_error(group, &format!("{reason}\nFor more: baton rollout show -g {group}")))
}
