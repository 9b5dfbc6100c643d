//! Simulates the visitors of a service: a load generator that counts failed requests, and a prober
//! that detects downtime.
//!
//! The demo and the tests use both to check baton from outside. This crate knows only socket
//! addresses, and nothing about baton.

pub mod http;
pub mod load;
pub mod probe;

use std::sync::{Mutex, MutexGuard, PoisonError};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
