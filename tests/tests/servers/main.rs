//! Tests on booted servers, one after the other. They share `web1`, `web2` and `lb1`, and each finds them as new.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod adopt;
mod first_steps;
mod generated_units;
mod maintenance;
mod readme;
mod setup;
mod systems;

const TROUBLESHOOTING: &str = include_str!("../../../docs/guide/troubleshooting.md");
