//! Calls about the document of a group.

use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{Path, State};
use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::problem::{Problem, ProblemKind};
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::level::Level;
use baton_protocol::node::Operation;
use baton_rollout::cluster::document::preview::ChangePreview;
use baton_rollout::cluster::event::CommandRejection;
use baton_rollout::cluster::policy::RolloutStrategy;

use super::{Body, Node, Reply, look, operate, parsed};
use crate::driver::NodeHandle;
use crate::monitor::fit::Question;

/// Time for a daemon that has just started to get the log.
const LOG_WITHIN: Duration = Duration::from_secs(15);

/// Time in which a daemon answers again that its preparation has just reloaded.
const RELOADED_WITHIN: Duration = Duration::from_secs(8);

pub(crate) async fn show(State(node): Node, Path(group): Path<String>) -> Reply<DocumentView> {
    let name: GroupName = parsed(&group)?;
    look(&node, move |this, _| {
        let cluster = this.cluster();
        DocumentView {
            exists: cluster.groups().contains_key(&name),
            generation: cluster.document_generation(&name),
            document: cluster.document(&name),
        }
    })
    .await
}

pub(crate) async fn replace(
    State(node): Node,
    Path(group): Path<String>,
    Body(body): Body<DocumentRequest>,
) -> Reply<ChangePreview> {
    let DocumentRequest { document, replaces, dry_run, without_key, person } = body;
    if document.name.as_str() != group {
        return Err(Problem::refused(format!(
            "the document is that of {}, and not of {group}",
            document.name
        )));
    }
    await_log(&node).await?;
    let zone = baton_files::time_zone::find(&document.policy.time_zone);
    let checked = look(&node, move |this, _| {
        let (cluster, before) = (this.cluster(), this.cluster().document(&document.name));
        let order = cluster.build_replacement((&document, replaces), |_| zone, person)?;
        let commands = cluster.commands_for(&order)?;
        if !(dry_run && without_key) {
            commands.iter().try_for_each(|command| this.check_may_submit(command))?;
        }
        cluster.check_change(&order)?;
        // A silent server must not hold up a change of the policy.
        let is_policy =
            before.differences(&document).iter().all(|change| change.key.starts_with("policy."));
        let asks = dry_run
            || !is_policy
            || (document.policy.strategy == RolloutStrategy::BlueGreen
                && before.policy.strategy != RolloutStrategy::BlueGreen);
        let members =
            cluster.groups().get(&order.group).into_iter().flat_map(|group| group.present());
        let servers = members
            .chain(&order.definition.servers | &order.definition.balancers)
            .filter(|_| asks)
            .collect_set();
        // An older baton never answers.
        let patience = if cluster.level() >= Level::SIXTH && !is_policy {
            RELOADED_WITHIN
        } else {
            Duration::ZERO
        };
        Ok((order, commands, servers, patience))
    });
    let (order, commands, servers, patience) = checked.await?.0.map_err(problem)?;
    let answers = Question { fit_for: order.group.clone(), definition: order.definition.clone() }
        .ask(&node, servers, patience)
        .await;
    let preview = look(&node, move |this, _| this.cluster().preview(&order, &answers))
        .await?
        .0
        .map_err(problem)?;
    for command in if dry_run { Vec::new() } else { commands } {
        let Json(_) = operate(&node, Operation::EditGroup(Box::new(command))).await?;
    }
    Ok(Json(preview))
}

/// A comparison with an old state of the log could miss a change.
async fn await_log(node: &NodeHandle) -> Result<(), Problem> {
    let began = Instant::now();
    while !look(node, |this, _| this.agent().has_current_log()).await?.0 {
        if began.elapsed() > LOG_WITHIN {
            return Err(Problem::new(
                ProblemKind::NoQuorum,
                "no quorum: this server has reached no majority of the voters since its start; see baton status",
            ));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn problem(refusal: CommandRejection) -> Problem {
    let is_conflict =
        matches!(refusal, CommandRejection::Conflict { .. } | CommandRejection::Stale(_));
    Problem::new(if is_conflict { ProblemKind::Conflict } else { ProblemKind::Refused }, refusal)
}
