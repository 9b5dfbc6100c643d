//! Meshes of real processes on this machine, whose services run under the shim.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod attacks;
mod balanced;
mod balancer;
mod canary;
mod command_line;
mod contents;
mod credentials;
mod demo;
mod errors;
mod files;
mod flood;
mod follow;
mod freeze;
mod gates;
mod joining;
mod lives;
mod maintenance;
mod older_client;
mod other_balancers;
mod progress;
mod remote;
mod repetition;
mod repositories;
mod rollouts;
mod settings;
mod side_by_side;
mod trouble;
mod voters;
mod watching;
