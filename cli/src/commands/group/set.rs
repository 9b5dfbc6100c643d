//! `baton group set`: changes the rollout policy and other settings of a group.

use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::settings::SettingsRequest;
use baton_api::shell::suggest;
use baton_api::view::{GroupView, list_names};
use baton_api::wait::observe_until;
use baton_api::wall_clock::unix_time;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, ServiceName};
use baton_base::time::UnixTime;
use baton_document::policy::freeze::FreezeWindow;
use baton_document::policy::{Policy, RolloutStrategy};
use baton_document::values::normalize_persist_path;
use baton_spec::time_zone::TimeZone;

use super::change::{ApprovalOptions, ChangeProposal, ChangeSource, GroupChange};
use super::options::DocumentOptions;
use super::policy_options::PolicyOptions;
use super::submit::AppliedChange;
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::provision::settings::{
    SettingsRolloutOptions, fetch_group, retry_command, warn_of_effects,
};
use crate::terminal::output::{eprint_line, show};
use crate::views::groups::groups_table;

/// How long to wait until the services count as in service again after their daemons reload.
const SERVING_TIMEOUT: Duration = Duration::from_secs(20);

/// Set the rollout policy of a group, or its servers, domains, vars, ports and paths. Options that you leave out keep their values.
///
/// Examples:
///
///   baton group set web --max-unavailable 10% --min-healthy 10s
///
///   baton group set web --canary 5
///
///   baton group set web --strategy canary --stages 5,25,100 --soak 10m
///
///   baton group set web --strategy blue-green --gates approval --keep 1h
///
///   baton group set web --freeze "Fri 15:00..Mon 08:00" --time-zone Europe/Berlin
///
///   baton group set staging --jobs off
///
///   baton group set web --domain shop.example,www.shop.example
///
///   baton group set web --lines ~/shop-lines
///
///   baton group set web --var workers=8 --persist uploads
///
///   baton group set web --servers web1,web2 --port 9000 --second-port none
#[derive(Debug, clap::Args)]
pub struct SetArguments {
    /// Group to change [default: the only group of the mesh].
    group: Option<GroupName>,
    /// The same as GROUP, as other commands take it.
    #[arg(short = 'g', long = "group", value_name = "GROUP", conflicts_with = "group")]
    named: Option<GroupName>,
    #[command(flatten, next_help_heading = "Service")]
    options: DocumentOptions,
    #[command(flatten)]
    policy: PolicyOptions,
    #[command(flatten, next_help_heading = "Consent")]
    approval: ApprovalOptions,
    /// Paths of --persist to remove, separated by commas. Their files stay on each server's disk.
    #[arg(long, value_name = "PATH", value_delimiter = ',', help_heading = "Service")]
    unset_persist: Vec<String>,
    /// Placeholder of --var to remove; may be given more than once.
    #[arg(long = "unset-var", value_name = "NAME", help_heading = "Service")]
    unset_vars: Vec<String>,
    /// Service whose releases the group takes from now on. The next deployment replaces the current service with it.
    #[arg(long, help_heading = "Service")]
    service: Option<ServiceName>,
    #[command(flatten, next_help_heading = "Restart after a change")]
    activation: SettingsRolloutOptions,
}

pub async fn run(globals: &GlobalOptions, arguments: SetArguments) -> CommandResult {
    let group_option = GroupOption { group: arguments.group.or(arguments.named) };
    baton_deploy::await_group(&globals.client_context(), group_option.group.as_ref()).await;
    let groups = globals.client().groups().await?;
    let group = group_option.select(&groups)?;
    reject_unknown_group(&groups, &group)?;
    let policy = arguments.policy;
    // This also refuses wrong values before anything is changed.
    let freeze = policy.applied_to(Policy::default())?.freeze;
    let mut vars = arguments.options.vars();
    vars.extend(arguments.unset_vars.into_iter().map(|name| (name, None)));
    let removed_paths =
        arguments.unset_persist.iter().map(|path| normalize_persist_path(path)).collect_set();
    let source = ChangeSource::Set {
        policy: Box::new(policy.clone()),
        service: arguments.service,
        removed_paths: removed_paths.clone(),
    };
    let change = GroupChange::new(group, source, arguments.options, arguments.approval);
    let report =
        async |change: &GroupChange,
               AppliedChange { proposal, lines, serving_before: previously_serving, .. }| {
            let group = &change.group;
            lines.into_iter().for_each(|line| globals.print_progress(|| line));
            removed_paths.difference(&proposal.before.persist).for_each(|path| {
                eprint_line(&format!(
                    "warning: {path} was no path of persist: {}",
                    suggest(Fix::show_group(group))
                ))
            });
            warn_about_past_windows(globals, &freeze);
            // If vars change too, that step prints the same warnings.
            if change.options.affects_ports_or_paths() && vars.is_empty() {
                warn_of_effects(globals, group).await;
            }
            print_layout_hints(globals, change, &proposal).await?;
            match vars.is_empty() {
                true => {
                    print_policy(
                        globals,
                        group,
                        &policy,
                        previously_serving.filter(|_| change.options.affects_ports_or_paths()),
                    )
                    .await
                }
                false => {
                    arguments
                        .activation
                        .change(globals, group, SettingsRequest { vars, ..Default::default() })
                        .await
                }
            }
        };
    change.run(globals, report).await
}

/// A mistyped name must not create a group. The first group of a mesh cannot be a mistyped other one.
fn reject_unknown_group(groups: &[GroupView], group: &GroupName) -> Result<(), CommandError> {
    let names = Vec::from_iter(groups.iter().map(|view| view.name.as_str()));
    if names.is_empty() || names.contains(&group.as_str()) {
        return Ok(());
    }
    Err(CommandError::refused(format!(
        "there is no group {group}; the mesh has {}. To make a new one: {}",
        list_names(&names),
        suggest(Fix::create_group(group))
    )))
}

fn warn_about_past_windows(globals: &GlobalOptions, freeze: &[FreezeWindow]) {
    // Compare with yesterday in UTC, because no time zone is more than a day away from it.
    let (zone, yesterday) =
        (TimeZone::default(), UnixTime(unix_time().as_secs().saturating_sub(24 * 60 * 60)));
    for window in freeze.iter().filter(|it| it.is_over(&zone, yesterday)) {
        globals
            .client_context()
            .console
            .warn(&format!("warning: the freeze window {window} is in the past"));
    }
}

async fn print_layout_hints(
    globals: &GlobalOptions,
    GroupChange { group, options, .. }: &GroupChange,
    ChangeProposal { before, after, preview, .. }: &ChangeProposal,
) -> Result<(), CommandError> {
    if !options.persist.is_empty() || before.persist != after.persist {
        let view = fetch_group(globals, group).await?;
        let subcommand = if view.version.is_some() { "restart" } else { "deploy" };
        let command =
            retry_command(&view).unwrap_or_else(|| format!("baton {subcommand} -g {group}"));
        globals.print_progress(|| {
            format!("the services get new paths of persist at their next start: {command}")
        });
    }
    let uses_second_port = preview.adopted.is_empty() || !preview.adjusts.is_empty();
    if let Some(port) = after
        .second_port
        .filter(|_| before.second_port.is_none() && after.behind.is_empty() && uses_second_port)
    {
        globals.print_progress(|| format!("a new release now starts beside the old one, and the two take turns on the port and on {port}. Open {port} to the balancer, too"));
    }
    Ok(())
}

/// Prints the group and hints about its policy. First waits until `serving_before` servers are in
/// service again.
async fn print_policy(
    globals: &GlobalOptions,
    group: &GroupName,
    policy: &PolicyOptions,
    serving_before: Option<usize>,
) -> CommandResult {
    // The daemons reload to apply a change, and the leader then needs new reports about their
    // services.
    let is_serving_again = |view: &GroupView| {
        view.serving.is_some()
            && view.serving >= serving_before.map(|served| served.min(view.counted))
    };
    if serving_before.is_some() {
        let observe = || fetch_group(globals, group);
        observe_until(SERVING_TIMEOUT, observe, |view| view.as_ref().is_ok_and(is_serving_again))
            .await?;
    }
    let groups = globals.client().groups().await?;
    let changed_group: Vec<_> = groups.into_iter().filter(|it| it.name == group.as_str()).collect();
    show(globals.output, &changed_group, |groups| groups_table(groups));
    if let Some(time) = policy.min_healthy {
        globals.print_progress(|| {
            format!("{}: a service counts as available after {time:?} of readiness", group)
        });
    }
    if (policy.strategy == Some(RolloutStrategy::Canary) || policy.canary.is_some())
        && changed_group.iter().all(|view| view.settings.behind.is_none())
    {
        let apply_command = suggest(Fix::apply_haproxy(group));
        globals.print_progress(|| {
            format!("next, so that the weights survive a restart, on HAProxy's server: {apply_command} (nginx needs no such step)")
        });
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_that_is_off_is_counted_but_not_in_service() {
        let group = serde_json::json!({
            "name": "web", "service": "shop", "version": "v1", "counted": 2, "serving": 1, "members": 2,
            "max_unavailable": "1", "limit": 1, "obstacle": null, "permits": 0, "rollout": null,
            "watchers": [], "policy": {"error_guard": true, "jobs": true, "absent_after_ms": 600_000},
        });
        let table = groups_table(&[baton_sparse::from_value(group)]);
        insta::assert_snapshot!(table, @"
        GROUP  VERSION  IN SERVICE  MAX UNAVAILABLE  AT MOST DOWN  QUARANTINED  PERMITS  ROLLOUT  BALANCERS
        web    v1       1/2         1                1 of 2        -            0        -        -
        ");
    }
}
