//! Runs of the simulator, and the exhaustive model of permits.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod model;
mod mutants;
mod scale;
mod scenarios;
mod seeds;
