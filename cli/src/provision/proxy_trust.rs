//! Restarts a group's services so that they trust the forwarding headers of a new balancer. The
//! `protocol` crate decides whether a restart is needed and harmless.

use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::problem::{self, ProblemKind};
use baton_api::request::RestartRequest;
use baton_api::shell::suggest;
use baton_api::view::GroupView;
use baton_api::wait::observe_until;
use baton_base::id::GroupName;
use baton_deploy::plan::fetch;
use baton_deploy::wait::wait_silently;
use baton_rollout::balancer::trusted_proxies::ProxyRestart;

use crate::options::global::GlobalOptions;
use crate::options::value::WAIT_TIMEOUT;
use crate::provision::settings::fetch_group;
use crate::terminal::output::eprint_line;

/// How long to wait for the servers to report whether they trust each balancer. A later report
/// shows up in `baton status`.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for a blocker to clear by itself. A new balancer needs time to see the servers.
const BLOCKER_TIMEOUT: Duration = Duration::from_secs(30);

/// Restarts the services that do not trust every balancer, if the restart has no other effect.
/// Returns the line to print. `has_new_balancer` means that the command has just added a balancer,
/// which the servers may not know of yet.
pub async fn restart_if_needed(
    globals: &GlobalOptions,
    group: &GroupName,
    has_new_balancer: bool,
) -> Result<Option<String>, CommandError> {
    let is_reported = |view: &GroupView| {
        !has_new_balancer || view.version.is_none() || view.front.proxy_restart.is_some()
    };
    let blocker = match await_view(globals, group, is_reported).await?.front.proxy_restart {
        None => return Ok(None),
        Some(ProxyRestart::Harmless) => find_blocker(globals, group).await?,
        Some(ProxyRestart::AppliesOtherSettings) => {
            Some("that would apply other changed settings, too".to_owned())
        }
        Some(ProxyRestart::CausesDowntime) => {
            Some("its only server would be down meanwhile".to_owned())
        }
    };
    let interim_warning = format!(
        "Until {group} has restarted, gunicorn and uvicorn take the requests of a new balancer for http"
    );
    if let Some(blocker) = blocker {
        return Ok(Some(format!(
            "warning: {group} is not restarted now: {blocker}\n{interim_warning}: {}",
            suggest(Fix::restart(group))
        )));
    }
    eprint_line(&format!(
        "the servers of {group} restart in turn, so that they trust each balancer"
    ));
    let request = RestartRequest { node: None, person: user_name() };
    let rollout = globals.client().restart(&group, &request).await?.rollout;
    // A server reports its new settings only after its turn in the restart is over.
    let trusts_balancers = |view: &GroupView| view.front.proxy_restart.is_none();
    if wait_silently(&globals.client_context(), group, rollout, WAIT_TIMEOUT).await? == Exit::Done
        && trusts_balancers(&await_view(globals, group, trusts_balancers).await?)
    {
        return Ok(Some(format!("{group} has restarted, and trusts each balancer")));
    }
    let message = format!(
        "the balancer is set up, and the restart is not done: {}\n{interim_warning}",
        suggest(Fix::show_rollout(group))
    );
    Err(CommandError { exit: Exit::Paused, message })
}

/// Returns the group once it meets the condition, or as it is after [`REPORT_TIMEOUT`].
async fn await_view(
    globals: &GlobalOptions,
    group: &GroupName,
    condition: impl Fn(&GroupView) -> bool,
) -> Result<GroupView, CommandError> {
    let is_final = |view: &Result<_, _>| view.as_ref().map_or(true, &condition);
    observe_until(REPORT_TIMEOUT, || fetch_group(globals, group), is_final).await
}

/// Returns why `baton restart` would be rejected or blocked, if it would.
async fn find_blocker(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<Option<String>, CommandError> {
    let client = globals.client();
    let observe = || async {
        let plan = fetch(&client, group, None).await?.for_restart();
        let lasting =
            plan.problems.iter().find(|it| it.stops_command() || it.kind == ProblemKind::Persist);
        Ok((lasting.map(problem::describe), plan.describe_blockers()))
    };
    let may_clear = |result: &Result<_, CommandError>| matches!(result, Ok((None, Some(_))));
    let (lasting, passing) = observe_until(BLOCKER_TIMEOUT, observe, |it| !may_clear(it)).await?;
    Ok(lasting.or(passing))
}
