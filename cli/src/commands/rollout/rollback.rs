//! `baton rollback`: returns a group to an earlier release.

use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::problem::{self, Problem, ProblemKind};
use baton_api::request::{Accepted, LimitsRequest};
use baton_api::shell::suggest;
use baton_api::view::{RolloutState, RolloutView};
use baton_base::id::GroupName;
use baton_rollout::log::command::RolloutOperation;
use baton_rollout::rollout::state::RolloutDirection;

use super::{latest_rollout, print_accepted, submit_operation};
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::value::parse_duration;
use crate::provision::settings::fetch_group;
use crate::terminal::output::eprint_line;
use crate::views::commits;
use crate::views::rollout::follow;

/// Short, because the plan only provides warnings, and a bad release may be serving visitors
/// meanwhile.
const PLAN_TIMEOUT: Duration = Duration::from_secs(3);

/// Return to the previous release, or to an older one.
///
/// A rollout that is under way turns back, and a rollback that is under way or was aborted goes on. The servers still have the release, so nothing is built or sent.
///
/// If a task has run since that release, baton judges it as it does a new one, and refuses it if it has seen it fail.
///
/// Examples:
///
///   baton rollback
///
///   baton rollback -g web --to v41
///
///   baton rollback -g web --max-unavailable 3
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    group: GroupOption,
    /// Version to return to [default: the version before the last rollout].
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// How many servers may go back at once, this one time. It also applies to a rollback that is under way.
    #[arg(long, value_name = "COUNT", value_parser = crate::options::value::parse_count)]
    max_unavailable: Option<u32>,
    /// Restart the last serving server, too, although all requests fail meanwhile.
    #[arg(long)]
    allow_downtime: bool,
    /// Go back past a task, although the earlier release fails more requests or pages.
    #[arg(long)]
    no_error_guard: bool,
    /// Exit without waiting for the end of the rollback.
    #[arg(long)]
    no_wait: bool,
    /// How long to wait. The rollback continues after this time.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let group = arguments.group.clone();
    let exit = roll_back(globals, arguments).await?;
    // git is asked afterward, so that it delays no rollback.
    let checkout = std::path::Path::new(".");
    if exit == Exit::Done
        && baton_source::git::head(checkout).is_some()
        && let Ok(group) = group.resolve_deployed(&globals.client()).await
        && let Ok(history) = super::past_rollouts(globals, &group).await
    {
        commits::print_rollback(&globals.client_context(), checkout, &history);
    }
    Ok(exit)
}

async fn roll_back(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let Arguments { group, to, max_unavailable, allow_downtime, no_error_guard, no_wait, timeout } =
        arguments;
    globals.reject_with_remote(&[
        ("--max-unavailable", max_unavailable.is_some()),
        ("--allow-downtime", allow_downtime),
    ])?;
    let context = globals.client_context();
    let group = group.resolve_own_deployed(&context.client).await?;
    let last_rollout = latest_rollout(globals, &group).await?;
    if let Some(missing_leader) = &last_rollout.no_leader {
        eprint_line(&format!(
            "{missing_leader}, and waits for one. If the voters run, use a server that reaches them"
        ));
    }
    let has_limits = max_unavailable.is_some() || allow_downtime;
    let set_limits = async || {
        if !has_limits {
            return Ok(());
        }
        let limits = LimitsRequest { max_unavailable, allow_downtime, person: user_name() };
        context.client.limit_rollback(&group, &limits).await.map(drop).map_err(|error| {
            CommandError {
                message: format!("the rollback keeps its present limits: {}", error.message),
                ..error
            }
        })
    };
    let is_rollback_rollout = last_rollout.ordered_back;
    let target = last_rollout
        .previous
        .as_ref()
        .filter(|_| !is_rollback_rollout)
        .unwrap_or(&last_rollout.version);
    let is_requested_target =
        to.as_ref().is_none_or(|to| baton_deploy::going_back::is_named(target, to));
    // If the rollback is under way already, a second command would reverse it and restore the
    // release that the group is leaving.
    let is_under_way = is_requested_target
        && (is_rollback_rollout || (last_rollout.goes_back && (last_rollout.back || has_limits)));
    // A catch-up rollout does not change the release, so the rollout before it is the one to undo.
    if is_under_way || (to.is_none() && !last_rollout.over && !last_rollout.catches_up) {
        if is_under_way {
            globals.print_progress(|| format!("the {} is under way already", last_rollout.title()));
        } else {
            warn_about_side_effects(globals, &group, last_rollout.previous.as_deref()).await;
            submit_operation(globals, &group, RolloutOperation::Rollback).await?;
        }
        set_limits().await?;
        if no_wait && !is_rollback_rollout {
            return print_accepted(globals, &group, RolloutOperation::Rollback).await;
        }
        let active_rollout = Accepted { rollout: Some(last_rollout.id), ..Accepted::default() };
        return match follow(&context, globals.output, &group, active_rollout, no_wait, timeout)
            .await?
        {
            // Here a rollback is the requested result, not a failure.
            Exit::RolledBack if !is_rollback_rollout => Ok(Exit::Done),
            other => Ok(other),
        };
    }
    if to.is_none()
        && last_rollout.phase == RolloutState::Aborted
        && fetch_group(globals, &group).await.is_ok_and(|view| view.has_aborted_change())
    {
        return Err(CommandError::refused(format!(
            "the {} was aborted. To take it back: {}. For an earlier release, add --to VERSION",
            last_rollout.title(),
            suggest(Fix::undo_settings(&group))
        )));
    }
    let version = match to {
        Some(version) => version,
        None => rollback_target(&last_rollout)?,
    };
    warn_about_side_effects(globals, &group, Some(&version)).await;
    let started_rollout = baton_deploy::start_rollout(
        &context,
        group.clone(),
        version.clone(),
        RolloutDirection::Back,
        (allow_downtime, no_error_guard),
    )
    .await?;
    globals.print_progress(|| format!("{group} goes back to {version}"));
    set_limits().await?;
    follow(&context, globals.output, &group, started_rollout, no_wait, timeout).await
}

/// Warns about the tasks that have run since `version`, and about the data that a restart discards.
/// Errors are ignored, because the rollback command that follows reports them.
async fn warn_about_side_effects(
    globals: &GlobalOptions,
    group: &GroupName,
    version: Option<&str>,
) {
    let client = globals.client();
    let plan =
        tokio::time::timeout(PLAN_TIMEOUT, baton_deploy::plan::fetch(&client, group, version))
            .await;
    if let Ok(Ok(plan)) = plan {
        let kinds = [ProblemKind::Rollback, ProblemKind::ContainerData, ProblemKind::Persist];
        // The daemon itself refuses a release that it has seen fail.
        let is_refusal = |it: &Problem| it.kind == ProblemKind::Rollback && it.blocks;
        for effect in plan.problems.iter().filter(|it| kinds.contains(&it.kind) && !is_refusal(it))
        {
            eprint_line(&format!("warning: {}", problem::describe(effect)));
        }
    }
}

/// Returns the version that was in service before the last, finished rollout. Fails if that rollout
/// was a rollback, because repeating the command must not bring back the bad release.
fn rollback_target(last_rollout: &RolloutView) -> Result<String, CommandError> {
    let RolloutView { group, version, previous, back, .. } = last_rollout;
    if let Some(version) = &last_rollout.returns_to {
        return Ok(version.clone());
    }
    let current = previous.as_ref().filter(|_| *back).unwrap_or(version);
    let to = |version| suggest(Fix::roll_back_to(group, version));
    Err(CommandError::refused(match &last_rollout.earlier_version {
        _ if last_rollout.rolls_back_from.is_some() && !back => {
            format!(
                "{group} has gone back to {version} already. To choose another version: {}",
                to("VERSION")
            )
        }
        Some(earlier) => {
            format!("{group} is back on {current} already. To go back further: {}", to(earlier))
        }
        None => format!(
            "{group} keeps no release from before {current}. To choose one of baton release list: {}",
            to("VERSION")
        ),
    }))
}
