//! Deploys each push to a branch, or each GitHub release, without a CI system. The process that
//! does this is the *follower*.
//!
//! - `follower` has its loop. The decisions are in `baton_operations::follow`.
//! - `source` reads the branch or the releases, and `webhook` triggers an early check.
//! - `report` sends the results to GitHub.
//! - `unit` installs the follower as a systemd unit.

mod follower;
mod report;
mod source;
mod unit;
mod webhook;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::GroupName;
use tokio::sync::Notify;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_host::follower_state;
use follower::FollowDriver;

pub use unit::uninstall;

const REMOVAL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Source that a server follows for a group.
#[derive(Clone, Debug)]
pub struct FollowSettings {
    /// Branch or repository, as the user has written it.
    pub source: String,
    /// Whether the releases on GitHub are followed, and not a branch.
    pub follows_releases: bool,
    /// Name of the archive that is attached to each release.
    pub asset: Option<String>,
    pub group: GroupName,
    /// Group that gets each push first.
    pub predecessor: Option<GroupName>,
    /// Time between two checks.
    pub interval: Duration,
    /// Address for webhooks.
    pub webhook: Option<SocketAddr>,
    /// Absolute path of the file with a GitHub token.
    pub token_file: Option<PathBuf>,
    /// Address of GitHub's API.
    pub api_url: String,
}

/// Installs and starts a systemd unit that follows the source. Returns the name of the unit.
pub async fn install(
    context: &ClientContext,
    settings: &FollowSettings,
) -> Result<String, CommandError> {
    let follower = FollowDriver::new(context, settings)?;
    let wait_reason = follower.validate().await?;
    wait_reason.iter().for_each(|reason| context.print_progress(|| reason.clone()));
    let unit = unit::install(context, settings, follower.source.repository()).await?;
    if wait_reason.is_none() {
        unit::check_without_shell(context, &settings.group).await;
    }
    Ok(unit)
}

/// Follows the source in this process, until `shutdown` completes or the group is removed.
pub async fn run(
    context: &ClientContext,
    settings: &FollowSettings,
    shutdown: impl Future,
) -> Result<(), CommandError> {
    let mut follower = FollowDriver::new(context, settings)?;
    let trigger = Arc::new(Notify::new());
    if let Some(address) = settings.webhook {
        tokio::spawn(webhook::listen(address, Arc::clone(&trigger)).await?);
    }
    let runs_as_unit = unit::is_this_process(&settings.group);
    let is_removed = tokio::select! {
        () = follower.follow(settings.interval, &trigger) => false,
        () = await_removal(context, &settings.group, runs_as_unit) => true,
        _ = shutdown => false,
    };
    let _ = follower_state::remove(&context.data_dir, &settings.group); // none before the first check
    if is_removed {
        context.console.print(&format!("{} is removed, so its follower ends", settings.group));
    }
    if is_removed && runs_as_unit {
        unit::remove(&settings.group, unit::StopMode::Later)
    } else {
        Ok(())
    }
}

/// Waits until the group is removed. The follower must then stop, or a later group of the same name
/// would get the pushes.
///
/// A follower that runs as a unit passes `true` for `has_existed`: the unit is only installed for
/// an existing group, and its server may have been off during the removal.
async fn await_removal(context: &ClientContext, group: &GroupName, mut has_existed: bool) {
    loop {
        if context.client.past_rollouts(group).await.is_ok() {
            has_existed = true;
        } else if has_existed
            && let Ok(status) = context.client.status().await
            // Only the leader's response counts, because a daemon that has just started may know no
            // group yet. Only that response lists the unreachable nodes.
            && status.silent.is_some()
            && status.group(group).is_none()
        {
            return;
        }
        tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
    }
}
