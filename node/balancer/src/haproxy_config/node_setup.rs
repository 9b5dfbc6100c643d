//! Makes the local node read a balancer after the first `--apply`, and waits until the mesh has its
//! first report.

use std::path::Path;
use std::time::Duration;

use baton_api::wait::{Unmet, observe_until, wait_until};
use baton_base::id::GroupName;

use baton_api::client::ApiClient;
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::BalancerView;
use baton_files::file::replace;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::BalancerKind;
use baton_host::daemon;

/// Time for the balancer to report every server. Each one needs a check and a response from its
/// agent, and there may be many.
const SERVERS_SEEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Time for the leader to request and receive the node's first report.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether [`configure_node`] can change the configuration of the node on this machine.
pub fn can_configure_node(context: &ClientContext) -> bool {
    Path::new(DEFAULT_CONFIG).exists() && daemon::is_installed(context)
}

/// Fails if this node already reads the other kind of balancer for the group.
pub fn check_kind(view: &BalancerView, expected: BalancerKind) -> Result<(), CommandError> {
    let Some(other_kind) = view.balancer.filter(|it| *it != expected) else { return Ok(()) };
    Err(CommandError::refused(format!(
        "baton is connected to this server's {} for {}, and a server can have only one balancer of a group. Remove the group under [balancer] in \
         {DEFAULT_CONFIG}, run `{}`, and repeat this command",
        other_kind.name(),
        view.group,
        suggest(Fix::reload_config())
    )))
}

/// Makes the local node read a balancer: applies `edit` to the node's configuration, and restarts
/// the daemon if that changes it. Does nothing unless the package's systemd unit runs the node.
pub async fn configure_node<E: std::fmt::Display>(
    context: &ClientContext,
    edit: impl FnOnce(&str) -> Result<String, E>,
) -> Result<(), CommandError> {
    let file = Path::new(DEFAULT_CONFIG);
    let to_error =
        |error: &dyn std::fmt::Display| CommandError::error(format!("{}: {error}", file.display()));
    if !can_configure_node(context) {
        return Ok(());
    }
    let before = baton_host::config::read(file).map_err(|error| to_error(&error))?;
    let after = edit(&before).map_err(|error| to_error(&error))?;
    if before != after {
        replace(file, &after).map_err(|error| to_error(&error))?;
        daemon::restart(context)?;
        daemon::await_admission(context).await?;
    }
    Ok(())
}

/// Waits until the node has read each server from the balancer, and the whole mesh knows that this
/// node reads it. A rollout that started earlier would restart servers without waiting for the
/// balancer.
pub async fn wait_until_seen(
    client: &ApiClient,
    written_view: &BalancerView,
) -> Result<(), CommandError> {
    let check = || async {
        let view = client.balancer(&written_view.group).await?;
        let is_written = |name: &str| written_view.servers.iter().any(|server| server.name == name);
        let unseen =
            view.servers.iter().find(|server| server.state.is_none() && is_written(&server.name));
        let waiting_for = match unseen {
            None if view.read_here => return Ok(()),
            None => "the mesh does not know yet that this server reads the balancer".to_owned(),
            Some(unseen) => format!("the balancer has reported no state of {}", unseen.name),
        };
        let message = format!("not within {SERVERS_SEEN_TIMEOUT:?}: {waiting_for}");
        Err(Unmet::NotYet(CommandError { message, exit: Exit::TimedOut }))
    };
    wait_until(SERVERS_SEEN_TIMEOUT, check).await
}

/// Gives the leader time to get the node's first report on the balancer. A deployment that started
/// before it would consider the balancer unreachable and all servers down. The timeout is not an
/// error, because servers may really be down.
pub async fn wait_until_reported(
    client: &ApiClient,
    group: &GroupName,
) -> Result<(), CommandError> {
    let all_serve = || async {
        let status = client.status().await?;
        Ok(status.group(group).is_some_and(|it| it.serving == Some(it.counted)))
    };
    observe_until(FIRST_REPORT_TIMEOUT, all_serve, |it| !matches!(it, Ok(false))).await.map(drop)
}
