//! Cache of recently verified signatures.
//!
//! Most signatures are verified several times: the leader sees each command before and after it is
//! in the log, and every operator command carries its operator's credential.

use std::cell::RefCell;
use std::collections::BTreeSet;

const CACHE_ENTRIES_MAX: usize = 4_096;

/// Hash of a key, a signature and the signed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CacheKey([u8; 32]);

#[derive(Debug, Default)]
struct SignatureCache {
    new: BTreeSet<CacheKey>,
    old: BTreeSet<CacheKey>,
}

thread_local! {
    static PASSED: RefCell<SignatureCache> = RefCell::default();
}

impl CacheKey {
    pub(super) fn new(public: &[u8; 32], signature: &[u8], message: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new();
        // The length separates the signature from the message, so that no bytes can move from one
        // to the other.
        hasher.update(public).update(&(signature.len() as u64).to_le_bytes());
        Self(*hasher.update(signature).update(message).finalize().as_bytes())
    }

    /// Returns whether the same signature was recently verified as valid.
    pub(super) fn is_cached(&self) -> bool {
        PASSED.with_borrow(|cache| cache.new.contains(self) || cache.old.contains(self))
    }

    pub(super) fn mark_valid(self) {
        PASSED.with_borrow_mut(|cache| {
            if cache.new.len() >= CACHE_ENTRIES_MAX / 2 {
                cache.old = core::mem::take(&mut cache.new);
            }
            cache.new.insert(self);
        });
    }
}
