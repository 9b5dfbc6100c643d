//! Handlers that build a plan: the preview of a rollout, with its warnings and blockers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, ServiceName};
use baton_release::header::ReadHeader as _;
use baton_spec::task::TaskSummary;

use super::{Body, NodeExtractor, Reply, inspect, parse_param};
use crate::driver::{NodeHandle, SeedError};
use crate::monitor::preflight::{self, requirements};
use baton_api::error::ApiError;
use baton_api::request::PlanRequest;
use baton_api::requirements::{MissingRequirements, RequirementsRequest};
use baton_api::{LeaderQuery, settings, view};
use baton_host::store::ReleaseFile;
use baton_service::preflight::PreflightRequirements;
use baton_source::definition;

/// Allows for an election and the first reports of the servers.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before a provisional plan is computed again.
const REPLAN_DELAY: Duration = Duration::from_millis(250);

pub(crate) async fn plan(
    State(node): NodeExtractor,
    Body(body): Body<PlanRequest>,
) -> Reply<view::RolloutPlan> {
    let PlanRequest { group, release, directory, service, allow_downtime } = body;
    let (mut blockers, source_directory) = (Vec::new(), directory.clone());
    let planned_release = match (release, directory) {
        (Some(release), _) => view::PlannedRelease::Release(release),
        (None, None) => view::PlannedRelease::Nothing,
        (None, Some(directory)) => {
            // A release file is signed already.
            if !node.can_publish() && !directory.is_file() {
                blockers.push(SeedError::NotAPublisher.to_string());
            }
            let inspection =
                tokio::task::spawn_blocking(move || inspect_source(&directory, service)).await;
            match inspection.map_err(ApiError::busy)? {
                Ok((service, tasks)) => view::PlannedRelease::New(service, tasks),
                Err(error) => {
                    blockers.push(error);
                    view::PlannedRelease::Nothing
                }
            }
        }
    };
    let permission_error = {
        let group = group.clone();
        inspect(&node, move |node_state, _| {
            node_state.check_operator_rights(&group).err().map(|it| it.to_string())
        })
    };
    blockers.extend(permission_error.await?.0);
    let mut plan =
        build_plan(&node, group, planned_release, source_directory, allow_downtime).await?;
    blockers.extend(plan.blocked.take());
    plan.blocked = (!blockers.is_empty()).then(|| blockers.join("; "));
    Ok(Json(plan))
}

pub(crate) async fn unmet_requirements(
    State(node): NodeExtractor,
    axum::extract::Path(group): axum::extract::Path<String>,
    Body(RequirementsRequest { servers, demands }): Body<RequirementsRequest>,
) -> Reply<MissingRequirements> {
    let group: GroupName = parse_param(&group)?;
    let demands = match demands {
        Some(demands) => demands,
        None => requirements::for_group(&node, group.clone()).await.unwrap_or_default(),
    };
    Ok(Json(
        requirements::check_servers(
            &node,
            group,
            servers.iter().map(ToString::to_string).collect_set(),
            demands,
        )
        .await,
    ))
}

/// Returns the plan for a release. `source_directory` is the directory of a new release.
///
/// Right after an election or a restart of daemons, the plan would list blockers that are about to
/// disappear, so this waits for the mesh to settle.
pub(crate) async fn build_plan(
    node: &NodeHandle,
    group: GroupName,
    planned_release: view::PlannedRelease,
    source_directory: Option<PathBuf>,
    allow_downtime: bool,
) -> Result<view::RolloutPlan, ApiError> {
    let deadline = tokio::time::Instant::now() + SETTLE_TIMEOUT;
    loop {
        let name = group.clone();
        let is_joining =
            inspect(node, move |node_state, _| view::is_joining(node_state, &name)).await?.0;
        let plan = current_plan(node, group.clone(), planned_release.clone(), allow_downtime).await;
        let is_provisional = is_joining || plan.as_ref().is_ok_and(|plan| plan.is_provisional);
        if !is_provisional || tokio::time::Instant::now() >= deadline {
            let variables_warning =
                variable_mismatch_warning(node, group.clone(), planned_release.clone()).await?;
            let (traits, requirements) =
                read_release_properties(node, group, planned_release, source_directory).await?;
            let mut plan = plan?.for_release(traits);
            plan.warnings.extend(variables_warning);
            preflight::release::add_to_plan(&mut plan, node, &requirements).await;
            plan.blocked = plan.blocked.take().or_else(|| plan.preflight_failure());
            return Ok(plan);
        }
        tokio::time::sleep(REPLAN_DELAY).await;
    }
}

/// Returns a warning if the release was built with different variables. This node compares them
/// instead of the leader, because the leader's responses would let any server guess the values of
/// other groups.
async fn variable_mismatch_warning(
    node: &NodeHandle,
    group: GroupName,
    planned_release: view::PlannedRelease,
) -> Result<Option<String>, ApiError> {
    let view::PlannedRelease::Release(text) = planned_release else { return Ok(None) };
    let warning = inspect(node, move |node_state, _| {
        settings::build_variables_warning(
            node_state,
            &group,
            view::find_release(node_state, &group, &text)?,
        )
    });
    Ok(warning.await?.0)
}

/// Returns a release's traits, such as whether it has a process, and its requirements. The log does
/// not have these, so only a node with the release's files knows them.
async fn read_release_properties(
    node: &NodeHandle,
    group: GroupName,
    planned_release: view::PlannedRelease,
    source_directory: Option<PathBuf>,
) -> Result<(Option<view::ReleaseTraits>, PreflightRequirements), ApiError> {
    let lookup = inspect(node, move |node_state, _| {
        let (view::PlannedRelease::Release(text) | view::PlannedRelease::NewOrEarlier(text)) =
            planned_release
        else {
            return None;
        };
        let release = view::find_release(node_state, &group, &text)?;
        let group = node_state.cluster().groups().get(&group)?;
        Some((release, group.completed.contains(&release), group.stable == Some(release)))
    });
    let (release_facts, store) = (lookup.await?.0, node.store());
    let is_rollback =
        release_facts.is_some_and(|(_, has_served, is_stable)| has_served && !is_stable);
    let read_properties = tokio::task::spawn_blocking(move || {
        let Some((release, has_served, _)) = release_facts else {
            return Some((
                None,
                source_directory.and_then(|directory| {
                    Some(PreflightRequirements::for_release(
                        &definition::spec_of(&directory)?,
                        &directory,
                    ))
                })?,
            ));
        };
        let manifest = store.manifest(release).ok()?;
        let spec = manifest.service()?;
        // Requirements must never block a rollback to a release that has already served.
        let tree = store.tree(release).ok().filter(|_| !has_served);
        Some((
            Some(view::ReleaseTraits::from_spec(spec)),
            tree.map(|tree| PreflightRequirements::for_release(spec, &tree)).unwrap_or_default(),
        ))
    });
    let (traits, mut requirements) =
        read_properties.await.map_err(ApiError::busy)?.unwrap_or_default();
    requirements.is_rollback = is_rollback;
    Ok((traits, requirements))
}

/// Returns the leader's plan, or this node's if no other node is the leader.
async fn current_plan(
    node: &NodeHandle,
    group: GroupName,
    planned_release: view::PlannedRelease,
    allow_downtime: bool,
) -> Result<view::RolloutPlan, ApiError> {
    let query = if allow_downtime { LeaderQuery::PlanWithDowntime } else { LeaderQuery::Plan };
    let query = query(group.clone(), planned_release.clone());
    if let Some(plan) = node.query_leader::<view::RolloutPlan>(&query).await {
        return Ok(plan);
    }
    let plan = inspect(node, move |node_state, now| {
        view::plan(node_state, now, &group, &planned_release, allow_downtime)
    });
    plan.await?.0.map_err(ApiError::refused)
}

/// Returns the service and the tasks of the release that a directory or a release file would
/// produce.
fn inspect_source(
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
