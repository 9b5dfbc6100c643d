//! State of the mesh for people: what the leader knows, together with what only this node knows.

use baton_protocol::fleet::command::Direction;
use baton_protocol::id::GroupName;
use baton_protocol::node::Operation;

use super::health::FollowerState;
use crate::api::Question;
use crate::api::problem::{Problem, ProblemKind};
use crate::api::request::{Accepted, ActionRequest};
use crate::api::view::{self, Overview, Status};
use crate::driver::NodeHandle;
use crate::server::handlers::rollouts::start_rollout;
use crate::server::handlers::{look, operate};

/// Returns the mesh as this node sees it, with the groups as the leader sees them.
pub(crate) async fn status(node: &NodeHandle) -> Result<Status, Problem> {
    let own = look(node, view::status).await?.0;
    complete(node, own, node.ask_leader(&Question::Status).await).await
}

/// Returns the status with all servers and the recent past.
pub(crate) async fn overview(node: &NodeHandle) -> Result<Overview, Problem> {
    let own = look(node, view::overview).await?.0;
    let (leader, servers) = node.ask_leader(&Question::Servers).await.unzip();
    let status = complete(node, own.status, leader).await?;
    Ok(Overview { status, servers: servers.unwrap_or(own.servers), ..own })
}

async fn complete(
    node: &NodeHandle,
    own: Status,
    leader: Option<Status>,
) -> Result<Status, Problem> {
    let mut status = match leader {
        Some(Status {
            groups, there_twice, silent, spreading, maintenance, level, node, ..
        }) => {
            let level =
                own.level.map(|own| own.with_leader(node.as_ref(), level, silent.as_deref()));
            Status { groups, there_twice, silent, spreading, maintenance, level, ..own }
        }
        None => own,
    };
    let failed = node.contact().unreachable();
    status.unreachable = look(node, |this, _| view::unreachable(this, failed)).await?.0;
    status.refused = node.contact().refusal();
    let groups: Vec<_> = status.groups.iter().filter_map(|group| group.name.parse().ok()).collect();
    status.followers = FollowerState::load(&node.data_dir, &groups);
    status.undelivered = node.notifier.failures();
    Ok(status.with_notices())
}

/// Gives an order that a person has confirmed, unless the rollout has changed since.
pub(crate) async fn act(
    node: &NodeHandle,
    group: GroupName,
    ActionRequest { order, state, person }: ActionRequest,
) -> Result<Accepted, Problem> {
    let name = group.clone();
    let operation = look(node, move |this, now| {
        let (group, present) = (name, this.fleet().groups());
        let view = view::rollout_summary(this, now, &group, None)?;
        view.actions.iter().find(|it| it.order == order && it.state == state)?;
        if !view.over {
            return Some(Operation::Steer { group, order, person });
        }
        let release = present.get(&group)?.rollback_target()?;
        Some(Operation::Deploy { group, release, direction: Direction::Back, person })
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
