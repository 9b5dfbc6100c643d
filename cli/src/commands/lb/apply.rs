//! Changes the configuration of a running HAProxy.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use baton_node::api::view::{BalancerView, Status};
use baton_node::config::edit;
use baton_protocol::id::GroupName;

use crate::client::Client;
use crate::commands::node::DEFAULT_CONFIG;
use crate::commands::{daemon, join};
use crate::context::Shared;
use crate::exit::{Exit, Failed};
use crate::file::{prepare, replace};
use crate::haproxy;

/// Time limit until HAProxy reports every server. Each one needs a check and an agent's answer, and there may be
/// many.
const SEEN_WITHIN: Duration = Duration::from_secs(60);

/// Time in which the leader has asked a node for its first reading, and has got it.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);

/// Poll interval, the same as that at which the node reads HAProxy.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Replaces the configuration file if HAProxy accepts the new text. Otherwise changes nothing.
pub fn write(file: &Path, text: &str) -> Result<(), Failed> {
    let failed = |error| Failed::error(format!("{} cannot be written: {error}", file.display()));
    let new = prepare(file, text).map_err(failed)?;
    let done = check(&new).and_then(|()| std::fs::rename(&new, file).map_err(failed));
    if done.is_err() {
        let _ = std::fs::remove_file(&new); // the error says more
    }
    done
}

fn check(file: &Path) -> Result<(), Failed> {
    let program = haproxy::find().ok_or_else(|| Failed::error("haproxy is not installed here"))?;
    let output = Command::new(program).arg("-c").arg("-f").arg(file).output();
    let output = output.map_err(|error| Failed::error(format!("haproxy: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(Failed::refused(format!(
        "HAProxy refuses the new configuration, so nothing was changed: {}",
        said.trim()
    )))
}

/// Runs the command that makes HAProxy load its configuration, without a shell.
pub fn reload(command: &str) -> Result<(), Failed> {
    let failed = |why: String| {
        Failed::error(format!(
            "the configuration was written but not loaded: {command}: {why}\nStart or reload HAProxy yourself, and \
             repeat this command. For later changes, name the command that reloads HAProxy here with --reload"
        ))
    };
    let mut words = command.split_whitespace();
    let program = words.next().ok_or_else(|| failed("an empty command".to_owned()))?;
    let output = Command::new(program).args(words).output();
    let output = output.map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(failed(format!("{} {}", output.status, said.trim())))
}

/// Returns whether [`let_node_read`] can change the configuration of the node on this machine.
pub fn can_let_node_read(shared: &Shared) -> bool {
    Path::new(DEFAULT_CONFIG).exists() && daemon::is_installed(shared)
}

/// Makes the node on this machine read HAProxy, where the package's unit runs it. Returns whether it does.
pub async fn let_node_read(
    shared: &Shared,
    group: &GroupName,
    backend: &str,
) -> Result<bool, Failed> {
    let file = Path::new(DEFAULT_CONFIG);
    let failed =
        |error: &dyn std::fmt::Display| Failed::error(format!("{}: {error}", file.display()));
    if !can_let_node_read(shared) {
        return Ok(false);
    }
    let before = std::fs::read_to_string(file).map_err(|error| failed(&error))?;
    let after = edit::with_balancer(&before, group, backend).map_err(|error| failed(&error))?;
    if before != after {
        replace(file, &after).map_err(|error| failed(&error))?;
        daemon::restart(shared)?;
        join::admitted(shared).await?;
    }
    Ok(true)
}

/// Waits until the node has read each server from HAProxy, and the whole mesh knows that this node reads it. A rollout that
/// began earlier would restart servers without waiting for HAProxy.
pub async fn wait_until_seen(client: &Client, written: &BalancerView) -> Result<(), Failed> {
    let until = Instant::now() + SEEN_WITHIN;
    loop {
        let view: BalancerView = client.get(&format!("/v1/balancers/{}", written.group)).await?;
        let is_written = |name: &str| written.servers.iter().any(|server| server.name == name);
        let unseen =
            view.servers.iter().find(|server| server.state.is_none() && is_written(&server.name));
        let missing = match unseen {
            None if view.read_here => return Ok(()),
            None => "the mesh does not know yet that this server reads HAProxy".to_owned(),
            Some(unseen) => format!("HAProxy has reported no state of {}", unseen.name),
        };
        if Instant::now() >= until {
            let message = format!("not within {SEEN_WITHIN:?}: {missing}");
            return Err(Failed { message, exit: Exit::TimedOut });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Gives the leader time to get the first reading. A deployment before that would call the balancer silent and all servers
/// down. Servers that are really down are no failure of this command.
pub async fn wait_until_reported(client: &Client, group: &GroupName) -> Result<(), Failed> {
    let until = Instant::now() + REPORTED_WITHIN;
    loop {
        let status: Status = client.get("/v1/status").await?;
        let group = status.group(group);
        if group.is_some_and(|it| it.serving == Some(it.counted)) || Instant::now() >= until {
            return Ok(());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
