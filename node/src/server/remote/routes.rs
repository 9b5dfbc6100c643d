//! Routes and handlers of the remote API. Each handler checks the rights of the client's key.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use baton_api::wait::observe_until;
use baton_base::id::{GroupName, KeyId, ServiceName};
use baton_mesh::trust::certificate::NodeCertificate;
use baton_mesh::trust::credential::Credential;
use baton_operations::deploy_queue::QueueTicket;
use baton_protocol::node::Operation;
use baton_rollout::log::signed_command::ExternallySignedCommand;

use super::key_locks::KeyLocks;
use super::{permission_handlers, upload};
use crate::driver::NodeHandle;
use crate::server::endpoints::RecordingRouter;
use crate::server::handlers::plans::{Change, build_plan, enforce_checks};
use crate::server::handlers::{
    Body, NodeExtractor, Query, Reply, inspect, parse_param, rollouts, submit,
};
use baton_api::error::ApiError;
use baton_api::fix::Fix;
use baton_api::remote_request::{CommandDraft, DraftRequest, RemotePlanRequest};
use baton_api::request::{Accepted, RolloutQuery};
use baton_api::routes;
use baton_api::view::{self, PlannedRelease, RolloutPlan, RolloutView, SiteView};
use baton_host::{clock, keys};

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
    pub(super) uploads: KeyLocks,
    commands: KeyLocks,
}

pub(super) fn all() -> RecordingRouter<NodeHandle> {
    RecordingRouter::new()
        .add(routes::member(), membership_proof)
        .add(routes::upload(), upload::receive)
        .add(routes::plan_from_outside(), plan)
        .add(routes::draft(), draft)
        .add(routes::order_from_outside(), submit_signed)
        .add(routes::rollout(), rollout)
        .add(routes::sites(), sites)
        .add(routes::queue(), queue)
        .add(routes::past_rollouts(), permission_handlers::past_rollouts)
        .add(routes::draft_steering(), permission_handlers::draft_rollout_command)
        .add(routes::log_sources(), permission_handlers::log_sources)
        .add(routes::output_from_outside(), permission_handlers::log_page)
        .add(routes::builder(), permission_handlers::find_builder)
        .add(routes::call_builder(), permission_handlers::call_builder)
        .add(routes::upload_sources(), permission_handlers::upload_sources)
}

/// Looks up a key. Waits briefly if the daemon has just started, because it may not have applied
/// the log entry of a new key yet.
async fn find_credential(node: &NodeHandle, key: KeyId) -> Result<Option<Credential>, ApiError> {
    let look_up = || {
        inspect(node, move |node_state, _| {
            let credential = node_state.cluster().credentials().get(key).cloned();
            let may_be_late = credential.is_none() && !node_state.agent().has_current_log();
            (credential, may_be_late)
        })
    };
    let snapshot = observe_until(LOG_CATCH_UP_TIMEOUT, look_up, |snapshot| {
        !snapshot.as_ref().is_ok_and(|snapshot| snapshot.0.1)
    });
    Ok(snapshot.await?.0.0)
}

/// Returns the client's credential, unless it is unknown, revoked or expired.
pub(super) async fn authorize(
    node: &NodeHandle,
    client: RemoteClient,
) -> Result<Credential, ApiError> {
    let credential = find_credential(node, client.key).await?.ok_or_else(|| {
        ApiError::refused("this mesh does not know the key").suggest(
            "; make one on the server that founded it: ",
            Fix::new_key("NAME").option("--service", "SERVICE").option("--deploy", "GROUP"),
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
pub(super) async fn check_service(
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

async fn plan(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Body(body): Body<RemotePlanRequest>,
) -> Reply<RolloutPlan> {
    let RemotePlanRequest { group, release, canary } = body;
    check_group(&node, client, &group).await?;
    let planned = release.map_or(PlannedRelease::Nothing, PlannedRelease::NewOrEarlier);
    build_plan(&node, group, planned, None, view::PlanOptions { allow_downtime: false, canary })
        .await
        .map(Json)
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
    let DraftRequest { group, release: release_name, no_error_guard, canary, person } = body;
    check_group(&node, client, &group).await?;
    enforce_checks(&node, &group, Change::Rollout(release_name.clone())).await?;
    let nonce = random_nonce()?;
    let drafted = inspect(&node, move |node_state, _| {
        let release_id = view::find_release(node_state, &group, &release_name);
        let release_id =
            release_id.ok_or_else(|| format!("{group} has no release {release_name}"))?;
        let release =
            node_state.cluster().releases().get(&release_id).map(|release| release.signed.clone());
        let release = release.ok_or_else(|| format!("{group} has no release {release_name}"))?;
        let drafted =
            node_state.draft_deployment(nonce, group, release_id, (no_error_guard, canary), person);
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

async fn queue(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Path(group): Path<String>,
    ticket: Body<QueueTicket>,
) -> Reply<Option<usize>> {
    check_group(&node, client, &parse_param(&group)?).await?;
    rollouts::queue(State(node), Path(group), ticket).await
}
