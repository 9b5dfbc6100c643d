//! `baton follow`: deploys each push to a branch, or each release on GitHub, without a CI system.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::health::FollowerState;
use baton_base::id::GroupName;
use baton_deploy::follow::{self, FollowSettings};
use baton_source::{canonical_path, github};
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::value::parse_duration;
use crate::terminal::output::{or_dash, print_done, show, table};
use crate::terminal::signals::Signals;

/// Deploy each push to a branch, or each release on GitHub.
///
/// This server looks for new commits, and deploys the latest one. A commit is deployed once: after it has failed, or after you have
/// gone back to an older release, the next push is the next deployment. A force push to an earlier commit returns to its release. For safety, several servers can follow the same branch: the
/// mesh lets one of them deploy. The same holds for releases.
///
/// Examples:
///
///   baton follow github:acme/shop#main -g web
///
///   baton follow github:acme/shop --releases --asset 'shop-*.tar.gz' -g web
///
///   baton follow remove -g web
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Branch to follow: github:OWNER/REPOSITORY#BRANCH, or git+URL#BRANCH. With --releases: github:OWNER/REPOSITORY.
    #[arg(required = true)]
    source: Option<String>,
    /// Deploy the release that GitHub marks as the latest, whenever that changes.
    #[arg(long)]
    releases: bool,
    /// Archive to deploy, which is attached to each release. baton waits until it is there. In the name, * stands for any
    /// characters: 'shop-*.tar.gz'.
    #[arg(long, value_name = "NAME", requires = "releases")]
    asset: Option<String>,
    #[command(flatten)]
    group: GroupOption,
    /// Deploy a commit only when this other group runs it, for example because both migrate the same database.
    #[arg(long, value_name = "GROUP")]
    after: Option<GroupName>,
    /// Time between two checks. At least 3m for releases without --github-token-file, because GitHub then answers few requests.
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    every: Duration,
    /// Address for webhooks, such as 0.0.0.0:7404. Each webhook starts a check at once, whoever sends it and whatever it says.
    #[arg(long, value_name = "IP:PORT")]
    webhook: Option<SocketAddr>,
    /// File with a GitHub token, to read a private repository and to report the result of each deployment. The token needs the rights
    /// "Contents: read", "Commit statuses: write" and "Deployments: write". The file is read for each request, so a new token needs no restart.
    #[arg(long = "github-token-file", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Address of GitHub's API. For GitHub Enterprise: https://HOST/api/v3
    #[arg(long, default_value = github::DEFAULT_API_URL)]
    api: String,
    /// Check from here until Ctrl-C, instead of in the background.
    #[arg(long)]
    foreground: bool,
}

/// Stop deploying the pushes to a branch, or the releases.
///
/// Services and releases stay as they are.
///
/// Example:  baton follow remove -g web
#[derive(Debug, clap::Args)]
pub struct RemoveArguments {
    #[command(flatten)]
    group: GroupOption,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List what this server follows.
    List,
    Remove(RemoveArguments),
}

/// Installs a systemd unit that follows the source, or follows it in this process with
/// `--foreground`.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let Arguments {
        command,
        source,
        releases,
        asset,
        group,
        after,
        every,
        webhook,
        token_file,
        api,
        foreground,
    } = arguments;
    let source = match (command, source) {
        (Some(Command::Remove(arguments)), _) => return remove(globals, arguments).await,
        (None, Some(source)) => source,
        (Some(Command::List) | None, _) => return list(globals).await,
    };
    let group = group.resolve(&globals.client()).await?;
    if after.as_ref() == Some(&group) {
        return Err(CommandError::refused("--after needs another group than -g"));
    }
    // The path must be absolute, because the systemd unit has another working directory.
    let token_file = token_file.map(|path| canonical_path(&path.to_string_lossy())).transpose()?;
    let settings = FollowSettings {
        source,
        follows_releases: releases,
        asset,
        group,
        predecessor: after,
        interval: every,
        webhook,
        token_file,
        api_url: api,
    };
    if foreground {
        follow::run(&globals.client_context(), &settings, Signals::catch()?.next()).await?;
        return Ok(Exit::Done);
    }
    let unit = follow::install(&globals.client_context(), &settings).await?;
    let FollowSettings { source, group, .. } = settings;
    let trigger = if releases { "release" } else { "push" };
    let message = format!(
        "{group} follows {source}: this server deploys each {trigger}. Its messages: journalctl -u {unit}"
    );
    let result = json!({"group": group, "branch": source, "releases": releases, "unit": unit});
    print_done(globals.output, result, &message);
    Ok(Exit::Done)
}

/// Stops and removes the follower's systemd unit.
pub async fn remove(
    globals: &GlobalOptions,
    RemoveArguments { group }: RemoveArguments,
) -> CommandResult {
    let group = group.resolve(&globals.client()).await?;
    follow::uninstall(&group)?;
    let message = format!("this server no longer deploys to {group} by itself");
    print_done(globals.output, json!({"group": group, "branch": null}), &message);
    Ok(Exit::Done)
}

async fn list(globals: &GlobalOptions) -> CommandResult {
    show(globals.output, &globals.client().status().await?.followers, |followers| {
        let row = |follower: &FollowerState| {
            let state = or_dash(follower.obstacle.as_ref().or(follower.waits.as_ref()));
            vec![follower.group.to_string(), follower.source.clone(), state]
        };
        table(&["GROUP", "SOURCE", "HELD UP BY"], &followers.iter().map(row).collect::<Vec<_>>())
    });
    Ok(Exit::Done)
}
