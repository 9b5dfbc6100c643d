//! Calls that make releases.

use std::path::PathBuf;

use axum::Json;
use axum::extract::{Path, State};
use baton_protocol::id::GroupName;
use baton_protocol::node::{Failure, Operation};

use super::{Body, Node, Reply, look, parsed};
use crate::driver::{NodeHandle, Seed, SeedError};
use crate::monitor::builder;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::request::SeedRequest;
use baton_api::view;
use baton_host::store::PackProgress;
use baton_service::systemd;

pub(crate) async fn seed(
    State(node): Node,
    Body(body): Body<SeedRequest>,
) -> Reply<view::SeededView> {
    let SeedRequest { source, service, version, origin, build } = body;
    seed_and_register(&node, Seed { source, service, version, origin, build }).await
}

/// Makes a release, and registers it in the mesh.
pub(crate) async fn seed_and_register(node: &NodeHandle, seed: Seed) -> Reply<view::SeededView> {
    let seeded = node.seed(seed).await.map_err(|error| match error {
        SeedError::Ending => Problem::busy(error),
        SeedError::Incomplete(_) => Problem::new(ProblemKind::Conflict, error),
        _ => Problem::refused(error),
    })?;
    let header = seeded.header.header().map_err(Problem::refused)?;
    let registered = node.operate(Operation::Register { header: seeded.header.clone() }).await;
    let obstacle = match registered {
        Ok(_) => None,
        Err(Failure::NoQuorum(why)) => Some(format!("no quorum: {why}")),
        Err(other) => return Err(other.into()),
    };
    Ok(Json(view::SeededView {
        release: seeded.header.id().to_string(),
        service: header.service.to_string(),
        version: header.version.to_string(),
        size_bytes: header.size_bytes,
        files: header.files,
        known: seeded.known,
        registered: obstacle.is_none(),
        obstacle,
    }))
}

/// Returns the directory at which releases for a group are built. It is that of the service, because builds write their own path
/// into files, such as those of a virtual environment.
pub(crate) async fn build_directory(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<PathBuf> {
    let group: GroupName = parsed(&group)?;
    let handed = builder::inputs(&node, &group).await?.map(|it| it.directory);
    if !node.publishes() {
        return Err(Problem::refused(SeedError::NotAPublisher));
    }
    if let Some(directory) = handed.or_else(|| Some(node.unit(&group)?.directory.clone())) {
        return Ok(Json(directory));
    }
    if !systemd::runs_this_process() {
        let text = "the [build] in its baton.toml needs systemd, which has not started baton here. Build the files first, and \
                    deploy their directory";
        return Err(Problem::refused(text));
    }
    let name = group.to_string();
    let others = look(&node, move |this, _| {
        let own = this.id().to_string();
        let others = view::nodes(this).into_iter();
        let others = others.filter(|it| it.id != own && it.groups.contains(&name));
        others.map(|it| it.name).collect::<Vec<_>>()
    });
    Err(Problem::refused(format!(
        "the [build] in its baton.toml runs where the service will find its files, and this server does not run {group}. Run \
         this command on another one: {}",
        others.await?.0.join(", ")
    )))
}

pub(crate) async fn seeds(State(node): Node) -> Json<Vec<view::SeedView>> {
    let view = |(source, progress): (PathBuf, PackProgress)| view::SeedView {
        source: source.display().to_string(),
        directory: source.display().to_string(),
        files_done: progress.files_done,
        files: progress.files,
        bytes_done: progress.bytes_done,
        bytes: progress.bytes,
    };
    Json(node.packing().into_iter().map(view).collect())
}
