//! The health of services: what each node [reports](report), and what the leader records.

mod apply;
pub mod leader;
pub mod report;
pub mod state;
