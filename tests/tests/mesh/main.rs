//! System tests on meshes of real processes on this machine. Services run under the shim, without
//! systemd.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod artifacts;
mod attacks;
mod balancer;
mod broken_state;
mod canary;
mod command_line;
mod contents;
mod credentials;
mod demo;
mod disk_loss;
mod errors;
mod files;
mod flood;
mod follow;
mod freeze;
mod gates;
mod joining;
mod machine_faults;
mod maintenance;
mod monitoring;
mod older_client;
mod other_balancers;
mod progress;
mod proxy_chain;
mod remote;
mod repetition;
mod repositories;
mod rollouts;
mod settings;
mod side_by_side;
mod stops;
mod under_load;
mod voters;
