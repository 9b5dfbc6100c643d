//! Handlers that start, show and control rollouts.

use crate::monitor::query::NodeQuery;
use axum::Json;
use axum::extract::{Path, State};
use baton_base::id::{GroupName, PermitId, RolloutId};
use baton_operations::deploy_queue::QueueTicket;
use baton_protocol::node::Operation;
use baton_rollout::group::state::Group;
use baton_rollout::rollout::state::{RollbackLimits, RolloutDirection};

use super::plans::{Change, enforce_checks};
use super::{Body, NodeExtractor, Query, Reply, inspect, parse_param, submit};
use crate::driver::NodeHandle;
use crate::monitor::site_check;
use baton_api::error::{ApiError, ApiErrorKind};
use baton_api::fix::Fix;
use baton_api::request::{
    Accepted, ActionRequest, DeployRequest, LimitsRequest, OverrideRequest, RestartRequest,
    RolloutCommandRequest, RolloutQuery, TaskRequest,
};
use baton_api::{LeaderQuery, view};

/// How often a rollout is submitted while its group keeps changing.
const START_ATTEMPTS_MAX: usize = 4;

pub(crate) async fn rollout(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Query(selector): Query<RolloutQuery>,
) -> Reply<view::RolloutView> {
    let name: GroupName = parse_param(&group)?;
    let id = selector.id.as_deref().map(parse_param::<RolloutId>).transpose()?;
    let query = LeaderQuery::Rollout(name.clone(), id);
    let view_of_leader = node.query_leader::<Option<view::RolloutView>>(&query).await.flatten();
    let Json(rollout_view) = inspect(&node, move |node_state, now| {
        let view = view_of_leader.or_else(|| view::rollout(node_state, now, &name, id))?;
        Some(view::RolloutView {
            transfer: view::rollout_transfer(node_state, &name, &view.id),
            ..view
        })
    })
    .await?;
    let not_found_error = || match id {
        Some(id) => ApiError::unknown(format!("there is no rollout {id} on {group}")),
        None => ApiError::unknown(format!("there was no rollout on {group} yet")),
    };
    rollout_view.map(Json).ok_or_else(not_found_error)
}

pub(crate) async fn past_rollouts(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<Vec<view::PastRolloutView>> {
    let name: GroupName = parse_param(&group)?;
    let views =
        inspect(&node, move |node_state, _| view::past_rollouts(node_state, &name)).await?.0;
    views.map(Json).ok_or_else(|| ApiError::unknown(format!("there is no group {group}")))
}

pub(crate) async fn steer(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<RolloutCommandRequest>,
) -> Reply<Accepted> {
    let RolloutCommandRequest { order, person } = body;
    let group = parse_param(&group)?;
    enforce_checks(&node, &group, Change::Operation(order)).await?;
    submit(&node, Operation::Steer { group, operation: order, person }).await
}

pub(crate) async fn limit_rollback(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<LimitsRequest>,
) -> Reply<Accepted> {
    let LimitsRequest { max_unavailable, allow_downtime, person } = body;
    let limits = RollbackLimits { max_unavailable, allow_downtime };
    submit(&node, Operation::LimitRollback { group: parse_param(&group)?, limits, person }).await
}

pub(crate) async fn act(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<ActionRequest>,
) -> Reply<Accepted> {
    submit_confirmed_action(&node, parse_param(&group)?, body).await.map(Json)
}

pub(crate) async fn settle_task(
    State(node): NodeExtractor,
    Path((group, task)): Path<(String, String)>,
    Body(body): Body<TaskRequest>,
) -> Reply<Accepted> {
    let (group, task) = (parse_param(&group)?, parse_param(&task)?);
    let TaskRequest { is_done, person } = body;
    submit(&node, Operation::SettleTask { group, task, is_done, person }).await
}

pub(crate) async fn queue(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(ticket): Body<QueueTicket>,
) -> Reply<Option<usize>> {
    Ok(Json(node.ask_leader(&NodeQuery::Queue { queue_of: parse_param(&group)?, ticket }).await))
}

pub(crate) async fn deploy(
    State(node): NodeExtractor,
    Body(body): Body<DeployRequest>,
) -> Reply<Accepted> {
    let DeployRequest {
        group,
        release: text,
        direction,
        no_error_guard: skips_guard,
        allow_downtime,
        canary,
        after,
        person,
    } = body;
    let after = after.as_deref().map(parse_param).transpose()?;
    let (name, release_name) = (group.clone(), text.clone());
    let is_rollback = direction == RolloutDirection::Back;
    let Json(release_id) = inspect(&node, move |node_state, _| {
        let earlier_release =
            node_state.cluster().earlier_release(&name, &release_name).filter(|_| is_rollback);
        earlier_release.or_else(|| view::find_release(node_state, &name, &release_name))
    })
    .await?;
    let release = release_id.ok_or_else(|| {
        ApiError::refused(format!("{group} has no release {text}"))
            .suggest("; to list those that it has: ", Fix::list_releases())
    })?;
    enforce_checks(&node, &group, Change::Rollout(release.to_string())).await?;
    let deploy = Operation::Deploy {
        group: group.clone(),
        release,
        direction,
        expected_last_rollout: after,
        person,
        skips_guard,
        allow_downtime,
        canary,
    };
    start_rollout(&node, &group, deploy).await
}

/// Submits a rollout. The command names the group's generation, so it fails if a new server becomes
/// ready at the same moment. It is then retried, unless another rollout has started first.
pub(crate) async fn start_rollout(
    node: &NodeHandle,
    group: &GroupName,
    operation: Operation,
) -> Reply<Accepted> {
    // `None` while a rollout other than a catch-up is active.
    let generation_and_last_rollout = async || {
        let name = group.clone();
        let read_group = |group: &Group| {
            group
                .active_rollout()
                .is_none_or(|it| it.is_catch_up)
                .then(|| (group.generation, group.last_rollout()))
        };
        node.inspect(move |node_state, _| read_group(node_state.cluster().groups().get(&name)?))
            .await
            .flatten()
    };
    for _ in 1..START_ATTEMPTS_MAX {
        let state_before = generation_and_last_rollout().await;
        let response = submit(node, operation.clone()).await;
        let is_conflict = response.as_ref().is_err_and(|it| it.kind == ApiErrorKind::Conflict);
        let only_generation_changed =
            |(old, new): ((_, _), (_, _))| old.0 != new.0 && old.1 == new.1;
        if !is_conflict
            || !state_before
                .zip(generation_and_last_rollout().await)
                .is_some_and(only_generation_changed)
        {
            return response;
        }
    }
    submit(node, operation).await
}

pub(crate) async fn restart(
    State(node): NodeExtractor,
    Path(group): Path<String>,
    Body(body): Body<RestartRequest>,
) -> Reply<Accepted> {
    let RestartRequest { node: only_server, person } = body;
    let group: GroupName = parse_param(&group)?;
    enforce_checks(&node, &group, Change::Restart(only_server.clone())).await?;
    start_rollout(
        &node,
        &group,
        Operation::Restart { group: group.clone(), node: only_server, person },
    )
    .await
}

pub(crate) async fn override_permit(
    State(node): NodeExtractor,
    Path(permit): Path<String>,
    Body(body): Body<OverrideRequest>,
) -> Reply<Accepted> {
    let permit: PermitId = parse_param(&permit)?;
    let OverrideRequest { fenced, reason, person } = body;
    submit(&node, Operation::Override { permit, fenced, reason, person }).await
}

/// Submits an action that an admin has confirmed, unless the rollout has changed since it was
/// offered.
pub(crate) async fn submit_confirmed_action(
    node: &NodeHandle,
    group: GroupName,
    ActionRequest { order, state, person }: ActionRequest,
) -> Result<Accepted, ApiError> {
    enforce_checks(node, &group, Change::Operation(order)).await?;
    let name = group.clone();
    let operation = inspect(node, move |node_state, now| {
        let (group, groups) = (name, node_state.cluster().groups());
        let view = view::rollout_summary(node_state, now, &group, None)?;
        view.actions.iter().find(|it| it.order == order && it.state == state)?;
        if !view.over {
            return Some(Operation::Steer { group, operation: order, person });
        }
        let state = groups.get(&group)?;
        let release = state.rollback_target().or_else(|| state.release_before_stable())?;
        Some(Operation::Deploy {
            group,
            release,
            direction: RolloutDirection::Back,
            expected_last_rollout: None,
            person,
            skips_guard: false,
            allow_downtime: false,
            canary: None,
        })
    });
    let result = match operation.await?.0 {
        Some(rollback @ Operation::Deploy { .. }) => start_rollout(node, &group, rollback).await,
        Some(command) => submit(node, command).await,
        None => {
            let text = format!(
                "the rollout of {group} has changed meanwhile, so nothing was done; check it again"
            );
            Err(ApiError::new(ApiErrorKind::Conflict, text))
        }
    };
    result.map(|accepted| accepted.0)
}

pub(crate) async fn sites(
    State(node): NodeExtractor,
    Path(group): Path<String>,
) -> Reply<Vec<view::SiteView>> {
    Ok(Json(site_check::fetch_with_marker(&node, parse_param(&group)?).await))
}
