//! Calls that find the server which builds for a group, and reach it.

use std::path::PathBuf;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use baton_base::codec;
use baton_base::id::{GroupName, LogIndex};
use baton_base::limits::CONTROL_FRAME_BYTES_MAX;
use baton_rollout::cluster::build_request::{BuildRejection, SignedBuildRequest};

use super::{Body, Node, Reply, look, parsed};
use crate::monitor::builder;
use crate::monitor::query::Query;
use baton_api::build_job::{BuildMessage, BuilderView};
use baton_api::problem::Problem;
use baton_service::systemd;

/// Size of a call, which travels to the builder as one message.
const CALL_BYTES_MAX: usize = CONTROL_FRAME_BYTES_MAX * 3 / 4;

/// Timeout for the builder's answer, and for this node to have applied as much of the log.
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(3);

fn check_systemd() -> Result<(), Problem> {
    let text = "the [build] in its baton.toml needs systemd, which has not started baton here. Build the files first, and \
                deploy their directory";
    systemd::runs_this_process().then_some(()).ok_or_else(|| Problem::refused(text))
}

pub(crate) async fn find(State(node): Node, Path(group): Path<String>) -> Reply<BuilderView> {
    let group: GroupName = parsed(&group)?;
    let has_unit = node.unit(&group).is_some();
    let found = look(&node, move |this, _| {
        let is_connected = |node| node == this.id() || this.connected().any(|other| other == node);
        let id =
            this.cluster().choose_builder(&group, this.id(), is_connected).ok_or_else(|| {
                Problem::busy(format!(
                    "the [build] runs on a server of {group}, and none answers: baton status"
                ))
            })?;
        let name = this.cluster().node_name(id);
        if !is_connected(id) {
            return Err(Problem::busy(format!(
                "{name} builds for {group}, and does not answer. To build on the group's own servers: baton group create {group} --builder none"
            )));
        }
        Ok(BuilderView { id, name, is_here: id == this.id() })
    });
    let found = found.await?.0?;
    if found.is_here && !has_unit {
        check_systemd()?;
    }
    Ok(Json(found))
}

/// Passes a call on to the builder, which may be this server. The builder checks the key.
pub(crate) async fn call(
    State(node): Node,
    Path(group): Path<String>,
    Body(message): Body<BuildMessage>,
) -> Reply<BuildMessage> {
    let frame = message.frame();
    let call: SignedBuildRequest = codec::decode(&frame).map_err(Problem::refused)?;
    if frame.len() > CALL_BYTES_MAX || call.group.as_str() != group {
        return Err(Problem::refused("the call is too large, or for another group"));
    }
    let answer =
        node.ask(call.builder, Query::Build(frame.to_vec()).encode(), ANSWERS_WITHIN).await;
    let answer = answer.ok_or_else(|| {
        Problem::busy(format!("the server that builds for {group} does not answer"))
    })?;
    let (applied, answer): (LogIndex, BuildMessage) =
        serde_json::from_slice(&answer).map_err(|_| {
            Problem::refused(format!(
                "the server that builds for {group} has an older baton: baton upgrade"
            ))
        })?;
    // The answer may name a new release, which the command then deploys through this server.
    let mut own = node.applied.clone();
    let _ =
        tokio::time::timeout(CATCHES_UP_WITHIN, own.wait_for(|own| *own >= Some(applied))).await;
    Ok(Json(answer))
}

/// Returns the directory at which releases for a group are built. It is that of the service, because builds write their own path
/// into files, such as those of a virtual environment.
pub(crate) async fn directory(State(node): Node, Path(group): Path<String>) -> Reply<PathBuf> {
    let group: GroupName = parsed(&group)?;
    let handed = builder::inputs(&node, &group).await?.map(|inputs| inputs.directory);
    match handed.or_else(|| Some(node.unit(&group)?.directory.clone())) {
        Some(directory) => Ok(Json(directory)),
        None => check_systemd().and(Err(Problem::refused(BuildRejection::OtherServer(group)))),
    }
}
