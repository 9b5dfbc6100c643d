//! Tests with `baton-broken`, which stops at failpoints and makes deliberate mistakes.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod container_kills;
mod kills;
mod migration;
mod negative_controls;
mod operator_commands;
mod overrides;
mod switch_kills;
