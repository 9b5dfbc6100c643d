//! Restart after which the services of a group trust a new balancer.

use std::time::{Duration, Instant};

use baton_api::caller::person;
use baton_api::exit::{Exit, Failed};
use baton_api::request::{RestartRequest, Which};
use baton_api::view::{GroupView, RolloutState};
use baton_node::deploy::plan::planned;
use baton_protocol::id::GroupName;
use baton_service::proxies::VARIABLE;
use tokio::time::sleep;

use crate::context::Shared;
use crate::output::tell_line;
use crate::settings::{LOOK_EVERY, view_of};

/// Time for which an obstacle may pass by itself. A new balancer must first see the servers.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);

/// Longest wait for the restart, as with `baton restart`.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3600);

/// Restarts the services that do not trust each balancer, if that does nothing else. Returns the line for a person.
pub async fn apply(shared: &Shared, group: &GroupName) -> Result<Option<String>, Failed> {
    let view = view_of(shared, group).await?;
    if !lacks_balancer(&view) {
        return Ok(None);
    }
    let until_then = format!(
        "Until {group} has restarted, gunicorn and uvicorn take the requests of a new balancer for http"
    );
    if let Some(obstacle) = obstacle(shared, group, &view).await? {
        return Ok(Some(format!(
            "warning: {group} is not restarted now: {obstacle}\n{until_then}: baton restart -g {group}"
        )));
    }
    tell_line(&format!("the servers of {group} restart in turn, so that they trust each balancer"));
    let (client, began) = (shared.client(), Instant::now());
    let which = Which {
        id: client.restart(&group, &RestartRequest { node: None, person: person() }).await?.rollout,
    };
    let mut moved_at = began;
    while moved_at.elapsed() < SETTLES_WITHIN && began.elapsed() < RESTART_TIMEOUT {
        match client.rollout(group, &which).await.map(|rollout| rollout.phase) {
            // A server reports its settings after its permit has closed.
            Ok(RolloutState::Done) if lacks_balancer(&view_of(shared, group).await?) => {}
            Ok(RolloutState::Done) => {
                return Ok(Some(format!("{group} has restarted, and trusts each balancer")));
            }
            Ok(phase) if phase.is_over() || phase == RolloutState::Paused => break,
            Ok(RolloutState::Blocked) | Err(_) => {}
            Ok(_) => moved_at = Instant::now(),
        }
        sleep(LOOK_EVERY).await;
    }
    let message = format!(
        "the balancer is set up, and the restart is not done: baton rollout show -g {group}\n{until_then}"
    );
    Err(Failed { exit: Exit::Paused, message })
}

/// Returns whether a server that takes part in rollouts has a service that does not trust each balancer.
fn lacks_balancer(view: &GroupView) -> bool {
    let takes_part =
        |name: &str| view.absent.iter().chain(&view.quarantined).all(|other| other != name);
    view.outdated
        .iter()
        .filter_map(|entry| entry.split_once(' '))
        .any(|(name, changed)| takes_part(name) && changed.contains(VARIABLE))
}

/// Says why a person has to choose the moment.
async fn obstacle(
    shared: &Shared,
    group: &GroupName,
    view: &GroupView,
) -> Result<Option<String>, Failed> {
    let alone = format!("({VARIABLE})");
    if !view.settings.pending.is_empty()
        || view.outdated.iter().any(|server| !server.ends_with(&alone))
    {
        return Ok(Some("that would apply other changed settings, too".to_owned()));
    }
    if view.members < 2 && view.settings.second_port.is_none() {
        return Ok(Some("its only server would be down meanwhile".to_owned()));
    }
    let began = Instant::now();
    loop {
        let plan = planned(&shared.client(), group, None).await?;
        let lasting = plan
            .unfitness()
            .or(plan.conflict)
            .or(plan.frozen)
            .or(plan.lost_data.into_iter().next());
        if lasting.is_some() || plan.blocked.is_none() || began.elapsed() > SETTLES_WITHIN {
            return Ok(lasting.or(plan.blocked));
        }
        sleep(LOOK_EVERY).await;
    }
}
