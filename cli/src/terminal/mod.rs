//! Terminal input and output of the command line.

pub mod output;
pub mod progress;
pub mod prompt;
pub mod signals;
