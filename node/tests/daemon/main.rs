//! Tests of parts of the daemon with real sockets and processes.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod net;
mod runtime;
