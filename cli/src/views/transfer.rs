//! Fetches a release to this server, and shows the progress: bytes, rate, peers and time left.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::request::FetchRequest;
use baton_api::shell::suggest;
use baton_api::view::{FetchProgress, ReleaseTransferView, format_bytes};
use indicatif::{HumanDuration, ProgressBar};

use crate::terminal::output::{OutputFormat, eprint_line};
use crate::terminal::progress::bar;
use baton_api::client::ApiClient;

pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Window over which the rate and the peers are measured. Without a terminal, it is also the
/// interval between lines.
const WINDOW: Duration = Duration::from_secs(3);

/// Shows the progress of one transfer, as a bar or as lines.
pub struct TransferDisplay {
    bar: Option<ProgressBar>,
    /// `None` if no lines are printed: there is a bar, or the output is JSON.
    next_line_at: Option<Instant>,
    /// Samples from the last [`WINDOW`], oldest first.
    samples: VecDeque<(Instant, ReleaseTransferView)>,
    idle_time: Duration,
}

impl TransferDisplay {
    pub fn new(format: OutputFormat) -> Self {
        let (bar, now) = (bar(format), Instant::now());
        let next_line_at = (bar.is_none() && format == OutputFormat::Text).then_some(now + WINDOW);
        Self { bar, next_line_at, samples: VecDeque::new(), idle_time: Duration::ZERO }
    }

    pub fn show(&mut self, transfer: &ReleaseTransferView) {
        let now = Instant::now();
        match self.samples.back() {
            Some((_, last)) if last.bytes_received < transfer.bytes_received => {
                self.idle_time = Duration::ZERO
            }
            Some((at, _)) if !transfer.waits_for_disk => self.idle_time += now - *at,
            _ => {}
        }
        self.samples.retain(|(at, _)| now - *at <= WINDOW);
        self.samples.push_back((now, transfer.clone()));
        let Some((since, oldest_sample)) = self.samples.front() else { return };
        let message = describe(oldest_sample, transfer, now - *since);
        if let Some(bar) = &self.bar {
            bar.set_length(100);
            bar.set_position(transfer.bytes_have * 100 / transfer.bytes_total.max(1));
            bar.set_message(message);
        } else if self.next_line_at.is_some_and(|at| now >= at) {
            self.next_line_at = Some(now + WINDOW);
            eprint_line(&message);
        }
    }

    /// Returns how long the server has waited for peers since bytes last arrived. Time spent on the
    /// disk does not count.
    pub fn idle(&self) -> Duration {
        self.idle_time
    }
}

impl Drop for TransferDisplay {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}

/// Describes a transfer from two samples that are `elapsed` apart.
fn describe(
    earlier_sample: &ReleaseTransferView,
    latest_sample: &ReleaseTransferView,
    elapsed: Duration,
) -> String {
    let progress_text = format!(
        "{} of {}",
        format_bytes(latest_sample.bytes_have),
        format_bytes(latest_sample.bytes_total)
    );
    let new_bytes = latest_sample.bytes_received.saturating_sub(earlier_sample.bytes_received);
    let missing_bytes = latest_sample.bytes_total.saturating_sub(latest_sample.bytes_have);
    if new_bytes == 0 || elapsed.is_zero() {
        let waiting = if latest_sample.waits_for_disk {
            "working on the disk"
        } else {
            "waiting for a server that has it"
        };
        return format!("{progress_text}, {}", latest_sample.trouble.as_deref().unwrap_or(waiting));
    }
    let peers = latest_sample
        .senders
        .iter()
        .filter(|(name, sent)| earlier_sample.senders.get(*name) != Some(sent))
        .count();
    let rate = new_bytes as f64 / elapsed.as_secs_f64();
    let time_left =
        HumanDuration(Duration::try_from_secs_f64(missing_bytes as f64 / rate).unwrap_or_default());
    let peers = if peers == 1 { "1 peer".to_owned() } else { format!("{peers} peers") };
    let saving = match latest_sample.bytes_saved_receiving {
        0 => String::new(),
        bytes => format!(" ({} saved by compression and patches)", format_bytes(bytes)),
    };
    format!(
        "{progress_text}{saving}, {}/s from {peers}, {time_left} left",
        format_bytes(rate as u64)
    )
}

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Requests the release repeatedly while it is being copied, because the node removes a release
/// that nobody requests.
pub async fn keep_alive(client: &ApiClient, request: &FetchRequest) -> Infallible {
    loop {
        tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
        let _ = client.fetch(request).await;
    }
}

/// Waits until the release is staged (complete on disk) on this server. Returns its transfer and
/// its directory. `timeout` limits the time without progress.
pub async fn fetch(
    (client, output): (&ApiClient, OutputFormat),
    request: &FetchRequest,
    timeout: Duration,
) -> Result<(ReleaseTransferView, PathBuf), CommandError> {
    let mut display = TransferDisplay::new(output);
    loop {
        let FetchProgress { transfer, directory } = client.fetch(request).await?;
        if let Some(directory) = directory {
            return Ok((transfer, directory));
        }
        display.show(&transfer);
        if display.idle() > timeout {
            let cause = transfer.trouble.unwrap_or_else(|| "no neighbor offers it".to_owned());
            let message = format!(
                "{} does not arrive: {cause}. To see which servers have it: {}",
                request.release,
                suggest(Fix::list_releases())
            );
            return Err(CommandError { message, exit: Exit::TimedOut });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_currently_sending_peers_are_counted() {
        let with = |web1: u64, web2: u64| ReleaseTransferView {
            bytes_total: 100 << 20,
            bytes_have: (web1 + web2) << 20,
            bytes_received: (web1 + web2) << 20,
            senders: [("web1".to_owned(), web1), ("web2".to_owned(), web2)].into(),
            ..ReleaseTransferView::default()
        };
        let message = describe(&with(10, 4), &with(10, 10), WINDOW);
        assert_eq!(message, "20.0 MiB of 100.0 MiB, 2.0 MiB/s from 1 peer, 40 seconds left");
        let compressed = ReleaseTransferView { bytes_saved_receiving: 15 << 20, ..with(10, 10) };
        let message = describe(&with(10, 4), &compressed, WINDOW);
        insta::assert_snapshot!(message, @"20.0 MiB of 100.0 MiB (15.0 MiB saved by compression and patches), 2.0 MiB/s from 1 peer, 40 seconds left");
        assert!(
            describe(&with(1, 1), &with(1, 1), WINDOW)
                .ends_with("waiting for a server that has it")
        );
    }
}
