//! Tests that use `baton-broken`, a build of baton that can freeze at failpoints and has deliberate
//! bugs (mutants).

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod container_kills;
mod kills;
mod migration;
mod negative_controls;
mod operator_commands;
mod overrides;
mod switch_kills;
