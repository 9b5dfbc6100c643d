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
    current_generation: BTreeSet<CacheKey>,
    previous_generation: BTreeSet<CacheKey>,
}

thread_local! {
    static VERIFIED_SIGNATURES: RefCell<SignatureCache> = RefCell::default();
}

impl CacheKey {
    pub(super) fn new(public_key: &[u8; 32], signature: &[u8], message: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new();
        // The length separates the signature from the message, so that no bytes can move from one
        // to the other.
        hasher.update(public_key).update(&(signature.len() as u64).to_le_bytes());
        Self(*hasher.update(signature).update(message).finalize().as_bytes())
    }

    /// Returns whether the same signature was recently verified as valid.
    pub(super) fn is_cached(&self) -> bool {
        VERIFIED_SIGNATURES.with_borrow(|cache| {
            cache.current_generation.contains(self) || cache.previous_generation.contains(self)
        })
    }

    pub(super) fn mark_valid(self) {
        VERIFIED_SIGNATURES.with_borrow_mut(|cache| {
            if cache.current_generation.len() >= CACHE_ENTRIES_MAX / 2 {
                cache.previous_generation = core::mem::take(&mut cache.current_generation);
            }
            cache.current_generation.insert(self);
        });
    }
}
