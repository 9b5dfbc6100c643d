//! The [`Console`] through which the library crates print and prompt.

use std::sync::Arc;

use baton_api::context::{Console, ProgressIndicator, RolloutReporter};
use indicatif::ProgressBar;

use crate::terminal::output::{OutputFormat, confirm_default_yes, eprint_line};
use crate::terminal::progress::bar;
use crate::views::rollout::RolloutPrinter;

/// Prints to standard output in the given format.
pub struct TerminalConsole(pub OutputFormat);

impl Console for TerminalConsole {
    fn is_human_readable(&self) -> bool {
        self.0.progress() == OutputFormat::Text
    }

    fn print(&self, line: &str) {
        self.0.print_progress(line);
    }

    fn warn(&self, line: &str) {
        eprint_line(line);
    }

    fn confirm(&self, question: &str) -> bool {
        confirm_default_yes(question)
    }

    fn progress_bar(&self) -> Option<Arc<dyn ProgressIndicator>> {
        Some(Arc::new(Bar(bar(self.0)?)))
    }

    fn rollout_reporter(&self) -> Box<dyn RolloutReporter> {
        Box::new(RolloutPrinter::new(self.0))
    }

    fn enter_phase(&self, phase: baton_api::view::DeployPhase) {
        super::phases::enter(phase);
    }
}

struct Bar(ProgressBar);

impl ProgressIndicator for Bar {
    fn show(&self, done: u64, total: u64, label: &str) {
        self.0.set_length(total);
        self.0.set_position(done);
        self.0.set_message(label.to_owned());
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
