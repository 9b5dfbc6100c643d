//! Node beside a balancer, which reads it from the first `--apply` on.

use std::path::Path;
use std::time::{Duration, Instant};

use baton_base::id::GroupName;

use baton_api::client::ApiClient;
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::view::BalancerView;
use baton_files::file::replace;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::BalancerKind;
use baton_host::daemon;

/// Time limit until HAProxy reports every server. Each one needs a check and an agent's answer, and there may be
/// many.
const SERVERS_SEEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Time in which the leader has asked a node for its first reading, and has got it.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Poll interval, the same as that at which the node reads HAProxy.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns whether [`configure_node`] can change the configuration of the node on this machine.
pub fn can_configure_node(context: &ClientContext) -> bool {
    Path::new(DEFAULT_CONFIG).exists() && daemon::is_installed(context)
}

/// Refuses a group for which this node reads the other kind of balancer.
pub fn check_kind(view: &BalancerView, expected: BalancerKind) -> Result<(), CommandError> {
    let Some(other) = view.balancer.filter(|it| *it != expected) else { return Ok(()) };
    Err(CommandError::refused(format!(
        "baton is connected to this server's {} for {}, and a server can have only one balancer of a group. Remove the group under [balancer] in \
         {DEFAULT_CONFIG}, run `baton config reload`, and repeat this command",
        other.name(),
        view.group
    )))
}

/// Makes the node on this machine read a balancer, where the package's unit runs it. `edit` changes its configuration.
pub async fn configure_node<E: std::fmt::Display>(
    context: &ClientContext,
    edit: impl FnOnce(&str) -> Result<String, E>,
) -> Result<(), CommandError> {
    let file = Path::new(DEFAULT_CONFIG);
    let failed =
        |error: &dyn std::fmt::Display| CommandError::error(format!("{}: {error}", file.display()));
    if !can_configure_node(context) {
        return Ok(());
    }
    let before = baton_host::config::read(file).map_err(|error| failed(&error))?;
    let after = edit(&before).map_err(|error| failed(&error))?;
    if before != after {
        replace(file, &after).map_err(|error| failed(&error))?;
        daemon::restart(context)?;
        daemon::await_admission(context).await?;
    }
    Ok(())
}

/// Waits until the node has read each server from HAProxy, and the whole mesh knows that this node reads it. A rollout that
/// began earlier would restart servers without waiting for HAProxy.
pub async fn wait_until_seen(
    client: &ApiClient,
    written: &BalancerView,
) -> Result<(), CommandError> {
    let deadline = Instant::now() + SERVERS_SEEN_TIMEOUT;
    loop {
        let view = client.balancer(&written.group).await?;
        let is_written = |name: &str| written.servers.iter().any(|server| server.name == name);
        let unseen =
            view.servers.iter().find(|server| server.state.is_none() && is_written(&server.name));
        let missing = match unseen {
            None if view.read_here => return Ok(()),
            None => "the mesh does not know yet that this server reads the balancer".to_owned(),
            Some(unseen) => format!("the balancer has reported no state of {}", unseen.name),
        };
        if Instant::now() >= deadline {
            let message = format!("not within {SERVERS_SEEN_TIMEOUT:?}: {missing}");
            return Err(CommandError { message, exit: Exit::TimedOut });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Gives the leader time to get the first reading. A deployment before that would call the balancer silent and all servers
/// down. Servers that are really down are no failure of this command.
pub async fn wait_until_reported(
    client: &ApiClient,
    group: &GroupName,
) -> Result<(), CommandError> {
    let deadline = Instant::now() + FIRST_REPORT_TIMEOUT;
    loop {
        let status = client.status().await?;
        let group = status.group(group);
        if group.is_some_and(|it| it.serving == Some(it.counted)) || Instant::now() >= deadline {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
