//! Workers: the background processes of a release, and which server may run those marked `once`.

pub mod agent;
pub mod apply;
pub mod leader;
pub mod state;
