//! Handlers that build a plan, which is the preview of a rollout with its problems, and the refusal
//! of a rollout that one of these problems stops.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName, ServiceName};
use baton_files::error::SourceError;
use baton_rollout::log::command::RolloutOperation;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{Body, NodeExtractor, Reply, inspect, parse_param};
use crate::checks;
use crate::driver::{NodeHandle, SeedError};
use crate::facts::{Facts, PlannedSource, ReleaseFacts};
use crate::monitor::preflight::requirements;
use baton_api::error::ApiError;
use baton_api::fix::ShellContext;
use baton_api::problem::{self, Problem, ProblemKind};
use baton_api::request::PlanRequest;
use baton_api::requirements::{MissingRequirements, RequirementsRequest};
use baton_api::view::{PlanOptions, PlannedRelease, RolloutPlan};
use baton_api::{LeaderQuery, view};

/// Allows for an election and the first reports of the servers.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before a provisional plan is computed again.
const REPLAN_DELAY: Duration = Duration::from_millis(250);

/// A command submits its rollout right after its plan, and need not wait for the same checks twice.
const PASSED_PLAN_TTL: Duration = Duration::from_secs(2);

pub(crate) async fn plan(
    State(node): NodeExtractor,
    Body(body): Body<PlanRequest>,
) -> Reply<RolloutPlan> {
    let PlanRequest { group, source_kind: kind, upload, version, .. } = body;
    let options = PlanOptions { allow_downtime: body.allow_downtime, canary: body.canary };
    let source = body.directory.map(|path| {
        let unit = node.unit(&group).filter(|unit| unit.directory == path);
        let excluded_paths = unit.map(|unit| unit.persist.clone()).unwrap_or_default();
        PlannedSource { path, excluded_paths, kind, upload, version }
    });
    let mut rejections = Vec::new();
    let planned_release = match (body.release, &source) {
        (Some(release), _) => PlannedRelease::Release(release),
        (None, None) => PlannedRelease::Nothing,
        (None, Some(source)) => {
            // A release file is signed already.
            if !node.can_publish() && !source.path.is_file() {
                rejections.push(SeedError::NotAPublisher.to_string());
            }
            release_of(&node, source.clone(), body.service).await?.unwrap_or_else(|reason| {
                rejections.push(reason);
                PlannedRelease::Nothing
            })
        }
    };
    let name = group.clone();
    let rights = inspect(&node, move |state, _| state.check_operator_rights(&name));
    rejections.extend(rights.await?.0.err().map(|rejection| rejection.to_string()));
    let mut plan = build_plan(&node, group, planned_release, source, options).await?;
    plan.problems.splice(..0, rejections.iter().map(|text| ProblemKind::Rejected.blocker(text)));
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
    let names = servers.iter().map(ToString::to_string).collect_set();
    let reports = requirements::ask(&node, group, names.clone(), demands).await;
    let (missing, doubts): (Vec<_>, Vec<_>) =
        checks::start::requirements(&reports, &names).into_iter().partition(|it| it.blocks);
    Ok(Json(MissingRequirements {
        missing: missing.into_iter().map(|it| (it.servers.concat(), it.problem)).collect_map(),
        doubts: Problem::merge_servers(doubts).iter().map(problem::describe).collect(),
    }))
}

/// Returns the plan for a release. `source` has the files of a new one.
///
/// Right after an election or a restart of daemons, the plan would list blockers that are about to
/// disappear, so this waits for the mesh to settle.
pub(crate) async fn build_plan(
    node: &NodeHandle,
    group: GroupName,
    planned: PlannedRelease,
    source: Option<PlannedSource>,
    options: PlanOptions,
) -> Result<RolloutPlan, ApiError> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let plan = loop {
        let name = group.clone();
        let is_joining = inspect(node, move |state, _| view::is_joining(state, &name)).await?.0;
        let plan = current_plan(node, group.clone(), planned.clone(), options).await;
        let is_provisional = is_joining || plan.as_ref().is_ok_and(|plan| plan.is_provisional);
        if !is_provisional || Instant::now() >= deadline {
            break plan?;
        }
        tokio::time::sleep(REPLAN_DELAY).await;
    };
    let name = group.clone();
    let releases = inspect(node, move |state, _| {
        let registered = match planned {
            PlannedRelease::Release(text) | PlannedRelease::NewOrEarlier(text) => {
                view::find_release(state, &name, &text)
            }
            PlannedRelease::Nothing | PlannedRelease::New(..) => None,
        };
        (registered, state.cluster().groups().get(&name).and_then(|group| group.stable))
    });
    let (registered, stable) = releases.await?.0;
    let release = match (registered, source) {
        (Some(id), _) => ReleaseFacts::load(node, group.clone(), id).await,
        (None, Some(source)) => {
            let store = node.store();
            let facts = spawn_blocking(move || ReleaseFacts::for_source(&source, &store, stable));
            Some(facts.await.map_err(ApiError::busy)?.map_err(ApiError::refused)?)
        }
        (None, None) => None,
    };
    let release = release.unwrap_or_default();
    let mut plan = plan.for_release(release.traits);
    let Some(facts) = Facts::for_plan(node, &plan, release).await else { return Ok(plan) };
    let has_directory = facts.settings.document.directory.is_some()
        || facts.local_settings().any(|(_, server)| server.has_plain_directory);
    plan.plain_service = facts.plain_service.clone().filter(|_| has_directory);
    plan.activates = facts.local_settings().any(|(_, server)| server.checks_files);
    let mut architectures = facts.servers.values().filter_map(|it| it.architectures.first());
    plan.architecture =
        architectures.next().filter(|first| architectures.all(|it| it == *first)).cloned();
    let problems = checks::run(&facts);
    let passed = registered.filter(|_| !problems.iter().any(Problem::stops_command));
    node.passed_plan.send_replace(passed.map(|release| (group, release, Instant::now())));
    plan.problems.extend(problems);
    Ok(plan)
}

/// A change that starts services.
pub(crate) enum Change {
    /// A rollout of the release with this version or id.
    Rollout(String),
    /// A restart of all servers, or of one.
    Restart(Option<NodeName>),
    /// A command about the rollout that is under way.
    Operation(RolloutOperation),
}

/// Refuses a change that a check stops, whichever client asks for it. The log refuses the rest,
/// including an unknown group or release.
pub(crate) async fn enforce_checks(
    node: &NodeHandle,
    group: &GroupName,
    change: Change,
) -> Result<(), ApiError> {
    let name = group.clone();
    let planned = inspect(node, move |state, now| {
        let group = state.cluster().groups().get(&name)?;
        let active = group.active_rollout();
        let (release, planned) = match &change {
            // New settings correct a failed rollout, and the log refuses them beside any other.
            Change::Restart(_) if active.is_some_and(|rollout| !rollout.is_catch_up) => {
                return None;
            }
            Change::Restart(_) => (group.stable?, PlannedRelease::Nothing),
            Change::Rollout(text) => {
                let release = view::find_release(state, &name, text)?;
                // A repeated command only follows its rollout.
                let is_repeated = active.is_some_and(|rollout| rollout.release == release)
                    && !state.cluster().awaits_fix(group);
                (!is_repeated).then(|| (release, PlannedRelease::Release(release.to_string())))?
            }
            // Containers go on writing while a rollout waits.
            Change::Operation(RolloutOperation::Promote | RolloutOperation::Resume) => {
                let release = active.filter(|_| !group.is_rolling_back())?.release;
                (release, PlannedRelease::Release(release.to_string()))
            }
            Change::Operation(_) => return None,
        };
        let mut plan = view::plan(state, now, &name, &planned, PlanOptions::default()).ok()?;
        if let Change::Restart(Some(only)) = &change {
            plan.restarts.retain(|server| server == only.as_str());
            plan.installs.clear();
        }
        let is_rollback = group.completed.contains(&release) && group.stable != Some(release);
        (!is_rollback).then_some((release, plan, matches!(change, Change::Rollout(_))))
    });
    let Some((release, plan, is_new)) = planned.await?.0 else { return Ok(()) };
    let has_just_passed = node.passed_plan.borrow().as_ref().is_some_and(|(name, id, at)| {
        (name, *id) == (group, release) && at.elapsed() < PASSED_PLAN_TTL
    });
    if is_new && has_just_passed {
        return Ok(());
    }
    let release = ReleaseFacts::load(node, group.clone(), release).await.unwrap_or_default();
    let problems = Facts::for_plan(node, &plan, release).await.as_ref().map(checks::run);
    let stops = problems.iter().flatten().filter(|it| is_new || it.kind.concerns_restart());
    Problem::refusal(stops, &ShellContext::default()).map_or(Ok(()), |refusal| {
        Err(ApiError { fixes: refusal.fixes, ..ApiError::refused(refusal.text) })
    })
}

/// Returns the leader's plan, or this node's if no other node is the leader.
async fn current_plan(
    node: &NodeHandle,
    group: GroupName,
    planned_release: PlannedRelease,
    options: PlanOptions,
) -> Result<RolloutPlan, ApiError> {
    let (name, planned) = (group.clone(), planned_release.clone());
    let query = LeaderQuery::RolloutPlan { group: name, planned, options };
    let leader_plan = node.query_leader::<RolloutPlan>(&query).await;
    // A leader of the previous release would plan without the canary.
    if let Some(plan) = leader_plan.filter(|plan| options.canary.is_none() || plan.takes_subject) {
        return Ok(plan);
    }
    let plan = inspect(node, move |node_state, now| {
        view::plan(node_state, now, &group, &planned_release, options)
    });
    plan.await?.0.map_err(ApiError::refused)
}

/// Returns the release that a deployment would make of `source`, or why it would refuse the files.
/// With the version and the files of a registered release, it would take that release.
async fn release_of(
    node: &NodeHandle,
    source: PlannedSource,
    service: Option<ServiceName>,
) -> Result<Result<PlannedRelease, String>, ApiError> {
    let (version, store) = (source.version.clone(), node.store());
    let same_version = inspect(node, move |state, _| {
        let releases = state.cluster().releases().iter();
        let releases = releases.filter(|(_, it)| Some(&it.header.version) == version.as_ref());
        releases.map(|(id, release)| (release.header.service.clone(), *id)).collect_map()
    });
    let same_version = same_version.await?.0;
    let release = spawn_blocking(move || {
        let (service, tasks) = source.inspect(service)?;
        let known = same_version.get(&service).zip(source.version.clone());
        match known.and_then(|(id, version)| Some((source.matches(&store, *id)?, id, version))) {
            Some((true, id, _)) => Ok(PlannedRelease::Release(id.to_string())),
            Some((false, _, version)) => {
                Err(SourceError::VersionTaken { service, version }.to_string())
            }
            None => Ok(PlannedRelease::New(service, tasks)),
        }
    });
    release.await.map_err(ApiError::busy)
}
