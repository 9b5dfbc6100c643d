//! Tests of the consensus under faults.

mod admission;
mod golden;
mod random;
mod scenarios;
mod slow;
mod world;
