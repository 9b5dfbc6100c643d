//! Calls that preview a rollout.

use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, ServiceName};
use baton_release::header::ReadHeader as _;
use baton_spec::task::TaskSummary;

use super::{Body, Node, Reply, look, parsed};
use crate::driver::{NodeHandle, SeedError};
use crate::monitor::{fitness, needs};
use baton_api::needs::{Lacking, NeedsRequest};
use baton_api::problem::Problem;
use baton_api::request::PlanRequest;
use baton_api::{Question, settings, view};
use baton_host::store::ReleaseFile;
use baton_service::fitness::Needs;
use baton_source::definition;

/// Time for an election and the first reports of the servers.
const SETTLES_WITHIN: Duration = Duration::from_secs(5);

/// Pause before a provisional plan is made again.
const PLAN_AGAIN_AFTER: Duration = Duration::from_millis(250);

pub(crate) async fn plan(State(node): Node, Body(body): Body<PlanRequest>) -> Reply<view::Plan> {
    let PlanRequest { group, release, directory, service, allow_downtime } = body;
    let (mut obstacles, files) = (Vec::new(), directory.clone());
    let planned = match (release, directory) {
        (Some(release), _) => view::Planned::Release(release),
        (None, None) => view::Planned::Nothing,
        (None, Some(directory)) => {
            // A release file is signed already.
            if !node.publishes() && !directory.is_file() {
                obstacles.push(SeedError::NotAPublisher.to_string());
            }
            let inspected = tokio::task::spawn_blocking(move || inspect(&directory, service)).await;
            match inspected.map_err(Problem::busy)? {
                Ok((service, tasks)) => view::Planned::New(service, tasks),
                Err(error) => {
                    obstacles.push(error);
                    view::Planned::Nothing
                }
            }
        }
    };
    let orders = {
        let group = group.clone();
        look(&node, move |this, _| {
            this.check_operator_rights(&group).err().map(|it| it.to_string())
        })
    };
    obstacles.extend(orders.await?.0);
    let mut plan = plan_of(&node, group, planned, files, allow_downtime).await?;
    obstacles.extend(plan.blocked.take());
    plan.blocked = (!obstacles.is_empty()).then(|| obstacles.join("; "));
    Ok(Json(plan))
}

pub(crate) async fn lacking(
    State(node): Node,
    axum::extract::Path(group): axum::extract::Path<String>,
    Body(NeedsRequest { servers, demands }): Body<NeedsRequest>,
) -> Reply<Lacking> {
    let group: GroupName = parsed(&group)?;
    let demands = match demands {
        Some(demands) => demands,
        None => needs::of_group(&node, group.clone()).await.unwrap_or_default(),
    };
    Ok(Json(
        needs::ask(&node, group, servers.iter().map(ToString::to_string).collect_set(), demands)
            .await,
    ))
}

/// Returns the plan for a release. Right after a restart of daemons or an election, it would name obstacles that are about to
/// vanish, so the mesh gets time to settle. `files` is the directory of a new release.
pub(crate) async fn plan_of(
    node: &NodeHandle,
    group: GroupName,
    planned: view::Planned,
    files: Option<PathBuf>,
    allow_downtime: bool,
) -> Result<view::Plan, Problem> {
    let until = tokio::time::Instant::now() + SETTLES_WITHIN;
    loop {
        let name = group.clone();
        let is_joining = look(node, move |this, _| view::is_joining(this, &name)).await?.0;
        let plan = present_plan(node, group.clone(), planned.clone(), allow_downtime).await;
        let is_provisional = is_joining || plan.as_ref().is_ok_and(|plan| plan.is_provisional);
        if !is_provisional || tokio::time::Instant::now() >= until {
            let other_values = other_values(node, group.clone(), planned.clone()).await?;
            let (traits, needs) = facts(node, group, planned, files).await?;
            let mut plan = plan?.for_release(traits);
            plan.warnings.extend(other_values);
            fitness::add_to(&mut plan, node, &needs).await;
            plan.blocked = plan.blocked.take().or_else(|| plan.unfitness());
            return Ok(plan);
        }
        tokio::time::sleep(PLAN_AGAIN_AFTER).await;
    }
}

/// Returns the warning about a release that was built with other variables. This node compares them, and not the leader: the answer
/// would let any server try out the values of other groups.
async fn other_values(
    node: &NodeHandle,
    group: GroupName,
    planned: view::Planned,
) -> Result<Option<String>, Problem> {
    let view::Planned::Release(text) = planned else { return Ok(None) };
    let warning = look(node, move |this, _| {
        settings::other_values_in_words(this, &group, view::find_release(this, &group, &text)?)
    });
    Ok(warning.await?.0)
}

/// Returns whether a release has no process, and what it needs. The log does not say that, so only a node with the release's files knows it.
async fn facts(
    node: &NodeHandle,
    group: GroupName,
    planned: view::Planned,
    files: Option<PathBuf>,
) -> Result<(Option<view::ReleaseTraits>, Needs), Problem> {
    let found = look(node, move |this, _| {
        let (view::Planned::Release(text) | view::Planned::NewOrEarlier(text)) = planned else {
            return None;
        };
        let release = view::find_release(this, &group, &text)?;
        let group = this.cluster().groups().get(&group)?;
        Some((release, group.completed.contains(&release), group.stable == Some(release)))
    });
    let (found, store) = (found.await?.0, node.store());
    let is_return = found.is_some_and(|(_, has_served, is_stable)| has_served && !is_stable);
    let read = tokio::task::spawn_blocking(move || {
        let Some((release, has_served, _)) = found else {
            return Some((
                None,
                files.and_then(|it| Some(Needs::of(&definition::spec_of(&it)?, &it)))?,
            ));
        };
        let manifest = store.manifest(release).ok()?;
        let spec = manifest.service()?;
        // Nothing may bar the way back to a release that has served.
        let tree = store.tree(release).ok().filter(|_| !has_served);
        Some((
            Some(view::ReleaseTraits::of(spec)),
            tree.map(|tree| Needs::of(spec, &tree)).unwrap_or_default(),
        ))
    });
    let (traits, mut needs) = read.await.map_err(Problem::busy)?.unwrap_or_default();
    needs.is_return = is_return;
    Ok((traits, needs))
}

/// Returns the plan of the leader, or that of this node if no other node leads.
async fn present_plan(
    node: &NodeHandle,
    group: GroupName,
    planned: view::Planned,
    allow_downtime: bool,
) -> Result<view::Plan, Problem> {
    let question = if allow_downtime { Question::PlanWithDowntime } else { Question::Plan };
    let question = question(group.clone(), planned.clone());
    if let Some(plan) = node.ask_leader::<view::Plan>(&question).await {
        return Ok(plan);
    }
    let plan = look(node, move |this, now| view::plan(this, now, &group, &planned, allow_downtime));
    plan.await?.0.map_err(Problem::refused)
}

/// Returns the service and the tasks of the release that a directory or a release file would give.
fn inspect(
    source: &Path,
    service: Option<ServiceName>,
) -> Result<(ServiceName, Vec<TaskSummary>), String> {
    if !source.is_file() {
        return baton_files::runnable::inspect(source, service).map_err(|error| error.to_string());
    }
    let file = ReleaseFile::open(source).map_err(|error| error.to_string())?;
    let header = file.signed.header().map_err(|error| error.to_string())?;
    Ok((header.service, header.tasks))
}
