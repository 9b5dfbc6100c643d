//! Progress bars on a terminal. Elsewhere, lines report the progress.

use std::io::IsTerminal as _;

use indicatif::{ProgressBar, ProgressStyle};

use crate::terminal::output::OutputFormat;

/// Returns a bar on standard error; `None` if nobody would see it.
pub fn bar(format: OutputFormat) -> Option<ProgressBar> {
    let live = format == OutputFormat::Text && std::io::stderr().is_terminal();
    live.then(|| {
        let style = ProgressStyle::with_template("{bar:32} {pos}/{len} {elapsed} {wide_msg}");
        ProgressBar::new(1).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
    })
}
