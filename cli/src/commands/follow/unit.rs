//! Systemd unit that follows a branch or releases in the background.

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_node::api::view::Status;
use baton_node::host::systemctl::quoted;
use baton_node::service::systemd::UNITS;
use baton_protocol::id::GroupName;
use serde_json::json;

use super::Arguments;
use crate::commands::daemon::{BY_HAND, is_installed, systemctl};
use crate::commands::deploy::tell;
use crate::context::Shared;
use crate::exit::{Exit, Failed, Outcome};
use crate::git::Repository;
use crate::output::done;

/// Time after which a unit that cannot start has failed.
const STARTED_WITHIN: Duration = Duration::from_secs(1);

/// Stop deploying the pushes to a branch, or the releases.
///
/// Services and releases stay as they are.
///
/// Example:  baton unfollow -g web
#[derive(Debug, clap::Args)]
pub struct UnfollowArguments {
    /// Group to which they were deployed.
    #[arg(short, long)]
    group: GroupName,
}

/// Name of the unit for a group. No group has an @ in its name, so no service has this unit.
fn name(group: &GroupName) -> String {
    format!("baton-follow@{group}.service")
}

fn path(group: &GroupName) -> PathBuf {
    Path::new(UNITS).join(name(group))
}

/// Writes and starts the unit, in place of an earlier one for the same group.
pub async fn install(shared: &Shared, arguments: &Arguments, repository: &Repository) -> Outcome {
    let Arguments { source, group, releases, .. } = arguments;
    if repository.has_password() {
        return Err(Failed::refused(
            "every user of this server could read the password in the address: store it in /root/.netrc, or use ssh and a key",
        ));
    }
    if !is_installed(shared) {
        return Err(Failed::refused(format!(
            "only the Debian package can follow {source} in the background. Elsewhere, run this command with --foreground, beside \
             {BY_HAND}"
        )));
    }
    let file = path(group);
    let written = std::fs::write(&file, text(arguments));
    written.map_err(|error| Failed::error(format!("{}: {error}", file.display())))?;
    let unit = name(group);
    let started = systemctl(&["daemon-reload"])
        .and_then(|()| systemctl(&["enable", &unit]))
        .and_then(|()| systemctl(&["restart", &unit]));
    tokio::time::sleep(STARTED_WITHIN).await;
    let started = started.and_then(|()| systemctl(&["is-active", &unit]));
    started.map_err(|why| {
        Failed::error(format!("{unit} does not run: {why} (journalctl -u {unit} -n 20)"))
    })?;
    if let Some(other) = unordered_group(shared, arguments).await? {
        tell(shared, || {
            format!(
                "warning: {other} follows the same source, so both groups run its tasks at once. To take turns, repeat this command with --after {other}"
            )
        });
    }
    let what = if *releases { "release" } else { "push" };
    let words = format!(
        "{group} follows {source}: this server deploys each {what}. Its messages: journalctl -u {unit}"
    );
    let answer = json!({"group": group, "branch": source, "releases": releases, "unit": unit});
    done(shared.output, answer, &words);
    Ok(Exit::Done)
}

/// Returns another group that gets the same source from this server, if neither waits for the other.
async fn unordered_group(
    shared: &Shared,
    arguments: &Arguments,
) -> Result<Option<GroupName>, Failed> {
    let status: Status = shared.client().get("/v1/status").await?;
    let is_unordered = |group: &GroupName| {
        std::fs::read_to_string(path(group)).is_ok_and(|unit| {
            unit.contains(&quoted(&arguments.source)) && !unit.contains("--after=")
        })
    };
    let mut groups = status.groups.iter().filter_map(|group| group.name.parse().ok());
    Ok(groups.find(|group| {
        arguments.after.is_none() && *group != arguments.group && is_unordered(group)
    }))
}

/// Stops and removes the unit.
pub fn unfollow(shared: &Shared, arguments: &UnfollowArguments) -> Outcome {
    let group = &arguments.group;
    let (file, unit) = (path(group), name(group));
    if !file.exists() {
        return Err(Failed::refused(format!("this server follows nothing for {group}")));
    }
    systemctl(&["disable", "--now", &unit]).map_err(Failed::error)?;
    std::fs::remove_file(&file)
        .map_err(|error| Failed::error(format!("{}: {error}", file.display())))?;
    systemctl(&["daemon-reload"]).map_err(Failed::error)?;
    let words = format!("this server no longer deploys to {group} by itself");
    done(shared.output, json!({"group": group, "branch": null}), &words);
    Ok(Exit::Done)
}

fn text(arguments: &Arguments) -> String {
    let Arguments { source, group, releases, asset, every, webhook, token_file, api, .. } =
        arguments;
    let mut words = vec![
        "follow".to_owned(),
        source.clone(),
        format!("--group={group}"),
        format!("--every={}ms", every.as_millis()),
        format!("--api={api}"),
        "--foreground".to_owned(),
    ];
    words.extend(arguments.after.as_ref().map(|first| format!("--after={first}")));
    words.extend(releases.then(|| "--releases".to_owned()));
    words.extend(asset.as_ref().map(|name| format!("--asset={name}")));
    words.extend(webhook.map(|address| format!("--webhook={address}")));
    words.extend(token_file.as_ref().map(|path| format!("--token-file={}", path.display())));
    let words: Vec<_> = words.iter().map(|word| quoted(word)).collect();
    format!(
        "# Written by `baton follow`. To remove it: baton unfollow -g {group}\n\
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
        words.join(" ")
    )
}
