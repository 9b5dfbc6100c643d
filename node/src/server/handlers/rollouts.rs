//! Calls that start, show and steer rollouts.

use axum::Json;
use axum::extract::{Path, State};
use baton_base::id::{GroupName, PermitId, RolloutId};
use baton_base::level::Level;
use baton_protocol::node::Operation;
use baton_rollout::cluster::command::{RolloutDirection, RolloutOperation};
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::repeated_command::RepeatAction;
use baton_rollout::cluster::rollback::RollbackLimits;

use super::{Body, Node, Query, Reply, look, operate, parsed};
use crate::driver::NodeHandle;
use crate::monitor::site;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::request::{
    Accepted, ActionRequest, DeployRequest, LimitsRequest, OrderRequest, OverrideRequest,
    RestartRequest, TaskRequest, Which,
};
use baton_api::{Question, view};

/// Times that a rollout is ordered while its group keeps changing.
const ORDERS_MAX: usize = 4;

pub(crate) async fn rollout(
    State(node): Node,
    Path(group): Path<String>,
    Query(which): Query<Which>,
) -> Reply<view::RolloutView> {
    let name: GroupName = parsed(&group)?;
    let id = which.id.as_deref().map(parsed::<RolloutId>).transpose()?;
    let question = Question::Rollout(name.clone(), id);
    if let Some(Some(view)) = node.ask_leader::<Option<view::RolloutView>>(&question).await {
        return Ok(Json(view));
    }
    let Json(found) = look(&node, move |this, now| view::rollout(this, now, &name, id)).await?;
    let none = || match id {
        Some(id) => Problem::unknown(format!("there is no rollout {id} on {group}")),
        None => Problem::unknown(format!("there was no rollout on {group} yet")),
    };
    found.map(Json).ok_or_else(none)
}

pub(crate) async fn past_rollouts(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<Vec<view::PastRollout>> {
    let name: GroupName = parsed(&group)?;
    let found = look(&node, move |this, _| view::past_rollouts(this, &name)).await?.0;
    found.map(Json).ok_or_else(|| Problem::unknown(format!("there is no group {group}")))
}

pub(crate) async fn order(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<OrderRequest>,
) -> Reply<Accepted> {
    let OrderRequest { order, person } = body;
    operate(&node, Operation::Steer { group: parsed(&group)?, order, person }).await
}

pub(crate) async fn limit_rollback(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<LimitsRequest>,
) -> Reply<Accepted> {
    let LimitsRequest { max_unavailable, allow_downtime, person } = body;
    let limits = RollbackLimits { max_unavailable, allow_downtime };
    operate(&node, Operation::LimitRollback { group: parsed(&group)?, limits, person }).await
}

pub(crate) async fn act(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<ActionRequest>,
) -> Reply<Accepted> {
    give_offered_order(&node, parsed(&group)?, body).await.map(Json)
}

pub(crate) async fn settle_task(
    State(node): Node,
    Path((group, task)): Path<(String, String)>,
    Body(body): Body<TaskRequest>,
) -> Reply<Accepted> {
    let (group, task) = (parsed(&group)?, parsed(&task)?);
    let TaskRequest { is_done, person } = body;
    operate(&node, Operation::SettleTask { group, task, is_done, person }).await
}

pub(crate) async fn deploy(State(node): Node, Body(body): Body<DeployRequest>) -> Reply<Accepted> {
    let DeployRequest {
        group,
        release: text,
        direction,
        no_error_guard: skips_guard,
        allow_downtime,
        after,
        person,
    } = body;
    let after = after.as_deref().map(parsed).transpose()?;
    let (name, wanted) = (group.clone(), text.clone());
    let goes_back = direction == RolloutDirection::Back;
    let Json(found) = look(&node, move |this, _| {
        let earlier = this.cluster().earlier_release(&name, &wanted).filter(|_| goes_back);
        earlier.or_else(|| view::find_release(this, &name, &wanted))
    })
    .await?;
    let release = found.ok_or_else(|| {
        Problem::refused(format!(
            "{group} has no release {text}; to list those that it has: baton release list"
        ))
    })?;
    let deploy = Operation::Deploy {
        group: group.clone(),
        release,
        direction,
        after,
        person: person.clone(),
        skips_guard,
        allow_downtime,
    };
    match start_rollout(&node, &group, deploy.clone()).await {
        Err(conflict) if conflict.kind == ProblemKind::Conflict => {
            // Below the sixth level, the log refuses a repeated deployment. This node has applied that refusal, so its state is current.
            let is_lower =
                |this: &baton_protocol::node::Node| this.cluster().level() < Level::SIXTH;
            let found =
                look(&node, move |this, _| this.repetition(deploy).filter(|_| is_lower(this)));
            let id = match found.await?.0.ok_or(conflict)? {
                RepeatAction::Follow(id) => id,
                RepeatAction::Retry(id) => {
                    // A failed task refuses this, and the reason of the pause says what to do about it.
                    let _ = operate(
                        &node,
                        Operation::Steer { group, order: RolloutOperation::Resume, person },
                    )
                    .await;
                    id
                }
            };
            Ok(Json(Accepted { rollout: Some(id.to_string()), ..Accepted::default() }))
        }
        answer => answer,
    }
}

/// Orders a rollout. The order names the group's generation, so it fails if a new server gets ready at the same moment. The
/// order is then repeated, unless another rollout has come first.
pub(crate) async fn start_rollout(
    node: &NodeHandle,
    group: &GroupName,
    order: Operation,
) -> Reply<Accepted> {
    let state = async || {
        let name = group.clone();
        let of = |group: &Group| {
            group
                .active()
                .is_none_or(|it| it.catches_up)
                .then(|| (group.generation, group.last_rollout()))
        };
        node.look(move |this, _| of(this.cluster().groups().get(&name)?)).await.flatten()
    };
    for _ in 1..ORDERS_MAX {
        let before = state().await;
        let answer = operate(node, order.clone()).await;
        let is_conflict = answer.as_ref().is_err_and(|it| it.kind == ProblemKind::Conflict);
        let is_overtaken = |(old, new): ((_, _), (_, _))| old.0 != new.0 && old.1 == new.1;
        if !is_conflict || !before.zip(state().await).is_some_and(is_overtaken) {
            return answer;
        }
    }
    operate(node, order).await
}

pub(crate) async fn restart(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<RestartRequest>,
) -> Reply<Accepted> {
    let RestartRequest { node: only, person } = body;
    let group: GroupName = parsed(&group)?;
    start_rollout(&node, &group, Operation::Restart { group: group.clone(), node: only, person })
        .await
}

pub(crate) async fn override_permit(
    State(node): Node,
    Path(permit): Path<String>,
    Body(body): Body<OverrideRequest>,
) -> Reply<Accepted> {
    let permit: PermitId = parsed(&permit)?;
    let OverrideRequest { fenced, reason, person } = body;
    operate(&node, Operation::Override { permit, fenced, reason, person }).await
}

/// Gives an order that a person has confirmed, unless the rollout has changed since.
pub(crate) async fn give_offered_order(
    node: &NodeHandle,
    group: GroupName,
    ActionRequest { order, state, person }: ActionRequest,
) -> Result<Accepted, Problem> {
    let name = group.clone();
    let operation = look(node, move |this, now| {
        let (group, present) = (name, this.cluster().groups());
        let view = view::rollout_summary(this, now, &group, None)?;
        view.actions.iter().find(|it| it.order == order && it.state == state)?;
        if !view.over {
            return Some(Operation::Steer { group, order, person });
        }
        let release = present.get(&group)?.rollback_target()?;
        Some(Operation::Deploy {
            group,
            release,
            direction: RolloutDirection::Back,
            after: None,
            person,
            skips_guard: false,
            allow_downtime: false,
        })
    });
    let done = match operation.await?.0 {
        Some(rollback @ Operation::Deploy { .. }) => start_rollout(node, &group, rollback).await,
        Some(order) => operate(node, order).await,
        None => {
            let text = format!(
                "the rollout of {group} has changed meanwhile, so nothing was done; look at it again"
            );
            Err(Problem::new(ProblemKind::Conflict, text))
        }
    };
    done.map(|accepted| accepted.0)
}

pub(crate) async fn sites(
    State(node): Node,
    Path(group): Path<String>,
) -> Reply<Vec<view::SiteView>> {
    Ok(Json(site::of(&node, parsed(&group)?).await))
}
