//! Restart after which the services of a group trust a new balancer. `protocol` judges whether it is needed and harmless.

use std::time::{Duration, Instant};

use baton_api::context::user_name;
use baton_api::exit::{CommandError, Exit};
use baton_api::request::RestartRequest;
use baton_api::view::GroupView;
use baton_base::id::GroupName;
use baton_deploy::plan::fetch;
use baton_deploy::wait::wait_silently;
use baton_rollout::cluster::trusted_proxies::ProxyRestart;
use tokio::time::sleep;

use crate::options::shared::Shared;
use crate::provision::settings::{LOOK_EVERY, view_of};
use crate::terminal::output::tell_line;

/// Time for the servers to report whether they trust each balancer. One that is later shows in `baton status`.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for which an obstacle may pass by itself. A new balancer must first see the servers.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest wait for the restart, as with `baton restart`.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3600);

/// Restarts the services that do not trust each balancer, if that does nothing else. Returns the line for a person.
/// With `has_new_balancer`, the command has just named one, of which the servers may not have heard yet.
pub async fn apply(
    shared: &Shared,
    group: &GroupName,
    has_new_balancer: bool,
) -> Result<Option<String>, CommandError> {
    let is_reported = |view: &GroupView| {
        !has_new_balancer || view.version.is_none() || view.front.proxy_restart.is_some()
    };
    let obstacle = match await_view(shared, group, is_reported).await?.front.proxy_restart {
        None => return Ok(None),
        Some(ProxyRestart::Harmless) => obstacle(shared, group).await?,
        Some(ProxyRestart::AppliesOtherSettings) => {
            Some("that would apply other changed settings, too".to_owned())
        }
        Some(ProxyRestart::CausesDowntime) => {
            Some("its only server would be down meanwhile".to_owned())
        }
    };
    let until_then = format!(
        "Until {group} has restarted, gunicorn and uvicorn take the requests of a new balancer for http"
    );
    if let Some(obstacle) = obstacle {
        return Ok(Some(format!(
            "warning: {group} is not restarted now: {obstacle}\n{until_then}: baton restart -g {group}"
        )));
    }
    tell_line(&format!("the servers of {group} restart in turn, so that they trust each balancer"));
    let request = RestartRequest { node: None, person: user_name() };
    let rollout = shared.client().restart(&group, &request).await?.rollout;
    // A server reports its settings after its permit has closed.
    let trusts = |view: &GroupView| view.front.proxy_restart.is_none();
    if wait_silently(&shared.context(), group, rollout, RESTART_TIMEOUT).await? == Exit::Done
        && trusts(&await_view(shared, group, trusts).await?)
    {
        return Ok(Some(format!("{group} has restarted, and trusts each balancer")));
    }
    let message = format!(
        "the balancer is set up, and the restart is not done: baton rollout show -g {group}\n{until_then}"
    );
    Err(CommandError { exit: Exit::Paused, message })
}

/// Returns the group once it meets the condition, or as it is after [`REPORT_TIMEOUT`].
async fn await_view(
    shared: &Shared,
    group: &GroupName,
    condition: impl Fn(&GroupView) -> bool,
) -> Result<GroupView, CommandError> {
    let began = Instant::now();
    loop {
        let view = view_of(shared, group).await?;
        if condition(&view) || began.elapsed() > REPORT_TIMEOUT {
            return Ok(view);
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Says why `baton restart` would be refused or blocked.
async fn obstacle(shared: &Shared, group: &GroupName) -> Result<Option<String>, CommandError> {
    let began = Instant::now();
    loop {
        let plan = fetch(&shared.client(), group, None).await?;
        let lasting = plan
            .preflight_failure()
            .or(plan.conflict)
            .or(plan.frozen)
            .or(plan.lost_data.into_iter().next());
        if lasting.is_some() || plan.blocked.is_none() || began.elapsed() > OBSTACLE_TIMEOUT {
            return Ok(lasting.or(plan.blocked));
        }
        sleep(LOOK_EVERY).await;
    }
}
