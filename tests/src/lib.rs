//! Support library for the system tests, which run real `baton` processes with real services and
//! observe them from outside.
//!
//! A test uses one of two environments:
//!
//! - [`mesh`]: node processes on this machine's loopback interface
//! - [`lab`]: Debian servers with systemd and their own addresses
//!
//! The [`prober`] records which services were down and when, and the [`client`] counts failed
//! requests. A [`load_test`] combines both with a real load balancer ([`haproxy`]). The other
//! modules provide fake external services, fault injection and helpers.

// All code here serves tests, so errors must fail loudly.
#![allow(clippy::unwrap_used, clippy::expect_used)]

pub mod api;
pub mod binaries;
pub mod bittorrent;
pub mod blue_green;
pub mod broken_disk;
pub mod browser;
pub mod canary;
pub mod client;
pub mod corpus;
pub mod cross_check;
pub mod faults;
pub mod flood;
pub mod github;
pub mod guide;
pub mod haproxy;
pub mod lab;
pub mod load_test;
pub mod mesh;
pub mod monitored_haproxy;
pub mod namespace;
pub mod package;
pub mod ports;
mod priority;
pub mod prober;
pub mod processes;
pub mod prometheus;
pub mod released;
pub mod resource_usage;
pub mod shaped_network;
pub mod skip;
pub mod soak;
pub mod tcp_proxy;
pub mod tls_proxy;
pub mod users;
pub mod webhook_receiver;

/// Returns pseudo-random bytes in which no two chunks are equal, the same in every run.
pub fn pseudo_random_bytes(len: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    std::iter::repeat_with(next).flatten().take(len).collect()
}
