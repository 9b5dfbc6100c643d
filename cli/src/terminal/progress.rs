//! Progress bars for a terminal. Without a terminal, callers print plain lines instead.

use std::io::IsTerminal as _;

use indicatif::{ProgressBar, ProgressStyle};

use crate::terminal::output::OutputFormat;

/// Returns a progress bar on standard error, or `None` for JSON output or without a terminal.
pub fn bar(format: OutputFormat) -> Option<ProgressBar> {
    let is_interactive = format == OutputFormat::Text && std::io::stderr().is_terminal();
    is_interactive.then(|| {
        // A long message wraps. Its end is often the part that matters.
        let style = ProgressStyle::with_template("{bar:20} {pos}/{len} {elapsed} {msg}");
        ProgressBar::new(1).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
    })
}
