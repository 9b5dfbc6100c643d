//! Traits for a command's output, prompts and progress bars. The command line implements them.

use std::sync::Arc;

use crate::view::{DeployPhase, RolloutView};

/// Where a command prints its output and prompts the user.
pub trait Console: Send + Sync {
    /// Returns whether standard output is human-readable text. Otherwise it is JSON, which must not
    /// be mixed with progress lines.
    fn is_human_readable(&self) -> bool;

    /// Prints a line to standard output.
    fn print(&self, line: &str);

    /// Prints a line to standard error.
    fn warn(&self, line: &str);

    /// Asks the user at a terminal whether to continue. Always returns `true` in scripts.
    fn confirm(&self, question: &str) -> bool;

    /// Returns a progress bar, which vanishes when it is dropped; `None` if nobody would see it.
    fn progress_bar(&self) -> Option<Arc<dyn ProgressIndicator>>;

    fn has_progress_bar(&self) -> bool {
        self.progress_bar().is_some()
    }

    fn rollout_reporter(&self) -> Box<dyn RolloutReporter>;

    /// Counts the time from now on toward `phase`.
    fn enter_phase(&self, _phase: DeployPhase) {}
}

pub trait ProgressIndicator: Send + Sync {
    /// Shows that `done` of `total` units are done. The `label` names the units.
    fn show(&self, done: u64, total: u64, label: &str);
}

/// Prints the progress of a rollout while a command waits for it to finish.
pub trait RolloutReporter: Send {
    /// Prints what has changed since the last update.
    fn update(&mut self, view: &RolloutView);

    /// Prints the result.
    fn finish(&mut self, view: &RolloutView);
}

pub struct SilentReporter;

impl RolloutReporter for SilentReporter {
    fn update(&mut self, _: &RolloutView) {}

    fn finish(&mut self, _: &RolloutView) {}
}
