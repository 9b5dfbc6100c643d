//! `baton release scrub`: verifies the files on the servers, and repairs them from each other.

use std::collections::BTreeSet;
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::{ScrubRequest, ScrubStep};
use baton_api::shell::suggest;
use baton_api::view::{ReleaseTransferView, ServerScrub, list_names};
use baton_base::id::GroupName;
use serde::Serialize;

use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::terminal::output::{show, table};
use crate::views::transfer::{POLL_INTERVAL, TransferDisplay};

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

#[derive(Serialize)]
struct ScrubbedRelease {
    server: String,
    #[serde(flatten)]
    release: ReleaseTransferView,
}

/// A scrub that is under way on several servers.
struct Scrub<'a> {
    globals: &'a GlobalOptions,
    group: Option<GroupName>,
    servers: Vec<ServerScrub>,
    /// Servers that may have missed a step, or that no longer answer.
    silent_servers: BTreeSet<String>,
}

impl Scrub<'_> {
    async fn ask(&mut self, step: Option<ScrubStep>) -> Result<(), CommandError> {
        let request = ScrubRequest { group: self.group.clone(), step };
        self.servers = self.globals.client().scrub_servers(&request).await?;
        let silent_servers = self.servers.iter().filter(|it| it.releases.is_none());
        self.silent_servers.extend(silent_servers.map(|it| it.server.clone()));
        Ok(())
    }

    async fn poll(&mut self) -> Result<(), CommandError> {
        tokio::time::sleep(POLL_INTERVAL).await;
        self.ask(None).await
    }

    async fn run_step(&mut self, step: ScrubStep) -> Result<(), CommandError> {
        self.ask(Some(step)).await?;
        while self.servers.iter().any(|server| server.is_running) {
            self.poll().await?;
        }
        Ok(())
    }

    /// Without a sound copy in sight, only another server, or one with other damage, may still help.
    fn default_timeout(&self) -> Duration {
        let is_sound = |id: &String| self.releases().any(|it| it.release == *id && it.staged);
        let has_source = self.releases().any(|it| is_damaged(it) && is_sound(&it.release));
        Duration::from_secs(if has_source { 60 } else { 10 })
    }

    fn releases(&self) -> impl Iterator<Item = &ReleaseTransferView> {
        self.servers.iter().flat_map(|server| server.releases.iter().flatten())
    }
}

fn is_damaged(release: &ReleaseTransferView) -> bool {
    release.damage.is_some() && !release.staged
}

pub async fn run(
    globals: &GlobalOptions,
    Arguments { group, timeout }: Arguments,
) -> CommandResult {
    let mut scrub = Scrub { globals, group, servers: Vec::new(), silent_servers: BTreeSet::new() };
    scrub.run_step(ScrubStep::Releases).await?;
    let timeout = timeout.unwrap_or_else(|| scrub.default_timeout());
    let mut display = TransferDisplay::new(globals.output);
    while scrub.releases().any(is_damaged) && display.idle() <= timeout {
        display.show(&combined_transfer(scrub.releases().filter(|it| it.damage.is_some())));
        scrub.poll().await?;
    }
    drop(display);
    // A release that is repaired only after this could still be damaged in its directory.
    let unsent_release = scrub.releases().find(|it| is_damaged(it)).cloned();
    scrub.run_step(ScrubStep::Directories).await?;
    let mut rows = Vec::new();
    for ServerScrub { server, releases, .. } in scrub.servers {
        let mut releases = releases.unwrap_or_default();
        releases.sort_by(|a, b| (&a.service, &a.version).cmp(&(&b.service, &b.version)));
        rows.extend(
            releases.into_iter().map(|release| ScrubbedRelease { server: server.clone(), release }),
        );
    }
    show(globals.output, &rows, |rows| {
        table(&["SERVER", "SERVICE", "VERSION", "RESULT"], &Vec::from_iter(rows.iter().map(row)))
    });
    let message = if let Some(ReleaseTransferView { service, version, .. }) = unsent_release {
        let version = version.unwrap_or_default();
        let seed = suggest(Fix::seed("DIR", &version));
        format!(
            "no server has sent a sound copy of {service} {version}. If you still have its files: {seed}. Then scrub again"
        )
    } else if let Some(ScrubbedRelease { server, .. }) =
        rows.iter().find(|it| is_damaged(&it.release))
    {
        format!("the directory on {server} is not repaired")
    } else if !scrub.silent_servers.is_empty() {
        let names = list_names(&Vec::from_iter(scrub.silent_servers.iter().map(String::as_str)));
        format!("not verified: {names}. A server must be reachable, and run baton 0.8 or newer")
    } else {
        if rows.iter().any(|it| it.release.damage.is_some()) {
            globals.print_progress(|| {
                "a program that has loaded a damaged file keeps it until `baton restart`".to_owned()
            });
        }
        return Ok(Exit::Done);
    };
    Err(CommandError { message, exit: Exit::Paused })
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
