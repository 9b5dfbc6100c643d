//! `baton rollback`: returns a group to an earlier release.

use std::time::Duration;

use baton_node::api::view::{PastRollout, RolloutState, RolloutView};
use baton_node::deploy;
use baton_node::deploy::wait::wait;
use baton_node::exit::{Exit, Failed, Outcome};
use baton_protocol::fleet::command::{Direction, Order};
use baton_protocol::id::GroupName;

use super::{latest, order, past, steer};
use crate::context::Shared;
use crate::group_option::GroupOption;
use crate::output::tell_line;
use crate::value::parse_duration;
use crate::views::rollout::follow;

/// Return to the previous release, or to an older one.
///
/// A rollout that is under way turns back. The servers still have the release, so nothing is built or sent.
///
/// Examples:
///
///   baton rollback
///
///   baton rollback -g web --to v41
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    group: GroupOption,
    /// Version to return to [default: the version before the last rollout].
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// Exit without waiting for the end of the rollback.
    #[arg(long)]
    no_wait: bool,
    /// How long to wait. The rollback continues after this time.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
}

pub async fn run(shared: &Shared, Arguments { group, to, no_wait, timeout }: Arguments) -> Outcome {
    let caller = shared.caller();
    let group = group.resolve(&caller.client).await?;
    let last = latest(shared, &group).await?;
    if last.leader.is_none() {
        tell_line(
            "this server reaches no leader, and waits for one. If it is cut off, use another server",
        );
    }
    if to.is_none() && !last.over {
        return match no_wait {
            true => steer(shared, &group, Order::Rollback).await,
            false => reverse(shared, &group, last.id, timeout).await,
        };
    }
    let version = match to {
        Some(version) => version,
        None => before(&last, &past(shared, &group).await?)?,
    };
    let started = deploy::start(&caller, group.clone(), version.clone(), Direction::Back).await?;
    shared.tell(|| format!("{group} goes back to {version}"));
    follow(&caller, shared.output, &group, started, no_wait, timeout).await
}

/// Returns the version that was in service before a rollout that is over. A repeated rollback must not bring back the release from
/// which the first one has saved the group.
fn before(last: &RolloutView, past: &[PastRollout]) -> Result<String, Failed> {
    if let Some(version) = &last.returns_to {
        return Ok(version.clone());
    }
    if last.previous.is_some() && !last.back {
        return Err(Failed::refused(format!(
            "{group} has gone back to {version} already. To choose another version: baton rollback -g {group} --to VERSION",
            group = last.group,
            version = last.version
        )));
    }
    let served =
        past.iter().filter(|it| it.phase == Some(RolloutState::Done)).map(|it| &it.version);
    let mut earlier =
        served.filter(|it| **it != last.version && Some(*it) != last.previous.as_ref());
    let (group, present) = (&last.group, last.previous.as_ref().unwrap_or(&last.version));
    Err(Failed::refused(match earlier.next() {
        Some(earlier) => format!(
            "{group} is back on {present} already. To go back further: baton rollback -g {group} --to {earlier}"
        ),
        None => format!(
            "{group} has had no release before {present}. To choose one of baton release list: baton rollback -g {group} --to VERSION"
        ),
    }))
}

/// Turns the current rollout back, and waits for the end.
async fn reverse(shared: &Shared, group: &GroupName, id: String, timeout: Duration) -> Outcome {
    order(shared, group, Order::Rollback).await?;
    // Here a rollback is the requested result, not a failure.
    match wait(&shared.caller(), group, Some(id), timeout).await? {
        Exit::RolledBack => Ok(Exit::Done),
        other => Ok(other),
    }
}
