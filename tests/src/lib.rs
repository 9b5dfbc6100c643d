//! System tests: real `baton` processes on loopback, each with a real service, observed from outside.
//!
//! * [`mesh`]: starts nodes, and ends all their processes
//! * [`binaries`]: builds the programs of the tests, and runs commands
//! * [`api`]: fast requests to a node's API
//! * [`processes`]: finds and kills the processes of a node
//! * [`ports`]: ports that stay free until they are used
//! * [`prober`]: knows only ports, and records which were down and when
//! * [`cross_check`]: counts the same with a separate program, from the prober's log
//! * [`haproxy`], [`client`]: a real load balancer, and an open-loop client
//! * [`github`]: a stand-in for GitHub Enterprise; [`webhook_receiver`]: one for a chat
//! * [`monitored_haproxy`]: a real load balancer, and a witness that reads it
//! * [`load_test`]: a mesh behind the balancer, under load, with the results of all of these
//! * [`users`], [`canary`]: clients with cookies, and the share of them that a canary gets
//! * [`blue_green`]: a switch and back; [`guide`]: instructions that tests follow word for word
//! * [`soak`], [`faults`]: rollout after rollout, with a fault in each
//! * [`flood`]: an attacker who opens connections without end
//! * [`namespace`]: a network namespace that can be muted; [`shaped_network`]: hosts with links of limited speed
//! * [`lab`]: Debian servers with systemd and their own addresses
//! * [`browser`]: Chromium as a user of an application
//! * [`package`]: the Debian package of the program under test
//! * [`released`]: data and package of released commits
//! * [`skip`]: reports tests that cannot run here
//! * [`resource_usage`]: resources that processes use

// All code here serves tests, so errors must fail loudly.
#![allow(clippy::unwrap_used, clippy::expect_used)]

pub mod api;
pub mod binaries;
pub mod blue_green;
pub mod browser;
pub mod canary;
pub mod client;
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
