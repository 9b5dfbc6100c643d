//! Turns of the keys from outside the mesh: each key does one thing at a time, so that a stolen one holds nobody else up.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_base::id::KeyId;

use baton_api::problem::Problem;

/// Number of keys that may have a turn at the same time.
const TURNS_MAX: usize = 4;

/// Interval at which a key asks whether it is its turn.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How often it asks: for ten minutes.
const LOOKS_MAX: usize = 2400;

/// Keys that have a turn now.
#[derive(Clone, Debug, Default)]
pub(super) struct Turns(Arc<Mutex<BTreeSet<KeyId>>>);

/// Turn of a key. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Turn {
    turns: Turns,
    key: KeyId,
}

impl Turns {
    /// Waits until it is the turn of a key.
    pub(super) async fn take(&self, key: KeyId) -> Result<Turn, Problem> {
        for _ in 0..LOOKS_MAX {
            if self.begin(key) {
                return Ok(Turn { turns: self.clone(), key });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Err(Problem::busy("too many deployments through this server at once; try again later"))
    }

    fn begin(&self, key: KeyId) -> bool {
        let mut keys = self.lock();
        keys.len() < TURNS_MAX && keys.insert(key)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<KeyId>> {
        // Each change is a single insertion or removal.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Turn {
    /// Ends the turn after a pause.
    pub(super) fn end_after(self, pause: Duration) {
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            drop(self);
        });
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_one_turn_at_a_time_and_others_do_not_wait_for_it() {
        let turns = Turns::default();
        let (first, second) = (KeyId([1; 32]), KeyId([2; 32]));
        assert!(turns.begin(first) && !turns.begin(first) && turns.begin(second));
        drop(Turn { turns: turns.clone(), key: first });
        assert!(turns.begin(first));
    }
}
