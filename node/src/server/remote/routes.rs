//! Routes and handlers of the remote API. Each handler checks the rights of the client's key.

use std::time::Duration;

use axum::body::Body as HttpBody;
use axum::extract::{Path, State};
use axum::{Extension, Json};
use baton_base::id::{GroupName, KeyId, ServiceName};
use baton_base::limits::{COMMAND_BYTES_MAX, MANIFEST_BYTES_MAX};
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::credential::Credential;
use baton_protocol::node::Operation;
use baton_release::header::Header;
use baton_release::header::ReadHeader as _;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::signed_command::ExternallySignedCommand;

use super::key_locks::KeyLocks;
use super::permission_handlers;
use super::upload::{UploadDir, UploadedFile};
use crate::driver::{NodeHandle, SeedSpec};
use crate::server::endpoints::RecordingRouter;
use crate::server::handlers::plans::build_plan;
use crate::server::handlers::rollouts;
use crate::server::handlers::{
    Body, NodeExtractor, Query, Reply, inspect, parse_param, releases, submit,
};
use baton_api::error::ApiError;
use baton_api::remote_request::{CommandDraft, DraftRequest, OfferResponse, RemotePlanRequest};
use baton_api::request::{Accepted, RolloutQuery};
use baton_api::routes;
use baton_api::view::SiteView;
use baton_api::view::{self, PlannedRelease, RolloutPlan, RolloutView, SeedResult};
use baton_host::store::ReleaseFile;
use baton_host::{clock, keys};

/// Largest offer: the header and the manifest of a release, and an empty list of chunks.
const OFFER_BYTES_MAX: u64 = (MANIFEST_BYTES_MAX + COMMAND_BYTES_MAX + 1024) as u64;

/// One upload may fill the free disk space divided by this number. Its release needs as much space
/// again, and up to four keys upload at the same time.
const UPLOAD_SPACE_DIVISOR: u64 = 8;

/// Minimum time between two operator commands of the same key. More would only fill the audit log.
const COMMAND_INTERVAL: Duration = Duration::from_secs(2);

/// How long a daemon that has just started may take to hear from a leader.
const LOG_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A client, identified by the key that it proved in the TLS handshake.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteClient {
    pub(super) key: KeyId,
}

pub(super) type ClientExtractor = Extension<RemoteClient>;

/// Each key may run one upload and one operator command at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyLimits {
    uploads: KeyLocks,
    commands: KeyLocks,
}

pub(super) fn all() -> RecordingRouter<NodeHandle> {
    RecordingRouter::new()
        .add(routes::member(), membership_proof)
        .add(routes::offer(), offer)
        .add(routes::upload(), upload)
        .add(routes::plan_from_outside(), plan)
        .add(routes::draft(), draft)
        .add(routes::order_from_outside(), submit_signed)
        .add(routes::rollout(), rollout)
        .add(routes::sites(), sites)
        .add(routes::past_rollouts(), permission_handlers::past_rollouts)
        .add(routes::draft_steering(), permission_handlers::draft_rollout_command)
        .add(routes::log_sources(), permission_handlers::log_sources)
        .add(routes::output_from_outside(), permission_handlers::log_page)
        .add(routes::builder(), permission_handlers::find_builder)
        .add(routes::call_builder(), permission_handlers::call_builder)
}

/// Looks up a key. Waits briefly if the daemon has just started, because it may not have applied
/// the log entry of a new key yet.
async fn find_credential(node: &NodeHandle, key: KeyId) -> Result<Option<Credential>, ApiError> {
    let deadline = tokio::time::Instant::now() + LOG_CATCH_UP_TIMEOUT;
    loop {
        let snapshot = inspect(node, move |node_state, _| {
            (
                node_state.cluster().credentials().get(key).cloned(),
                node_state.agent().has_current_log(),
            )
        });
        let (credential, has_current_log) = snapshot.await?.0;
        if credential.is_some() || has_current_log || tokio::time::Instant::now() >= deadline {
            return Ok(credential);
        }
        tokio::time::sleep(LOG_CATCH_UP_TIMEOUT / 25).await;
    }
}

/// Returns the client's credential, unless it is unknown, revoked or expired.
pub(super) async fn authorize(
    node: &NodeHandle,
    client: RemoteClient,
) -> Result<Credential, ApiError> {
    let credential = find_credential(node, client.key).await?.ok_or_else(|| {
        ApiError::refused(
            "this mesh does not know the key; make one on the server that founded it: baton key new NAME --service \
             SERVICE --deploy GROUP",
        )
    })?;
    let name = &credential.name;
    if credential.is_revoked() {
        return Err(ApiError::refused(format!("the key {name} was revoked")));
    }
    if credential.is_expired_at(clock::wall()) {
        return Err(ApiError::refused(format!("the key {name} has expired")));
    }
    Ok(credential)
}

/// Checks that the client may deploy to a group.
pub(super) async fn check_group(
    node: &NodeHandle,
    client: RemoteClient,
    group: &GroupName,
) -> Result<(), ApiError> {
    let rights = authorize(node, client).await?.rights;
    let is_allowed = rights.deployments.contains(group) || rights.groups.contains(group);
    is_allowed.then_some(()).ok_or_else(|| {
        ApiError::refused(format!("the key may sign {rights}, and may not deploy to {group}"))
    })
}

/// Checks that the client may release a service.
async fn check_service(
    node: &NodeHandle,
    client: RemoteClient,
    service: &ServiceName,
) -> Result<(), ApiError> {
    let rights = authorize(node, client).await?.rights;
    rights.services.contains(service).then_some(()).ok_or_else(|| {
        ApiError::refused(format!("the key may sign {rights}, and no releases of {service}"))
    })
}

/// Returns the proof that this server belongs to the mesh. The client checks it before sending
/// anything else.
async fn membership_proof(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
) -> Reply<NodeCertificate> {
    authorize(&node, client).await?;
    inspect(&node, |node_state, _| node_state.config().certificate.clone()).await
}

/// Reports which chunks of a release this server is missing. The body is a release file without
/// chunks.
async fn offer(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Extension(uploads): Extension<UploadDir>,
    Extension(limits): Extension<KeyLimits>,
    body: HttpBody,
) -> Reply<OfferResponse> {
    authorize(&node, client).await?;
    let guard = limits.uploads.acquire(client.key).await?;
    let uploaded_file = uploads.receive(guard, body, OFFER_BYTES_MAX).await?;
    let opened = ReleaseFile::open(uploaded_file.path()).map_err(ApiError::refused);
    let file = opened.map_err(|error| uploaded_file.strip_path(error))?;
    let header = file.signed.header().map_err(ApiError::refused)?;
    check_service(&node, client, &header.service).await?;
    if let Some(known_release) =
        inspect(&node, move |node_state, _| find_equivalent_release(node_state.cluster(), &header))
            .await?
            .0
    {
        return Ok(Json(known_release));
    }
    let store = node.store();
    let missing = tokio::task::spawn_blocking(move || store.missing_chunks(file)).await;
    let missing = missing.map_err(ApiError::busy)?.map_err(ApiError::refused);
    missing
        .map(|it| Json(OfferResponse::Missing(it)))
        .map_err(|error| uploaded_file.strip_path(error))
}

/// Returns the registered release of the same version, if it has the same contents or comes from
/// the same commit. Builds are rarely reproducible, and a CI system rolls back by rerunning the job
/// of an earlier commit.
fn find_equivalent_release(cluster: &ClusterState, new_header: &Header) -> Option<OfferResponse> {
    let release = cluster.find_release(&new_header.service, &new_header.version)?;
    let old_header = &cluster.releases().get(&release)?.header;
    let commit = |header: &Header| {
        let origin = header.origin.as_ref().filter(|origin| !origin.is_modified);
        origin.map(|origin| origin.commit.clone())
    };
    let is_identical = old_header.manifest_pieces == new_header.manifest_pieces;
    let is_same =
        is_identical || (commit(old_header).is_some() && commit(old_header) == commit(new_header));
    is_same.then_some(OfferResponse::Known { release, is_identical })
}

/// Receives a release file that contains at least the missing chunks.
async fn upload(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Extension(uploads): Extension<UploadDir>,
    Extension(limits): Extension<KeyLimits>,
    body: HttpBody,
) -> Reply<SeedResult> {
    authorize(&node, client).await?;
    let guard = limits.uploads.acquire(client.key).await?;
    let free_bytes = node.store().free_bytes().map_err(ApiError::refused)?;
    let uploaded_file = uploads.receive(guard, body, free_bytes / UPLOAD_SPACE_DIVISOR).await?;
    // Runs in a separate task, so that the key's lock is held until the import ends even if the
    // client disconnects.
    tokio::spawn(import(node, client, uploaded_file)).await.map_err(ApiError::busy)?
}

async fn import(
    node: NodeHandle,
    client: RemoteClient,
    uploaded_file: UploadedFile,
) -> Reply<SeedResult> {
    // The key may have been revoked meanwhile.
    authorize(&node, client).await?;
    let opened = ReleaseFile::open(uploaded_file.path()).map_err(ApiError::refused);
    let file = opened.map_err(|error| uploaded_file.strip_path(error))?;
    let header = file.signed.header().map_err(ApiError::refused)?;
    check_service(&node, client, &header.service).await?;
    let source = uploaded_file.path().to_owned();
    let seed =
        SeedSpec { source, service: None, version: None, origin: None, build: None, job: None };
    let seeded = releases::seed_and_register(&node, seed).await;
    seeded.map_err(|error| uploaded_file.strip_path(error))
}

async fn plan(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Body(body): Body<RemotePlanRequest>,
) -> Reply<RolloutPlan> {
    let RemotePlanRequest { group, release } = body;
    check_group(&node, client, &group).await?;
    let planned = release.map_or(PlannedRelease::Nothing, PlannedRelease::NewOrEarlier);
    build_plan(&node, group, planned, None, false).await.map(Json)
}

/// Returns a random number that makes a draft unique.
pub(super) fn random_nonce() -> Result<u64, ApiError> {
    let random = keys::random_seed().map_err(ApiError::busy)?;
    Ok(random.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

/// Drafts the operator command that deploys a release, for the client to sign.
async fn draft(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Body(body): Body<DraftRequest>,
) -> Reply<CommandDraft> {
    let DraftRequest { group, release: release_name, no_error_guard, person } = body;
    check_group(&node, client, &group).await?;
    let nonce = random_nonce()?;
    let drafted = inspect(&node, move |node_state, _| {
        let release_id = view::find_release(node_state, &group, &release_name);
        let release_id =
            release_id.ok_or_else(|| format!("{group} has no release {release_name}"))?;
        let release =
            node_state.cluster().releases().get(&release_id).map(|release| release.signed.clone());
        let release = release.ok_or_else(|| format!("{group} has no release {release_name}"))?;
        let drafted = node_state.draft_deployment(nonce, group, release_id, no_error_guard, person);
        let statement = drafted.map_err(|error| error.to_string())?;
        Ok::<_, String>(CommandDraft { statement, release })
    });
    drafted.await?.0.map(Json).map_err(ApiError::refused)
}

/// Submits an operator command that the client has signed. The mesh checks the rights of the key.
async fn submit_signed(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Extension(limits): Extension<KeyLimits>,
    Body(command): Body<ExternallySignedCommand>,
) -> Reply<Accepted> {
    authorize(&node, client).await?;
    let guard = limits.commands.acquire(client.key).await?;
    // As with uploads, a separate task keeps the client from releasing the lock early by
    // disconnecting.
    let submitted = tokio::spawn(async move {
        let accepted = submit(&node, Operation::External(command)).await;
        guard.release_after(COMMAND_INTERVAL);
        accepted
    });
    submitted.await.map_err(ApiError::busy)?
}

async fn rollout(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
    selector: Query<RolloutQuery>,
) -> Reply<RolloutView> {
    check_group(&node, client, &parse_param(&group)?).await?;
    rollouts::rollout(State(node), Path(group), selector).await
}

async fn sites(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
) -> Reply<Vec<SiteView>> {
    check_group(&node, client, &parse_param(&group)?).await?;
    rollouts::sites(State(node), Path(group)).await
}
