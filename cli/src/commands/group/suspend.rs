//! `baton group maintenance` and `baton group freeze`: suspend a whole group until an admin ends
//! the suspension.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::SuspensionRequest;
use baton_api::shell::suggest;
use baton_api::view::MaintenanceLag;
use baton_base::id::GroupName;
use baton_rollout::settings::state::SuspensionKind;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupArgument;
use crate::provision::settings::{POLL_INTERVAL, fetch_group};
use crate::terminal::output::{eprint_line, print_done};

/// How long to wait for workers, jobs and connections to end.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(600);
/// How long to wait for an unreachable server.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(20);

/// After this time, the command prints what it is waiting for.
const PROGRESS_DELAY: Duration = Duration::from_secs(5);

const REASON_CHARS_MAX: usize = 200;

/// Arguments of both commands.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    group: GroupArgument,
    /// Begin now. baton status shows this reason and your name; the site's users see neither.
    #[arg(long, required_unless_present = "end", value_parser = parse_reason)]
    reason: Option<String>,
    /// End it.
    #[arg(long, conflicts_with = "reason")]
    end: bool,
}

fn parse_reason(text: &str) -> Result<String, String> {
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    Some(line)
        .filter(|line| (1..=REASON_CHARS_MAX).contains(&line.chars().count()))
        .ok_or_else(|| format!("write a reason of 1 to {REASON_CHARS_MAX} characters"))
}

pub async fn run(
    globals: &GlobalOptions,
    kind: SuspensionKind,
    Arguments { group, reason, end }: Arguments,
) -> CommandResult {
    let (group, kind_name) = (group.into_option().resolve(&globals.client()).await?, kind.name());
    let previous_suspension = fetch_group(globals, &group).await?.suspensions.remove(&kind);
    let changed = previous_suspension.as_ref().map(|earlier| &earlier.reason) != reason.as_ref();
    // Submit the request even if nothing seems to change, because this server's state may be stale.
    globals
        .client()
        .suspend(&group, &SuspensionRequest { kind, reason, person: user_name() })
        .await?;
    if let Some(previous) = previous_suspension.filter(|earlier| earlier.person != user_name()) {
        eprint_line(&format!(
            "warning: this was the {kind_name} of {}: {}",
            previous.person, previous.reason
        ));
    }
    if kind == SuspensionKind::Maintenance {
        await_servers(globals, &group, end).await?;
    }
    let end_hint = format!("To end it: {}", suggest(Fix::end_suspension(kind_name, &group)));
    let message = match (kind, end) {
        (_, true) if !changed => format!("{group} had no {kind_name} to end"),
        (SuspensionKind::Maintenance, true) => format!(
            "the maintenance of {group} has ended: users get the site, and workers and jobs start again"
        ),
        (SuspensionKind::Freeze, true) => format!("the freeze of {group} has ended"),
        (SuspensionKind::Maintenance, false) => {
            format!(
                "{group} is in maintenance: users get 503, and no worker or job runs. {end_hint}"
            )
        }
        (SuspensionKind::Freeze, false) => {
            format!("{group} is frozen, and takes no new release. {end_hint}")
        }
    };
    print_done(
        globals.output,
        json!({"group": group, kind_name: !end, "changed": changed}),
        &message,
    );
    Ok(Exit::Done)
}

/// Waits until all servers and balancers have entered the maintenance, or have left it if
/// `is_ending` is set.
async fn await_servers(
    globals: &GlobalOptions,
    group: &GroupName,
    is_ending: bool,
) -> Result<(), CommandError> {
    let (start, mut reported_lags) = (Instant::now(), BTreeSet::new());
    loop {
        let view = fetch_group(globals, group).await.ok().filter(|view| view.serving.is_some());
        if view.as_ref().is_some_and(|view| view.maintenance().is_some() == is_ending) {
            return Err(CommandError {
                exit: Exit::Conflict,
                message: format!(
                    "someone has changed the maintenance of {group} meanwhile: {}",
                    suggest(Fix::audit())
                ),
            });
        }
        // Each lag is a reason why some servers have not followed yet.
        let lags = view.map_or_else(
            || [(MaintenanceLag::Silent, vec!["the leader".to_owned()])].into(),
            |view| view.lags,
        );
        let descriptions =
            Vec::from_iter(lags.iter().map(|(lag, servers)| lag.describe(group.as_str(), servers)));
        let should_give_up = |lag: &MaintenanceLag| {
            lag.is_permanent()
                || start.elapsed()
                    > if *lag == MaintenanceLag::Silent {
                        UNREACHABLE_TIMEOUT
                    } else {
                        TRANSITION_TIMEOUT
                    }
        };
        if lags.is_empty() {
            return Ok(());
        }
        if lags.keys().all(should_give_up) {
            let state = if is_ending { "is no longer" } else { "is" };
            return Err(CommandError {
                exit: Exit::Paused,
                message: format!(
                    "{group} {state} in maintenance, but:\n{}\nTo check again, repeat this command",
                    descriptions.join("\n")
                ),
            });
        }
        for (_, line) in lags
            .keys()
            .zip(&descriptions)
            .filter(|(lag, _)| start.elapsed() > PROGRESS_DELAY && reported_lags.insert(**lag))
        {
            eprint_line(line);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
