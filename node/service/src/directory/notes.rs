//! Collects messages about what baton did with user files, for the output of a deployment.

use std::sync::{Arc, Mutex, PoisonError};

use baton_rollout::health::report::NOTES_MAX;

/// Pending messages of one group. Each is also written to the daemon's log. Clones share the list.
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

    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
