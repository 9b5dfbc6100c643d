//! Installs and removes the systemd unit that runs a follower in the background.

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::id::GroupName;

use super::FollowSettings;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::health::follower_unit as name;
use baton_api::systemctl::{quote_argument, systemctl};
use baton_files::access::FileAccess;
use baton_host::daemon::{MANUAL_START_HINT, is_installed};
use baton_host::follower_state;
use baton_service::systemd::UNIT_DIR;
use baton_source::git::Repository;

/// Time after which a unit that cannot start shows as failed.
const STARTUP_DELAY: Duration = Duration::from_secs(1);

/// Time for the unit's first check of the source. git may need all of it.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(40);

/// Variables that may let the user's shell read a source which the unit cannot read.
const SHELL_VARIABLES: [&str; 9] = [
    "SSH_AUTH_SOCK",
    "GIT_SSH_COMMAND",
    "GIT_ASKPASS",
    "SUDO_UID",
    "http_proxy",
    "https_proxy",
    "HTTPS_PROXY",
    "all_proxy",
    "ALL_PROXY",
];

fn unit_path(group: &GroupName) -> PathBuf {
    Path::new(UNIT_DIR).join(name(group))
}

/// Writes and starts the unit, in place of an earlier one for the same group.
pub async fn install(
    context: &ClientContext,
    settings: &FollowSettings,
    repository: &Repository,
) -> Result<String, CommandError> {
    let FollowSettings { source, group, .. } = settings;
    if repository.has_password() {
        return Err(CommandError::refused(
            "every user of this server could read the password in the address: store it in /root/.netrc, or use ssh and a key",
        ));
    }
    if !is_installed(context) {
        return Err(CommandError::refused(format!(
            "only an installed baton can follow {source} in the background: baton install. Without systemd, run this command with --foreground, beside \
             {MANUAL_START_HINT}"
        )));
    }
    let file = unit_path(group);
    let previous_text = std::fs::read(&file).ok();
    let write_result = baton_host::systemd_compat::adapt_unit(&unit_text(settings))
        .and_then(|it| FileAccess::Public.write(&file, &*it));
    write_result.map_err(|error| CommandError::error(format!("{}: {error}", file.display())))?;
    let unit = name(group);
    // A restart would abort the build that an earlier run of the same command has started.
    if previous_text == std::fs::read(&file).ok()
        && crate::build::is_in_progress(group)
        && systemctl(&["is-active", &unit]).is_ok()
    {
        return Ok(unit);
    }
    let _ = follower_state::remove(&context.data_dir, group); // that of an earlier unit, if any
    let restart_result = systemctl(&["daemon-reload"])
        .and_then(|()| systemctl(&["enable", &unit]))
        .and_then(|()| systemctl(&["restart", &unit]));
    tokio::time::sleep(STARTUP_DELAY).await;
    let start_result = restart_result.and_then(|()| systemctl(&["is-active", &unit]));
    start_result.map_err(|reason| {
        CommandError::error(format!("{unit} does not run: {reason} (journalctl -u {unit} -n 20)"))
    })?;
    if let Some(other_group) = unordered_group(context, settings).await? {
        context.print_progress(|| {
            format!(
                "warning: {other_group} follows the same source, so both groups run its tasks at once. To avoid that, repeat this command with --after {other_group}"
            )
        });
    }
    Ok(unit)
}

/// Warns if the unit cannot read the source, which this command could read with the variables of
/// its shell.
pub async fn check_without_shell(context: &ClientContext, group: &GroupName) {
    let missing_variables =
        Vec::from_iter(SHELL_VARIABLES.into_iter().filter(|it| std::env::var_os(it).is_some()));
    if missing_variables.is_empty() {
        return;
    }
    let first_check = async {
        loop {
            match follower_state::load(&context.data_dir, std::slice::from_ref(group)).pop() {
                Some(state) => break state.obstacle,
                None => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    };
    if let Ok(Some(reason)) = tokio::time::timeout(FIRST_CHECK_TIMEOUT, first_check).await {
        let (unit, variable_names) = (name(group), missing_variables.join(", "));
        context.console.warn(&format!(
            "warning: {unit} cannot deploy yet: {reason}\nIt runs as root, without {variable_names} of your shell. Give root a key of its own, or set variables: systemctl edit {unit}"
        ));
    }
}

/// Returns another group for which this server follows the same source, if neither group waits for
/// the other.
async fn unordered_group(
    context: &ClientContext,
    settings: &FollowSettings,
) -> Result<Option<GroupName>, CommandError> {
    let status = context.client.status().await?;
    let is_unordered = |group: &GroupName| {
        std::fs::read_to_string(unit_path(group)).is_ok_and(|unit| {
            unit.contains(&quote_argument(&settings.source)) && !unit.contains("--after=")
        })
    };
    let mut groups = status.groups.iter().filter_map(|group| group.name.parse().ok());
    Ok(groups.find(|group| {
        settings.predecessor.is_none() && *group != settings.group && is_unordered(group)
    }))
}

/// Stops and removes the unit.
pub fn uninstall(group: &GroupName) -> Result<(), CommandError> {
    if !unit_path(group).exists() {
        return Err(CommandError::refused(format!("this server follows nothing for {group}")));
    }
    remove(group, StopMode::Now)
}

/// When a unit that is removed stops.
#[derive(Clone, Copy)]
pub(super) enum StopMode {
    Now,
    /// For the unit's own process, which cannot wait for itself to stop.
    Later,
}

/// Removes the unit. The follower and `group remove` may both do so at once.
pub(super) fn remove(group: &GroupName, stop: StopMode) -> Result<(), CommandError> {
    let (file, unit) = (unit_path(group), name(group));
    let disable_result = match stop {
        StopMode::Now => systemctl(&["disable", "--now", &unit]),
        StopMode::Later => systemctl(&["disable", &unit]),
    };
    disable_result
        .or_else(|reason| if file.exists() { Err(CommandError::error(reason)) } else { Ok(()) })?;
    baton_files::remove::tree(&file)
        .map_err(|error| CommandError::error(format!("{}: {error}", file.display())))?;
    systemctl(&["daemon-reload"]).map_err(CommandError::error)?;
    // This fails if the unit has stopped already.
    let _ = systemctl(&["stop", "--no-block", &unit]);
    Ok(())
}

/// Returns whether this process is the group's unit.
pub(super) fn is_this_process(group: &GroupName) -> bool {
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroups.lines().any(|line| line.ends_with(&format!("/{}", name(group))))
}

fn unit_text(settings: &FollowSettings) -> String {
    let FollowSettings {
        source,
        group,
        follows_releases: releases,
        asset,
        interval,
        webhook,
        token_file,
        api_url: api,
        ..
    } = settings;
    let mut args = vec![
        "follow".to_owned(),
        source.clone(),
        format!("--group={group}"),
        format!("--every={}ms", interval.as_millis()),
        format!("--api={api}"),
        "--foreground".to_owned(),
    ];
    args.extend(settings.predecessor.as_ref().map(|predecessor| format!("--after={predecessor}")));
    args.extend(releases.then(|| "--releases".to_owned()));
    args.extend(asset.as_ref().map(|name| format!("--asset={name}")));
    args.extend(webhook.map(|address| format!("--webhook={address}")));
    args.extend(token_file.as_ref().map(|path| format!("--github-token-file={}", path.display())));
    let args: Vec<_> = args.iter().map(|word| quote_argument(word)).collect();
    format!(
        "# Written by `baton follow`. To remove it: baton follow remove -g {group}\n\
         [Unit]\n\
         Description=Deploys what is new to the group {group}\n\
         Wants=network-online.target\n\
         After=network-online.target baton.service\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         # git looks there for keys and passwords, and `baton audit` shows the user.\n\
         Environment=HOME=/root \"USER=baton follow\"\n\
         ExecStart=:/usr/bin/baton {}\n\
         Restart=always\n\
         RestartSec=10s\n\
         # A wrong option does not correct itself.\n\
         RestartPreventExitStatus=2\n\
         \n\
         [Install]\n\
         WantedBy=multi-user.target\n",
        args.join(" ")
    )
}
