//! Calls that make releases.

use std::path::PathBuf;

use axum::Json;
use axum::extract::State;
use baton_api::wall_clock::VERSION_ATTEMPTS;
use baton_protocol::node::{Operation, OperationError};
use baton_release::header::ReadHeader as _;
use baton_rollout::legacy_text::VERSION_TAKEN;

use super::{Body, Node, Reply};
use crate::driver::{NodeHandle, Seed, SeedError};
use baton_api::problem::{Problem, ProblemKind};
use baton_api::request::SeedRequest;
use baton_api::view;
use baton_host::build_job::Job;
use baton_host::store::PackProgress;

pub(crate) async fn seed(
    State(node): Node,
    Body(body): Body<SeedRequest>,
) -> Reply<view::SeededView> {
    let SeedRequest { source, service, version, origin, build, job } = body;
    seed_and_register(&node, Seed { source, service, version, origin, build, job: job.map(Job) })
        .await
}

/// Makes a release, and registers it in the mesh.
pub(crate) async fn seed_and_register(node: &NodeHandle, seed: Seed) -> Reply<view::SeededView> {
    let mut attempts =
        if seed.version.is_none() && seed.source.is_dir() { VERSION_ATTEMPTS } else { 1 };
    let (seeded, header, registered) = loop {
        let seeded = node.seed(seed.clone()).await.map_err(|error| match error {
            SeedError::Ending | SeedError::Unsigned => Problem::busy(error),
            SeedError::Incomplete(_) => Problem::new(ProblemKind::Conflict, error),
            _ => Problem::refused(error),
        })?;
        let header = seeded.header.header().map_err(Problem::refused)?;
        attempts -= 1;
        match node.operate(Operation::Register { header: seeded.header.clone() }).await {
            // Another server has chosen the same second.
            Err(OperationError::Refused(why)) if attempts > 0 && why.contains(VERSION_TAKEN) => {}
            registered => break (seeded, header, registered),
        }
    };
    let obstacle = match registered {
        Ok(_) => None,
        Err(OperationError::NoQuorum(why)) => Some(format!("no quorum: {why}")),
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
