//! Lets servers verify their files, and repair them from each other.

use std::collections::BTreeSet;
use std::time::Duration;

use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::request::{ScrubRequest, ScrubStep};
use baton_api::shell::suggest;
use baton_api::view::{ReleaseTransferView, ServerScrub};
use baton_base::id::GroupName;
use serde::Serialize;

use crate::options::global::GlobalOptions;
use crate::views::transfer::{POLL_INTERVAL, TransferDisplay};

pub const RESTART_HINT: &str =
    "A program that has loaded a damaged file keeps it until `baton restart`";

pub struct ScrubOutcome {
    pub rows: Vec<ScrubbedRelease>,
    /// Servers that have not verified their files.
    pub silent_servers: BTreeSet<String>,
    /// Damaged release of which no server has sent a sound copy.
    unsent_release: Option<ReleaseTransferView>,
}

impl ScrubOutcome {
    /// Fails if any damage remains.
    pub fn check(&self) -> Result<(), CommandError> {
        let message = if let Some(ReleaseTransferView { service, version, .. }) =
            &self.unsent_release
        {
            let version = version.as_deref().unwrap_or_default();
            let seed = suggest(Fix::seed("DIR", version));
            format!(
                "no server has sent a sound copy of {service} {version}. If you still have its files: {seed}. Then scrub again"
            )
        } else if let Some(row) = self.rows.iter().find(|row| is_damaged(&row.release)) {
            let damage = row.release.damage.as_deref().unwrap_or_default();
            format!("the directory on {} is not repaired: {damage}", row.server)
        } else {
            return Ok(());
        };
        Err(CommandError { message, exit: Exit::Paused })
    }
}

#[derive(Serialize)]
pub struct ScrubbedRelease {
    pub server: String,
    #[serde(flatten)]
    pub release: ReleaseTransferView,
}

/// A scrub that is under way on several servers.
struct Scrub<'a> {
    globals: &'a GlobalOptions,
    request: ScrubRequest,
    servers: Vec<ServerScrub>,
    /// Servers that may have missed a step, or that no longer answer.
    silent_servers: BTreeSet<String>,
}

impl Scrub<'_> {
    async fn ask(&mut self, step: Option<ScrubStep>) -> Result<(), CommandError> {
        let request = ScrubRequest { step, ..self.request.clone() };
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

/// Verifies the stored releases, waits for their repair, and then repairs the directories.
pub async fn run(
    globals: &GlobalOptions,
    request: ScrubRequest,
    timeout: Option<Duration>,
) -> Result<ScrubOutcome, CommandError> {
    let mut scrub =
        Scrub { globals, request, servers: Vec::new(), silent_servers: BTreeSet::new() };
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
    Ok(ScrubOutcome { rows, silent_servers: scrub.silent_servers, unsent_release })
}

/// Puts back the files of a group's release that somebody has changed or deleted on its servers.
pub async fn restore_edited_files(
    globals: &GlobalOptions,
    group: &GroupName,
    timeout: Duration,
) -> Result<(), CommandError> {
    let request = ScrubRequest { group: Some(group.clone()), step: None, only_edits: true };
    let timed_out =
        CommandError { message: "the repair has timed out".into(), exit: Exit::TimedOut };
    let outcome = tokio::time::timeout(timeout, run(globals, request, None)).await;
    let outcome = outcome.unwrap_or(Err(timed_out)).and_then(|it| it.check().map(|()| it));
    let outcome = outcome.map_err(|CommandError { message, exit }| CommandError {
        message: format!("the release is in service, but its files may be changed: {message}"),
        exit,
    })?;
    for server in &outcome.silent_servers {
        globals
            .print_progress(|| format!("{server} does not answer, and has not verified its files"));
    }
    for ScrubbedRelease { server, release } in &outcome.rows {
        if let Some(damage) = &release.damage {
            globals.print_progress(|| format!("{server} has repaired {damage}. {RESTART_HINT}"));
        }
    }
    Ok(())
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
