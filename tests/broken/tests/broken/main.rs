//! Tests with `baton-broken`, which stops at failpoints and makes deliberate mistakes.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod container_kills;
mod controls;
mod kills;
mod migration;
mod orders;
mod overrides;
mod switch_kills;
