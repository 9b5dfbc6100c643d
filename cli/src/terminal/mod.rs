//! Console of the command line: standard output, standard error and the terminal.

pub mod output;
pub mod progress;
pub mod prompt;
pub mod signals;

use std::sync::Arc;

use baton_api::context::{Console, ProgressIndicator, RolloutReporter};
use indicatif::ProgressBar;

use crate::terminal::output::{Format, is_confirmed, print_line, tell_line};
use crate::terminal::progress::bar;
use crate::views::rollout::Report;

/// Console whose standard output has this format.
pub struct Terminal(pub Format);

impl Console for Terminal {
    fn is_human_readable(&self) -> bool {
        self.0 == Format::Text
    }

    fn print(&self, line: &str) {
        print_line(line);
    }

    fn warn(&self, line: &str) {
        tell_line(line);
    }

    fn confirm(&self, question: &str) -> bool {
        is_confirmed(question)
    }

    fn progress_bar(&self) -> Option<Arc<dyn ProgressIndicator>> {
        Some(Arc::new(Bar(bar(self.0)?)))
    }

    fn rollout_reporter(&self) -> Box<dyn RolloutReporter> {
        Box::new(Report::new(self.0))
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
