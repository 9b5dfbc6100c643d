//! `baton group convert`: replaces the adopted systemd units of a group with units that baton
//! generates, one server at a time.

use std::path::Path;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_files::runnable::SERVICE_FILE;
use baton_provision::conversion::{ConversionProposal, ConversionTarget, keys};
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupArgument;
use crate::provision::conversion;
use crate::provision::parallel::run_on_all;
use crate::provision::queue::MaintenanceQueue;
use crate::provision::root;
use crate::provision::servers::{self, ConfirmOptions, ProvisionTarget};
use crate::terminal::output::{eprint_line, print_done, printable};

/// Let baton write the units of an adopted service, so that a second port, blue-green, runtimes and the workers of baton.toml work.
///
/// The command proposes [run] from your unit, names what it cannot carry over, and asks once. Then each server restarts in its turn, with the same release,
/// user, variables and data. It needs ssh and sudo on each server.
///
/// Example:  baton group convert web
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    group: GroupArgument,
    /// Return to your own units.
    #[arg(long)]
    back: bool,
    /// Only show the keys and the changes.
    #[arg(long)]
    dry_run: bool,
    /// Make the changes without asking.
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(
    globals: &GlobalOptions,
    Arguments { group, back, dry_run, yes }: Arguments,
) -> CommandResult {
    let target = if back { ConversionTarget::Adopted } else { ConversionTarget::Written };
    let status = globals.client().status().await?;
    let group = group.into_option().select(&status.groups)?;
    if status.group(&group).and_then(|view| view.rollout).is_some_and(|state| !state.is_finished())
    {
        return Err(CommandError {
            exit: Exit::Conflict,
            message: format!(
                "a rollout of {group} is under way: {}",
                suggest(Fix::wait_for_rollout(&group))
            ),
        });
    }
    let (mut queue, mut connections) =
        (MaintenanceQueue::for_group(globals, &status, &group).await?, Vec::new());
    for server in &queue.plan.order {
        connections.push(servers::connect(globals, server).await?);
    }
    let calls = connections.iter().cloned().map(|connection| {
        let group = group.clone();
        async move { root::propose_conversion(&connection, group, target).await }
    });
    let proposals = run_on_all(calls.collect(), "Nothing was changed").await?;
    let mut plans = Vec::from_iter(
        queue
            .plan
            .order
            .iter()
            .cloned()
            .zip(proposals.iter().map(|proposal| proposal.summary.clone())),
    );
    let ConversionProposal { keys, port, .. } = proposals
        .first()
        .cloned()
        .ok_or_else(|| CommandError::refused(format!("{group} has no server")))?;
    for ((_, plan), proposal) in
        plans.iter_mut().zip(&proposals).filter(|(_, proposal)| proposal.keys != keys && !back)
    {
        plan.notes.push(format!("the units differ, which ends with the first release that has [run]. There they are:\n{}", proposal.keys));
    }
    let service = status.group(&group).and_then(|view| view.service.as_deref());
    let may_leak_secret = !back && keys::may_have_secret(&keys);
    if may_leak_secret {
        eprint_line(
            "warning: a command may have a secret, so baton.toml stays as it is. Add the keys yourself, and give a secret by baton env set",
        );
    }
    let new_project_file = read_project_file(service)
        .filter(|_| !back && !may_leak_secret)
        .and_then(|text| keys::add_to_file(&text, &keys, &port));
    if !back {
        let heading = if new_project_file.is_some() {
            "baton.toml gets ${port} in its health check, and these keys:"
        } else {
            "keys for baton.toml, whose health check must use ${port}:"
        };
        eprint_line(&printable(&format!("{heading}\n\n{keys}")));
    }
    ConfirmOptions::without_snippets(yes || dry_run).confirmation(None).confirm(&plans)?;

    let target_of = |(name, access)| ProvisionTarget { name, access, needs_reload: true };
    let all_servers =
        Vec::from_iter(queue.plan.order.iter().cloned().zip(connections.clone()).map(target_of));
    let mut pending_servers =
        queue.plan.order.iter().cloned().zip(connections.into_iter().zip(proposals)).collect_map();
    let is_unfinished = |server: &String| {
        status.maintenance.iter().any(|maintenance| {
            maintenance.node == *server && maintenance.work == conversion::work_description(&group)
        })
    };
    pending_servers.retain(|server, (_, proposal)| {
        !proposal.summary.changes.is_empty() || is_unfinished(server)
    });
    queue.plan.order.retain(|server| pending_servers.contains_key(server));
    let mut result = json!({"group": group, "changed": !pending_servers.is_empty() || new_project_file.is_some(), "keys": keys});
    if dry_run {
        print_done(globals.output, result, "nothing was changed");
        return Ok(Exit::Done);
    }
    let units = if back { "your own units" } else { "baton's units" };
    queue
        .run(globals, |server| {
            let (pending_server, group, server) =
                (pending_servers.remove(server), group.clone(), server.to_owned());
            async move {
                let (connection, proposal) = pending_server
                    .ok_or_else(|| CommandError::error(format!("{server} has had its turn")))?;
                root::convert(&connection, group, target, proposal).await?;
                Ok(format!("serves from {units}"))
            }
        })
        .await?;
    if let Some(text) = &new_project_file {
        baton_files::file::replace(Path::new(SERVICE_FILE), text)
            .map_err(|error| CommandError::error(format!("{SERVICE_FILE}: {error}")))?;
    }
    if !back {
        let has_changed =
            conversion::move_layout_to_group(globals, &group, &all_servers).await.map_err(|failed| {
                let message = format!(
                    "{group} runs in {units}, but its settings are not in the group yet: {}. Repeat this command",
                    failed.message
                );
                CommandError { message, ..failed }
            })?;
        result["changed"] = json!(has_changed || result["changed"] == true);
    }
    let next_step = if new_project_file.is_some() {
        ". Commit baton.toml, and deploy it before you add a second port"
    } else {
        ""
    };
    print_done(globals.output, result, &format!("done: {group} runs in {units}{next_step}"));
    Ok(Exit::Done)
}

/// Returns the text of the `baton.toml` in the current directory, unless it belongs to another
/// service.
fn read_project_file(service: Option<&str>) -> Option<String> {
    let text = std::fs::read_to_string(SERVICE_FILE).ok()?;
    let table: toml::Table = text.parse().ok()?;
    table.get("service").is_none_or(|file_service| file_service.as_str() == service).then_some(text)
}
