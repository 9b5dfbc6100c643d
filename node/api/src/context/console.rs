//! Output and questions of a command. The command line implements these traits.

use std::sync::Arc;

use crate::view::RolloutView;

/// Place at which a command reports and asks.
pub trait Console: Send + Sync {
    /// Returns whether standard output is text for people. Otherwise it is JSON, and progress must stay out of it.
    fn is_human_readable(&self) -> bool;

    /// Prints a line to standard output.
    fn print(&self, line: &str);

    /// Prints a line to standard error.
    fn warn(&self, line: &str);

    /// Asks a person at a terminal whether to go on. Scripts always do.
    fn confirm(&self, question: &str) -> bool;

    /// Returns a progress bar, which vanishes when it is dropped; `None` if nobody would see it.
    fn progress_bar(&self) -> Option<Arc<dyn ProgressIndicator>>;

    /// Returns a new report about one rollout.
    fn rollout_reporter(&self) -> Box<dyn RolloutReporter>;
}

/// Progress bar.
pub trait ProgressIndicator: Send + Sync {
    /// Shows that `done` of `total` units are done. The `label` names the units.
    fn show(&self, done: u64, total: u64, label: &str);
}

/// Report about a rollout, while a command waits for its end.
pub trait RolloutReporter: Send {
    /// Tells what is new in this state.
    fn update(&mut self, view: &RolloutView);

    /// Tells the result.
    fn finish(&mut self, view: &RolloutView);
}
