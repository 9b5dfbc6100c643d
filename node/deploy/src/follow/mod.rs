//! Deployment of each push to a branch, or of each release on GitHub, without a CI system. This runs in a process of its own.
//!
//! * `follower`: its loop. The decisions are in `baton_rollout::follow`
//! * `source`: what is followed; `webhook`: starts a check early; `report`: tells GitHub the results
//! * `unit`: the systemd unit of the process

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

/// Pause between two checks whether the group still exists.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Source that a server follows for a group.
#[derive(Clone, Debug)]
pub struct FollowSettings {
    /// Branch or repository, as a person has written it.
    pub source: String,
    /// Whether the releases on GitHub are followed, and not a branch.
    pub releases: bool,
    /// Name of the archive that is attached to each release.
    pub asset: Option<String>,
    /// Group to deploy to.
    pub group: GroupName,
    /// Group that gets each push first.
    pub after: Option<GroupName>,
    /// Time between two checks.
    pub interval: Duration,
    /// Address for webhooks.
    pub webhook: Option<SocketAddr>,
    /// Full path of the file with a token of GitHub.
    pub token_file: Option<PathBuf>,
    /// Address of GitHub's API.
    pub api: String,
}

/// Installs and starts a systemd unit that follows the source. Returns the name of the unit.
pub async fn install(
    context: &ClientContext,
    settings: &FollowSettings,
) -> Result<String, CommandError> {
    let follower = FollowDriver::new(context, settings)?;
    let incomplete = follower.validate().await?;
    incomplete.iter().for_each(|reason| context.print_progress(|| reason.clone()));
    let unit = unit::install(context, settings, follower.source.repository()).await?;
    if incomplete.is_none() {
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
    let is_unit = unit::is_this_process(&settings.group);
    let is_removed = tokio::select! {
        () = follower.follow(settings.interval, &trigger) => false,
        () = await_removal(context, &settings.group, is_unit) => true,
        _ = shutdown => false,
    };
    let _ = follower_state::remove(&context.data_dir, &settings.group); // none before the first check
    if is_removed {
        context.console.print(&format!("{} is removed, so its follower ends", settings.group));
    }
    if is_removed && is_unit {
        unit::remove(&settings.group, unit::StopMode::Later)
    } else {
        Ok(())
    }
}

/// Waits until the group is gone. Otherwise a later group of the same name would get the pushes. A unit is only made for a group that
/// `has_existed`, and its server may have been off during the removal.
async fn await_removal(context: &ClientContext, group: &GroupName, mut has_existed: bool) {
    loop {
        if context.client.past_rollouts(group).await.is_ok() {
            has_existed = true;
        } else if has_existed
            && let Ok(status) = context.client.status().await
            // Only the leader's answer counts, because a daemon that has just started may know no group yet.
            && status.silent.is_some()
            && status.group(group).is_none()
        {
            return;
        }
        tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
    }
}
