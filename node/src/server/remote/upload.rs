//! Receives a signed release from outside the mesh, and seeds it.

use std::sync::Arc;

use crate::driver::SeededUpload;
use axum::body::Body;
use axum::extract::State;
use axum::{Extension, Json};
use baton_api::error::ApiError;
use baton_api::upload::{REQUEST_BYTES_MAX, UploadRequest, UploadResponse};
use baton_base::id::ReleaseId;
use baton_host::store::ReleaseFile;
use baton_release::header::{Header, ReadHeader as _, SourceKind};
use baton_rollout::state::ClusterState;
use baton_upload::UploadReceiver;
use baton_upload::cache::UploadCache;

use super::routes::{ClientExtractor, KeyLimits, RemoteClient, authorize, check_service};
use crate::driver::{NodeHandle, SeedError, SeedSpec, UploadedRelease};
use crate::server::handlers::{NodeExtractor, Reply, inspect, releases};
use baton_api::request_stream::RequestStream;

/// Handles a stream of upload requests.
pub(super) async fn receive(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Extension(limits): Extension<KeyLimits>,
    body: Body,
) -> Reply<UploadResponse> {
    let key = authorize(&node, client).await?;
    if key.rights.services.is_empty() {
        return Err(ApiError::refused(format!("the key may sign {}, and no releases", key.rights)));
    }
    let guard = limits.uploads.acquire(client.key).await?;
    let receiver = Arc::new(UploadReceiver::for_releases(node.store().root(), &key)?);
    // Runs in a separate task, so that the key's lock is held until an import ends even if the
    // client disconnects.
    let task = tokio::spawn(async move {
        let _guard = guard;
        let handle = |message| handle_request(&node, client, Arc::clone(&receiver), message);
        RequestStream::new(body).handle_messages(REQUEST_BYTES_MAX, handle).await
    });
    task.await.map_err(ApiError::busy)?.map(Json)
}

async fn handle_request(
    node: &NodeHandle,
    client: RemoteClient,
    receiver: Arc<UploadReceiver>,
    message: Vec<u8>,
) -> Result<UploadResponse, ApiError> {
    let request = UploadReceiver::decode_request(&message)?;
    if let UploadRequest::Offer(pieces)
    | UploadRequest::OfferWithBase(pieces)
    | UploadRequest::Finish(pieces) = &request
    {
        let (reader, pieces) = (Arc::clone(&receiver), pieces.clone());
        let Some(head) = run_blocking(move || reader.release_head(&pieces)).await?? else {
            return Ok(UploadResponse::Incomplete);
        };
        let file = ReleaseFile::from_head(head.clone()).map_err(ApiError::refused)?;
        let known_release = check_release(node, client, &file).await?;
        if matches!(request, UploadRequest::Finish(_)) {
            return seed(node, receiver, head).await;
        }
        if let Some((release, is_identical)) = known_release {
            return Ok(UploadResponse::Known { release, is_identical });
        }
    }
    Ok(run_blocking(move || receiver.handle(&request)).await??)
}

/// Checks that the key may still release this service. Returns the equivalent release that the mesh
/// has, and whether its files are identical.
async fn check_release(
    node: &NodeHandle,
    client: RemoteClient,
    file: &ReleaseFile,
) -> Result<Option<(ReleaseId, bool)>, ApiError> {
    let header = file.signed.header().map_err(ApiError::refused)?;
    check_service(node, client, &header.service).await?;
    Ok(inspect(node, move |node_state, _| find_equivalent_release(node_state.cluster(), &header))
        .await?
        .0)
}

/// Returns the registered release of the same version, if it has the same contents or comes from
/// the same commit. Builds are rarely reproducible, and a CI system rolls back by rerunning the job
/// of an earlier commit.
fn find_equivalent_release(
    cluster: &ClusterState,
    new_header: &Header,
) -> Option<(ReleaseId, bool)> {
    let release = cluster.find_release(&new_header.service, &new_header.version)?;
    let old_header = &cluster.releases().get(&release)?.header;
    let commit = |header: &Header| {
        let origin = header.origin.as_ref().filter(|origin| !origin.is_modified);
        origin.map(|origin| origin.commit.clone())
    };
    let is_identical = old_header.manifest_pieces == new_header.manifest_pieces;
    let is_same =
        is_identical || (commit(old_header).is_some() && commit(old_header) == commit(new_header));
    is_same.then_some((release, is_identical))
}

async fn seed(
    node: &NodeHandle,
    receiver: Arc<UploadReceiver>,
    head: Vec<u8>,
) -> Result<UploadResponse, ApiError> {
    let find =
        move || receiver.find_release(head.clone()).map(|chunks| UploadedRelease { head, chunks });
    let release = Arc::new(run_blocking(find).await??);
    let seed = SeedSpec {
        upload: Some(SeededUpload::Release(Arc::clone(&release))),
        ..release_file_seed("the release".into())
    };
    let Json(seeded) = match releases::try_seed_and_register(node, seed).await {
        Ok(registration) => registration?,
        Err(SeedError::Incomplete(_)) => return Ok(UploadResponse::Incomplete),
        Err(error @ SeedError::NoRoom { .. }) => {
            return Ok(UploadResponse::DiskFull(error.to_string()));
        }
        Err(error @ SeedError::ShuttingDown) => return Err(ApiError::busy(error)),
        Err(error) => return Err(ApiError::refused(error)),
    };
    let data_dir = node.store().root().to_owned();
    tokio::task::spawn_blocking(move || {
        release.chunks.remove_from_cache();
        UploadCache::trim_keys(&data_dir);
    });
    Ok(UploadResponse::Seeded(seeded))
}

/// Returns the request to import a release that is signed already.
fn release_file_seed(source: std::path::PathBuf) -> SeedSpec {
    SeedSpec {
        source,
        service: None,
        version: None,
        origin: None,
        build: None,
        job: None,
        source_kind: SourceKind::Project,
        upload: None,
    }
}

pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(ApiError::busy)
}
