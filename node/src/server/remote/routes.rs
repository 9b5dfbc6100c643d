//! Calls from outside the mesh, each within the rights of the caller's key.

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

use super::own_work;
use super::turns::Turns;
use super::upload::{Received, Uploads};
use crate::driver::{NodeHandle, Seed};
use crate::server::calls::Calls;
use crate::server::handlers::plans::plan_of;
use crate::server::handlers::rollouts;
use crate::server::handlers::{Body, Node, Query, Reply, look, operate, parsed, releases};
use baton_api::problem::Problem;
use baton_api::remote_request::{Draft, DraftRequest, Offered, RemotePlanRequest};
use baton_api::request::{Accepted, Which};
use baton_api::routes;
use baton_api::view::SiteView;
use baton_api::view::{self, Plan, Planned, RolloutView, SeededView};
use baton_host::store::ReleaseFile;
use baton_host::{clock, keys};

/// Largest offer in bytes: the header and the manifest of a release, and an empty list of chunks.
const OFFER_BYTES_MAX: u64 = (MANIFEST_BYTES_MAX + COMMAND_BYTES_MAX + 1024) as u64;

/// Part of the free disk space that one upload may fill: one of so many. Its release needs as much again, and up to four keys upload at
/// the same time.
const UPLOAD_SHARE: u64 = 8;

/// Pause after an order, before the next one of the same key. More orders would only fill the audit log.
const ORDER_EVERY: Duration = Duration::from_secs(2);

/// Time in which a daemon that has just started hears from a leader.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(5);

/// Key that the other end has proved.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub(super) key: KeyId,
}

pub(super) type From = Extension<Caller>;

/// Limits of each key.
#[derive(Clone, Debug, Default)]
pub(super) struct Limits {
    uploads: Turns,
    orders: Turns,
}

pub(super) fn all() -> Calls<NodeHandle> {
    Calls::new()
        .add(routes::member(), member)
        .add(routes::offer(), offer)
        .add(routes::upload(), upload)
        .add(routes::plan_from_outside(), plan)
        .add(routes::draft(), draft)
        .add(routes::order_from_outside(), order)
        .add(routes::rollout(), rollout)
        .add(routes::sites(), sites)
        .add(routes::past_rollouts(), own_work::past_rollouts)
        .add(routes::draft_steering(), own_work::draft)
        .add(routes::log_sources(), own_work::log_sources)
        .add(routes::output_from_outside(), own_work::output)
        .add(routes::builder(), own_work::builder)
        .add(routes::call_builder(), own_work::call_builder)
}

/// Looks a key up. A daemon that has just started may not have applied the entry of a new key yet.
async fn credential_of(node: &NodeHandle, key: KeyId) -> Result<Option<Credential>, Problem> {
    let until = tokio::time::Instant::now() + CAUGHT_UP_WITHIN;
    loop {
        let seen = look(node, move |this, _| {
            (this.cluster().credentials().get(key).cloned(), this.agent().has_current_log())
        });
        let (credential, is_current) = seen.await?.0;
        if credential.is_some() || is_current || tokio::time::Instant::now() >= until {
            return Ok(credential);
        }
        tokio::time::sleep(CAUGHT_UP_WITHIN / 25).await;
    }
}

/// Returns the valid credential of a caller.
pub(super) async fn authorize(node: &NodeHandle, caller: Caller) -> Result<Credential, Problem> {
    let credential = credential_of(node, caller.key).await?.ok_or_else(|| {
        Problem::refused(
            "this mesh does not know the key; make one on the server that founded it: baton key new NAME --service \
             SERVICE --deploy GROUP",
        )
    })?;
    let name = &credential.name;
    if credential.is_revoked() {
        return Err(Problem::refused(format!("the key {name} was revoked")));
    }
    if credential.is_expired_at(clock::wall()) {
        return Err(Problem::refused(format!("the key {name} has expired")));
    }
    Ok(credential)
}

/// Checks that the caller may deploy some service to a group.
pub(super) async fn check_group(
    node: &NodeHandle,
    caller: Caller,
    group: &GroupName,
) -> Result<(), Problem> {
    let rights = authorize(node, caller).await?.rights;
    let may = rights.deployments.contains(group) || rights.groups.contains(group);
    may.then_some(()).ok_or_else(|| {
        Problem::refused(format!("the key may sign {rights}, and may not deploy to {group}"))
    })
}

/// Checks that the caller may release a service.
async fn check_service(
    node: &NodeHandle,
    caller: Caller,
    service: &ServiceName,
) -> Result<(), Problem> {
    let rights = authorize(node, caller).await?.rights;
    rights.services.contains(service).then_some(()).ok_or_else(|| {
        Problem::refused(format!("the key may sign {rights}, and no releases of {service}"))
    })
}

/// Returns the proof that this server belongs to the mesh. The other end checks it before it sends anything else.
async fn member(State(node): Node, Extension(caller): From) -> Reply<NodeCertificate> {
    authorize(&node, caller).await?;
    look(&node, |this, _| this.config().certificate.clone()).await
}

/// Says which chunks of a release are missing. The body is a release file without chunks.
async fn offer(
    State(node): Node,
    Extension(caller): From,
    Extension(uploads): Extension<Uploads>,
    Extension(limits): Extension<Limits>,
    body: HttpBody,
) -> Reply<Offered> {
    authorize(&node, caller).await?;
    let turn = limits.uploads.take(caller.key).await?;
    let received = uploads.receive(turn, body, OFFER_BYTES_MAX).await?;
    let opened = ReleaseFile::open(received.path()).map_err(Problem::refused);
    let file = opened.map_err(|problem| received.without_path(problem))?;
    let header = file.signed.header().map_err(Problem::refused)?;
    check_service(&node, caller, &header.service).await?;
    if let Some(known) = look(&node, move |this, _| known(this.cluster(), &header)).await?.0 {
        return Ok(Json(known));
    }
    let store = node.store();
    let missing = tokio::task::spawn_blocking(move || store.missing_chunks(file)).await;
    let missing = missing.map_err(Problem::busy)?.map_err(Problem::refused);
    missing.map(|it| Json(Offered::Missing(it))).map_err(|problem| received.without_path(problem))
}

/// Returns the registered release of the same version, if it has the same contents or is of the same commit. A build seldom gives
/// the same bytes twice, and a CI system repeats a job to go back to its commit.
fn known(cluster: &ClusterState, new: &Header) -> Option<Offered> {
    let release = cluster.find_release(&new.service, &new.version)?;
    let old = &cluster.releases().get(&release)?.header;
    let commit = |header: &Header| {
        let origin = header.origin.as_ref().filter(|origin| !origin.is_modified);
        origin.map(|origin| origin.commit.clone())
    };
    let is_identical = old.manifest == new.manifest;
    let is_same = is_identical || (commit(old).is_some() && commit(old) == commit(new));
    is_same.then_some(Offered::Known { release, is_identical })
}

/// Takes a release file that contains at least the missing chunks.
async fn upload(
    State(node): Node,
    Extension(caller): From,
    Extension(uploads): Extension<Uploads>,
    Extension(limits): Extension<Limits>,
    body: HttpBody,
) -> Reply<SeededView> {
    authorize(&node, caller).await?;
    let turn = limits.uploads.take(caller.key).await?;
    let free = node.store().free_bytes().map_err(Problem::refused)?;
    let received = uploads.receive(turn, body, free / UPLOAD_SHARE).await?;
    // In a task of its own, so that the turn lasts until the end even if the other end hangs up.
    tokio::spawn(import(node, caller, received)).await.map_err(Problem::busy)?
}

async fn import(node: NodeHandle, caller: Caller, received: Received) -> Reply<SeededView> {
    // The key may have been revoked meanwhile.
    authorize(&node, caller).await?;
    let opened = ReleaseFile::open(received.path()).map_err(Problem::refused);
    let file = opened.map_err(|problem| received.without_path(problem))?;
    let header = file.signed.header().map_err(Problem::refused)?;
    check_service(&node, caller, &header.service).await?;
    let source = received.path().to_owned();
    let seed = Seed { source, service: None, version: None, origin: None, build: None, job: None };
    let seeded = releases::seed_and_register(&node, seed).await;
    seeded.map_err(|problem| received.without_path(problem))
}

async fn plan(
    State(node): Node,
    Extension(caller): From,
    Body(body): Body<RemotePlanRequest>,
) -> Reply<Plan> {
    let RemotePlanRequest { group, release } = body;
    check_group(&node, caller, &group).await?;
    let planned = release.map_or(Planned::Nothing, Planned::NewOrEarlier);
    plan_of(&node, group, planned, None, false).await.map(Json)
}

/// Returns a number by which a draft differs from all others.
pub(super) fn draft_number() -> Result<u64, Problem> {
    let random = keys::random().map_err(Problem::busy)?;
    Ok(random.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

/// Drafts the order to deploy a release, for the other end to sign.
async fn draft(
    State(node): Node,
    Extension(caller): From,
    Body(body): Body<DraftRequest>,
) -> Reply<Draft> {
    let DraftRequest { group, release: release_name, no_error_guard, person } = body;
    check_group(&node, caller, &group).await?;
    let random = draft_number()?;
    let drafted = look(&node, move |this, _| {
        let found = view::find_release(this, &group, &release_name);
        let found = found.ok_or_else(|| format!("{group} has no release {release_name}"))?;
        let release = this.cluster().releases().get(&found).map(|release| release.signed.clone());
        let release = release.ok_or_else(|| format!("{group} has no release {release_name}"))?;
        let drafted = this.draft_deployment(random, group, found, no_error_guard, person);
        let statement = drafted.map_err(|error| error.to_string())?;
        Ok::<_, String>(Draft { statement, release })
    });
    drafted.await?.0.map(Json).map_err(Problem::refused)
}

/// Gives an order that the other end has signed. The mesh checks the rights of the key.
async fn order(
    State(node): Node,
    Extension(caller): From,
    Extension(limits): Extension<Limits>,
    Body(order): Body<ExternallySignedCommand>,
) -> Reply<Accepted> {
    authorize(&node, caller).await?;
    let turn = limits.orders.take(caller.key).await?;
    // As with uploads, it does not help to hang up.
    let given = tokio::spawn(async move {
        let accepted = operate(&node, Operation::External(order)).await;
        turn.end_after(ORDER_EVERY);
        accepted
    });
    given.await.map_err(Problem::busy)?
}

async fn rollout(
    State(node): Node,
    Extension(caller): From,
    Path(group): Path<String>,
    which: Query<Which>,
) -> Reply<RolloutView> {
    check_group(&node, caller, &parsed(&group)?).await?;
    rollouts::rollout(State(node), Path(group), which).await
}

async fn sites(
    State(node): Node,
    Extension(caller): From,
    Path(group): Path<String>,
) -> Reply<Vec<SiteView>> {
    check_group(&node, caller, &parsed(&group)?).await?;
    rollouts::sites(State(node), Path(group)).await
}
