//! Turns of the keys from outside the mesh: each key does one thing at a time, so that a stolen one holds nobody else up.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_base::id::KeyId;

use baton_api::error::ApiError;

/// Number of keys that may have a turn at the same time.
const HOLDERS_MAX: usize = 4;

/// Interval at which a key asks whether it is its turn.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often it asks: for ten minutes.
const POLLS_MAX: usize = 2400;

/// Keys that have a turn now.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyLocks(Arc<Mutex<BTreeSet<KeyId>>>);

/// Turn of a key. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct KeyLockGuard {
    locks: KeyLocks,
    key: KeyId,
}

impl KeyLocks {
    /// Waits until it is the turn of a key.
    pub(super) async fn acquire(&self, key: KeyId) -> Result<KeyLockGuard, ApiError> {
        for _ in 0..POLLS_MAX {
            if self.try_acquire(key) {
                return Ok(KeyLockGuard { locks: self.clone(), key });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(ApiError::busy("too many deployments through this server at once; try again later"))
    }

    fn try_acquire(&self, key: KeyId) -> bool {
        let mut keys = self.lock();
        keys.len() < HOLDERS_MAX && keys.insert(key)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<KeyId>> {
        // Each change is a single insertion or removal.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl KeyLockGuard {
    /// Ends the turn after a pause.
    pub(super) fn release_after(self, delay: Duration) {
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            drop(self);
        });
    }
}

impl Drop for KeyLockGuard {
    fn drop(&mut self) {
        self.locks.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_lock_is_exclusive_and_does_not_block_other_keys() {
        let locks = KeyLocks::default();
        let (first, second) = (KeyId([1; 32]), KeyId([2; 32]));
        assert!(locks.try_acquire(first) && !locks.try_acquire(first) && locks.try_acquire(second));
        drop(KeyLockGuard { locks: locks.clone(), key: first });
        assert!(locks.try_acquire(first));
    }
}
