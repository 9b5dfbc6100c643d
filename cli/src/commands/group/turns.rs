//! Restarts by which servers take a new port, or leave their group. The log and the servers tell what is left, so a repeated command goes on.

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

use super::change::Proposal;
use super::consent::listed;
use super::remove::wait_for_servers;
use crate::options::shared::Shared;
use crate::provision::preparation::RELOAD_PAUSE;
use crate::provision::settings::{LOOK_EVERY, view_of};
use crate::terminal::output::tell_line;

/// Time for the daemons to take a port for an idle slot, and for the balancers to follow.
const ADJUSTED_WITHIN: Duration = Duration::from_secs(60);

/// Time for a daemon to start anew, and for an election.
const RELOADED_WITHIN: Duration = Duration::from_secs(15);

/// Longest wait for a restart, as with `baton restart`.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3600);

/// Lets each server take the turn that the group's document still needs. Returns the lines for a person.
pub async fn take(
    shared: &Shared,
    Proposal { before, after, preview, .. }: &Proposal,
) -> Result<Vec<String>, CommandError> {
    let (group, mut lines) = (&after.name, Vec::new());
    let has_moved = (before.port.is_some() && before.port != after.port)
        || (before.second_port.is_some() && before.second_port != after.second_port);
    let is_same = preview.differences.is_empty();
    if !is_same && !has_moved && preview.restarts.is_empty() && preview.leaves.is_empty() {
        return Ok(lines);
    }
    // Without a difference, the order has asked no server.
    let first = if is_same { work_left(shared, group).await? } else { preview.clone() };
    if first.restarts.is_empty() && first.leaves.is_empty() && first.adjusts.is_empty() {
        return Ok(lines);
    }
    let mut restarted = BTreeSet::new();
    finish_rollout(shared, group, has_moved).await?;
    loop {
        let left = adjusted(shared, group, &first.silent).await?;
        let Some(server) = left.leaves.first().or(left.restarts.first()).cloned() else { break };
        let view = view_of(shared, group).await?;
        if !restarted.insert(server.clone()) {
            return Err(unfinished(
                group,
                &format!("{server} has restarted, and has not followed: baton doctor"),
            ));
        }
        // A restart of the whole group would also bring the variables that a person has deferred.
        let is_whole = left.leaves.is_empty()
            && left.restarts.len() == view.counted
            && view.settings.pending.is_empty();
        tell_line(&match is_whole {
            true => format!("the servers of {group} restart in turn, for the change of a port"),
            false if left.leaves.is_empty() => {
                format!("{server} restarts, for the change of a port")
            }
            false => format!("{server} is drained, and leaves {group}"),
        });
        let started =
            baton_deploy::restart(&shared.context(), group, (!is_whole).then_some(server)).await;
        follow(
            shared,
            group,
            started.map_err(|failed| unfinished(group, &failed.message))?.rollout,
        )
        .await?;
    }
    let running = wait_for_servers(&shared.client(), group).await?;
    if !first.leaves.is_empty() {
        await_reloads(shared, &first.leaves).await;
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
        (!moved.is_empty()).then(|| format!("{group} has port {ports} on {}", listed(&moved))),
    );
    Ok(lines)
}

/// Waits for the daemons that start anew without the group. Until then, `baton status` would miss them.
async fn await_reloads(shared: &Shared, servers: &BTreeSet<NodeName>) {
    sleep(RELOAD_PAUSE).await;
    let (began, is_missed) = (Instant::now(), |silent: Vec<String>| {
        servers.iter().any(|server| silent.contains(&server.to_string()))
    });
    while began.elapsed() < RELOADED_WITHIN
        && shared
            .client()
            .status()
            .await
            .ok()
            .and_then(|status| status.silent)
            .is_none_or(is_missed)
    {
        sleep(LOOK_EVERY).await;
    }
}

fn unfinished(group: &GroupName, why: &str) -> CommandError {
    CommandError {
        exit: Exit::Paused,
        message: format!(
            "{group} has the new settings, and not all its servers have followed: {why}\nThen repeat this command, or set the old value again"
        ),
    }
}

/// Returns what the present document still asks of the servers.
async fn work_left(shared: &Shared, group: &GroupName) -> Result<ChangePreview, CommandError> {
    let DocumentView { document, generation, .. } = shared.client().document(group).await?;
    shared.client().replace_document(group, &DocumentRequest::preview(document, generation)).await
}

/// Returns that once the idle slots and the balancers have followed. Daemons start anew meanwhile, also the one here.
async fn adjusted(
    shared: &Shared,
    group: &GroupName,
    silent: &BTreeSet<NodeName>,
) -> Result<ChangePreview, CommandError> {
    let (began, mut is_told) = (Instant::now(), false);
    loop {
        let is_late = began.elapsed() > ADJUSTED_WITHIN;
        let obstacle = match work_left(shared, group).await {
            Ok(left) if left.adjusts.is_empty() && left.silent.is_subset(silent) => {
                // The restart itself names a lasting obstacle.
                let plan = fetch(&shared.client(), group, None).await;
                let is_alone = view_of(shared, group).await.is_ok_and(|view| view.limit.is_none());
                match plan.map_or_else(|failed| Some(failed.message), |plan| plan.blocked) {
                    Some(obstacle) if !is_late && !is_alone => obstacle,
                    _ => return Ok(left),
                }
            }
            Ok(left) => {
                format!(
                    "the change has not arrived on {}. There, see: journalctl -u baton",
                    listed(left.adjusts.union(&left.silent))
                )
            }
            Err(failed) => failed.message,
        };
        if is_late {
            return Err(unfinished(group, &obstacle));
        }
        if began.elapsed() > RELOADED_WITHIN && !std::mem::replace(&mut is_told, true) {
            tell_line(&format!("{group} waits: {obstacle}"));
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Waits for the rollout under way. A restart that a wrong port has stopped goes on once that `is_corrected`.
async fn finish_rollout(
    shared: &Shared,
    group: &GroupName,
    is_corrected: bool,
) -> Result<(), CommandError> {
    if view_of(shared, group).await?.rollout.is_none_or(|state| state.is_finished()) {
        return Ok(());
    }
    let rollout = shared.client().rollout(group, &Default::default()).await?;
    if is_corrected && rollout.restart && rollout.phase == RolloutState::Paused {
        shared
            .client()
            .steer(
                group,
                &RolloutCommandRequest { order: RolloutOperation::Resume, person: user_name() },
            )
            .await?;
    }
    let began = Instant::now();
    while is_corrected
        && began.elapsed() < ADJUSTED_WITHIN
        && view_of(shared, group)
            .await
            .map_or(true, |view| view.rollout == Some(RolloutState::Blocked))
    {
        sleep(LOOK_EVERY).await;
    }
    follow(shared, group, Some(rollout.id)).await
}

async fn follow(
    shared: &Shared,
    group: &GroupName,
    rollout: Option<String>,
) -> Result<(), CommandError> {
    if wait_silently(&shared.context(), group, rollout, RESTART_TIMEOUT).await? == Exit::Done {
        return Ok(());
    }
    let reason =
        shared.client().rollout(group, &Default::default()).await?.reason.unwrap_or_default();
    Err(unfinished(group, &format!("{reason}\nFor more: baton rollout show -g {group}")))
}
