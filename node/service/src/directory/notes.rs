//! Sentences about what baton has done with users' files, on their way to the output of a deployment.

use std::sync::{Arc, Mutex, PoisonError};

use baton_rollout::agent::report::NOTES_MAX;

/// Notes of one group that nobody has taken yet. The log of the daemon has each of them, too.
#[derive(Clone, Debug, Default)]
pub struct DeployNotes(Arc<Mutex<Vec<String>>>);

impl DeployNotes {
    pub(crate) fn add(&self, note: String) {
        tracing::warn!("{note}");
        let mut notes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if notes.len() < NOTES_MAX && !notes.contains(&note) {
            notes.push(note);
        }
    }

    /// Returns the notes, and forgets them.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
