//! A service as its users see it: a client that counts failed requests, and a prober that sees each moment of downtime.
//!
//! The demo and the tests both judge baton with these. They know only addresses, and nothing of baton.

pub mod http;
pub mod load;
pub mod probe;

use std::sync::{Mutex, MutexGuard, PoisonError};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
