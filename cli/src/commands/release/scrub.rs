//! `baton release scrub`: verifies the files on the servers, and repairs them from each other.

use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::request::ScrubRequest;
use baton_api::view::list_names;
use baton_base::id::GroupName;

use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::scrub::{self, RESTART_HINT, ScrubbedRelease};
use crate::terminal::output::{show, table};

/// Verify the releases on the servers, and what their directories show, and repair damaged files from other servers.
///
/// Compares each file with the signed manifest of its release. A file that differs is kept in the directory `damaged` beside the
/// release, or beside the group's directory. Services keep running. Ends with exit code 4 if a file cannot be repaired, or a server does not answer.
///
///   baton release scrub -g models
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Group whose servers do so [default: this server, and those of all groups that it may manage].
    #[arg(short, long)]
    group: Option<GroupName>,
    /// How long to wait for a repair while nothing arrives. The repair continues after this time [default: 1m, or 10s if none of these servers has a sound copy].
    #[arg(long, value_parser = parse_duration)]
    timeout: Option<Duration>,
}

pub async fn run(
    globals: &GlobalOptions,
    Arguments { group, timeout }: Arguments,
) -> CommandResult {
    let request = ScrubRequest { group, step: None, only_edits: false };
    let outcome = scrub::run(globals, request, timeout).await?;
    show(globals.output, &outcome.rows, |rows| {
        table(&["SERVER", "SERVICE", "VERSION", "RESULT"], &Vec::from_iter(rows.iter().map(row)))
    });
    outcome.check()?;
    if !outcome.silent_servers.is_empty() {
        let names = list_names(&Vec::from_iter(outcome.silent_servers.iter().map(String::as_str)));
        let message = format!(
            "not verified: {names}. A server must be reachable, and run baton 0.8 or newer"
        );
        return Err(CommandError { message, exit: Exit::Paused });
    }
    if outcome.rows.iter().any(|row| row.release.damage.is_some()) {
        globals.print_progress(|| RESTART_HINT.to_owned());
    }
    Ok(Exit::Done)
}

fn row(ScrubbedRelease { server, release }: &ScrubbedRelease) -> Vec<String> {
    let result = match (&release.damage, release.staged) {
        (None, true) => "sound".to_owned(),
        (None, false) => "still being fetched".to_owned(),
        (Some(damage), true) => format!("repaired: {damage}"),
        (Some(damage), false) => format!("not repaired: {damage}"),
    };
    vec![
        server.clone(),
        release.service.clone(),
        release.version.clone().unwrap_or_default(),
        result,
    ]
}
