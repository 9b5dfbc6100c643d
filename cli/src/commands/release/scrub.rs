//! `baton release scrub`: checks the releases on this server, and repairs them from other servers.

use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::ReleaseTransferView;

use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::terminal::output::{show, table};
use crate::views::transfer::{POLL_INTERVAL, TransferDisplay};

/// Check the releases on this server, and repair damaged files from other servers.
///
/// Compares each file with the signed manifest of its release. A file that differs is kept in the directory `damaged`
/// beside the release. Services keep running. Ends with exit code 4 if a release cannot be repaired.
///
///   baton release scrub
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// How long to wait for a repair while nothing arrives. The repair continues after this time.
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    timeout: Duration,
}

/// Starts the checks, and waits for them and the repairs.
pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let mut releases = globals.client().scrub().await?;
    // A staged release (one that is complete on this server) may still be waiting for the disk, to
    // be checked.
    while releases.iter().any(|release| release.staged && release.waits_for_disk) {
        releases = poll_transfers(globals).await?;
    }
    let is_damaged = |release: &&ReleaseTransferView| release.damage.is_some() && !release.staged;
    let mut display = TransferDisplay::new(globals.output);
    while releases.iter().any(|it| is_damaged(&it)) && display.idle() <= arguments.timeout {
        display
            .show(&combined_transfer(releases.iter().filter(|release| release.damage.is_some())));
        releases = poll_transfers(globals).await?;
    }
    drop(display);
    releases.sort_by(|a, b| (&a.service, &a.version).cmp(&(&b.service, &b.version)));
    show(globals.output, &releases, |releases| {
        table(&["SERVICE", "VERSION", "RESULT"], &releases.iter().map(row).collect::<Vec<_>>())
    });
    let Some(unrepaired_release) = releases.iter().find(is_damaged) else { return Ok(Exit::Done) };
    let (service, version) =
        (&unrepaired_release.service, unrepaired_release.version.as_deref().unwrap_or_default());
    let message = format!(
        "no server has sent a sound copy of {service} {version}. If you still have its directory: {}",
        suggest(Fix::seed("DIR", version))
    );
    Err(CommandError { message, exit: Exit::Paused })
}

async fn poll_transfers(globals: &GlobalOptions) -> Result<Vec<ReleaseTransferView>, CommandError> {
    tokio::time::sleep(POLL_INTERVAL).await;
    globals.client().transfers().await
}

/// Sums several repairs into one transfer, for the progress display.
fn combined_transfer<'a>(
    repairs: impl Iterator<Item = &'a ReleaseTransferView>,
) -> ReleaseTransferView {
    let mut total = ReleaseTransferView::default();
    for repair in repairs {
        total.waits_for_disk |= repair.waits_for_disk;
        total.bytes_total += repair.bytes_total;
        total.bytes_have += repair.bytes_have;
        total.bytes_received += repair.bytes_received;
        for (name, bytes) in &repair.senders {
            *total.senders.entry(name.clone()).or_default() += bytes;
        }
    }
    total
}

fn row(release: &ReleaseTransferView) -> Vec<String> {
    let result = match (&release.damage, release.staged) {
        (None, true) => "sound".to_owned(),
        (None, false) => "still being fetched".to_owned(),
        (Some(damage), true) => format!("repaired: {damage}"),
        (Some(damage), false) => format!("not repaired: {damage}"),
    };
    vec![release.service.clone(), release.version.clone().unwrap_or_default(), result]
}
