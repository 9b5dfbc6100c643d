//! Handlers that create releases, and report the progress of packing.

use std::path::PathBuf;

use crate::driver::SeededUpload;
use axum::Json;
use axum::extract::State;
use baton_api::version_names::VERSION_ATTEMPTS;
use baton_protocol::node::{Operation, OperationError};
use baton_release::header::ReadHeader as _;
use baton_rollout::legacy_text::is_version_taken;

use super::{Body, NodeExtractor, Reply};
use crate::driver::{NodeHandle, SeedError, SeedSpec};
use baton_api::error::{ApiError, ApiErrorKind};
use baton_api::request::SeedRequest;
use baton_api::view;
use baton_host::build_job::BuildJob;
use baton_host::store::PackProgress;

pub(crate) async fn seed(
    State(node): NodeExtractor,
    Body(body): Body<SeedRequest>,
) -> Reply<view::SeedResult> {
    let SeedRequest { source, service, version, origin, build, job, source_kind, upload } = body;
    seed_and_register(
        &node,
        SeedSpec {
            source,
            service,
            version,
            origin,
            build,
            job: job.map(BuildJob),
            source_kind,
            upload: upload.map(SeededUpload::Files),
        },
    )
    .await
}

/// Makes a release, and registers it in the mesh.
pub(crate) async fn seed_and_register(
    node: &NodeHandle,
    seed: SeedSpec,
) -> Reply<view::SeedResult> {
    try_seed_and_register(node, seed).await.map_err(|error| match error {
        SeedError::ShuttingDown | SeedError::Unsigned => ApiError::busy(error),
        SeedError::Incomplete(_) => ApiError::new(ApiErrorKind::Conflict, error),
        _ => ApiError::refused(error),
    })?
}

/// Like [`seed_and_register`], but keeps the reason why this server could not make the release.
pub(crate) async fn try_seed_and_register(
    node: &NodeHandle,
    seed: SeedSpec,
) -> Result<Reply<view::SeedResult>, SeedError> {
    let mut attempts_left =
        if seed.version.is_none() && seed.source.is_dir() { VERSION_ATTEMPTS } else { 1 };
    let (seeded, header, registration) = loop {
        let seeded = node.seed(seed.clone()).await?;
        let header =
            seeded.header.header().map_err(|error| SeedError::Source(error.to_string()))?;
        attempts_left -= 1;
        match node.submit(Operation::Register { header: seeded.header.clone() }).await {
            // Another server has derived the same version from the time, in the same second.
            Err(OperationError::Refused(reason))
                if attempts_left > 0 && is_version_taken(&reason) => {}
            registration => break (seeded, header, registration),
        }
    };
    let blocker = match registration {
        Ok(_) => None,
        Err(OperationError::NoQuorum(reason)) => Some(format!("no quorum: {reason}")),
        Err(other) => return Ok(Err(other.into())),
    };
    let (store, id) = (node.store(), seeded.header.id());
    let recompressed_archive =
        tokio::task::spawn_blocking(move || store.recompressed_archive(id)).await;
    Ok(Ok(Json(view::SeedResult {
        recompressed_archive: recompressed_archive
            .ok()
            .flatten()
            .filter(|_| !seeded.already_staged),
        release: seeded.header.id().to_string(),
        service: header.service.to_string(),
        version: header.version.to_string(),
        size_bytes: header.size_bytes,
        files: header.file_count,
        known: seeded.already_staged,
        registered: blocker.is_none(),
        obstacle: blocker,
    })))
}

pub(crate) async fn seeds(State(node): NodeExtractor) -> Json<Vec<view::SeedProgress>> {
    let to_view = |(source, progress): (PathBuf, PackProgress)| view::SeedProgress {
        source: source.display().to_string(),
        directory: source.display().to_string(),
        files_done: progress.files_done,
        files: progress.files,
        bytes_done: progress.bytes_done,
        bytes: progress.bytes,
    };
    Json(node.packing().into_iter().map(to_view).collect())
}
