//! Per-key locks for remote clients. Each key does one thing at a time, so that a stolen key cannot
//! block the others.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_base::id::KeyId;

use baton_api::error::ApiError;

/// Number of keys that may hold their lock at the same time.
const LOCKED_KEYS_MAX: usize = 4;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Amounts to ten minutes.
const POLLS_MAX: usize = 2400;

/// The keys that currently hold their lock.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyLocks(Arc<Mutex<BTreeSet<KeyId>>>);

/// Releases the key's lock when dropped.
#[derive(Debug)]
pub(super) struct KeyLockGuard {
    locks: KeyLocks,
    key: KeyId,
}

impl KeyLocks {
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
        keys.len() < LOCKED_KEYS_MAX && keys.insert(key)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<KeyId>> {
        // A poisoned lock is harmless, because each change is a single insertion or removal.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl KeyLockGuard {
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
