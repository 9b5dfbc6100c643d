//! Shows the demo's progress: a live grid of the services on a terminal, and plain lines elsewhere.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use baton_users::load::LoadStats;
use indicatif::{ProgressBar, ProgressStyle};

use super::probe_stats::ProbeStats;
use crate::terminal::output::OutputFormat;

/// Interval between progress lines if the output is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

const SERVICES_PER_ROW: usize = 10;

pub struct DemoView {
    bar: Option<ProgressBar>,
    output: OutputFormat,
    started: Instant,
    last_line_at: Instant,
}

impl DemoView {
    /// Shows a live grid on a terminal, and plain lines elsewhere. With JSON on standard output,
    /// everything else goes to standard error.
    pub fn new(output: OutputFormat) -> Self {
        let now = Instant::now();
        let is_redirected = output == OutputFormat::Text && !std::io::stdout().is_terminal();
        let bar = (!is_redirected && std::io::stderr().is_terminal()).then(|| {
            let bar = ProgressBar::new_spinner();
            bar.enable_steady_tick(Duration::from_millis(200));
            match ProgressStyle::with_template("{spinner} {msg}") {
                Ok(style) => bar.with_style(style),
                Err(_) => bar,
            }
        });
        Self { bar, output, started: now, last_line_at: now }
    }

    /// Prints a step, with the time since the start.
    pub fn print_step(&self, text: &str) {
        let line = format!("{:6.1}s  {text}", self.started.elapsed().as_secs_f64());
        match &self.bar {
            Some(bar) => bar.println(line),
            None => self.print_line(&line),
        }
    }

    /// Prints a line unchanged.
    pub fn print_line(&self, line: &str) {
        match self.output {
            OutputFormat::Text => println!("{line}"),
            OutputFormat::Json => eprintln!("{line}"),
        }
    }

    /// Shows the state of the services.
    pub fn show(&mut self, stats: &ProbeStats, load_stats: &LoadStats) {
        let requests_text =
            format!("{} requests, {} failed", load_stats.requests, load_stats.failed);
        if let Some(bar) = &self.bar {
            bar.set_message(format!(
                "{requests_text}, {} down\n{}",
                stats.count_down(),
                render_grid(stats)
            ));
        } else if self.last_line_at.elapsed() >= LINE_INTERVAL {
            self.last_line_at = Instant::now();
            self.print_step(&format!(
                "{}; {} down; {requests_text}",
                version_counts(stats),
                stats.count_down()
            ));
        }
    }

    /// Removes the live grid, so that plain text can follow.
    pub fn close(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

fn render_grid(stats: &ProbeStats) -> String {
    let mut text = String::new();
    for (n, port) in stats.ports().iter().enumerate() {
        let state = if port.is_up() { port.version() } else { "--" };
        let end = if (n + 1) % SERVICES_PER_ROW == 0 { "\n" } else { "" };
        // Writing to a String cannot fail.
        let _ = write!(text, "  n{:<3}{state:<4}{end}", n + 1);
    }
    text
}

/// Returns how many services run each version.
pub fn version_counts(stats: &ProbeStats) -> String {
    let mut one_port_per_version: Vec<_> =
        stats.ports().iter().filter(|port| port.is_up()).collect();
    one_port_per_version.sort_by_key(|port| port.version());
    one_port_per_version.dedup_by_key(|port| port.version().to_owned());
    let texts = one_port_per_version
        .iter()
        .map(|port| format!("{} on {}", stats.count_on_version(port.version()), port.version()));
    let texts: Vec<_> = texts.collect();
    if texts.is_empty() { "none up".to_owned() } else { texts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::super::probe_stats::DemoProbeResult;
    use super::*;

    #[test]
    fn versions_are_counted_only_for_ports_that_are_up() {
        let mut stats = ProbeStats::new(4);
        assert_eq!(version_counts(&stats), "none up");
        for (n, version) in ["v1", "v2", "v1", "v1"].into_iter().enumerate() {
            stats.record(n, DemoProbeResult::Ready(version.into()), Instant::now());
        }
        stats.record(3, DemoProbeResult::NotReady("refused".into()), Instant::now());
        assert_eq!(version_counts(&stats), "2 on v1, 1 on v2");
        assert_eq!(render_grid(&stats).matches("--").count(), 1);
    }
}
