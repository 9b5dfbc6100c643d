//! Results of a run.
//!
//! * `trace`: hashes of everything that happened; `tally`: statistics; `restarts`: duration of each
//!   restart
//! * `timeline` and `picture`: a run as a picture

pub mod picture;
pub mod restarts;
pub mod tally;
pub mod timeline;
pub mod trace;
